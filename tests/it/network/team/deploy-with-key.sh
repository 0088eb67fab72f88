#!/bin/sh
# The script that the manual of earlier releases gave to a job with an operator key. Sites still run it.
set -eu
commit=$(git rev-parse --short HEAD)
BOOTFABRIC_MESSAGE=$(git log -1 --format='%h %s')
export BOOTFABRIC_MESSAGE
secrets='pass show cluster/{name}'

git fetch --quiet origin main
if [ "$(git rev-parse HEAD)" != "$(git rev-parse FETCH_HEAD)" ]; then
    echo "$commit is not the newest commit of main, so nothing was deployed" >&2
    exit 1
fi

bootfabric config check cluster --secret-command "$secrets"
bootfabric config set cluster --yes --no-undo --waves --secret-command "$secrets"
bootfabric config status --wait
bootfabric image build "$@" --name node --version "$commit"
bootfabric rollout start "node@$commit" --yes
bootfabric rollout status --group all --follow
bootfabric rollout finish --group all
