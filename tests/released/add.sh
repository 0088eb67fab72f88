#!/usr/bin/env bash
# Adds a release to those that the tests guard. Needs root, like the tests.
#
#   tests/released/add.sh COMMIT
#
# It builds that commit, and lets the program write two small fabrics to tests/released/COMMIT. Their keys are made
# for this and protect nothing. It also replaces tests/released/interface.txt with what the release documents.
set -euo pipefail
if [ $# != 1 ]; then
    echo "usage: $0 COMMIT" >&2
    exit 2
fi
here=$(dirname "$0")
commit=$(git -C "$here" rev-parse --verify --short=7 "$1^{commit}")
program=$("$here/build.sh" --unoptimised "$commit")
cd "$here/../.."
PATH=$PATH:/usr/sbin:/sbin

source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$commit" | tar -x -C "$source"
BOOTFABRIC_RELEASED=$program BOOTFABRIC_RELEASED_SOURCE=$source BOOTFABRIC_RELEASED_COMMIT=$commit \
    cargo nextest run --workspace --run-ignored only -E 'test(=network::released::record)'
grep -qx "$commit" tests/released/releases.txt || echo "$commit" >>tests/released/releases.txt
echo "Added $commit. Commit tests/released, and continue as docs/internals/contributing.md describes."
