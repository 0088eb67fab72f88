#!/usr/bin/env bash
# Builds the program of a release from the history of this repository, keeps it in the cache, and prints its path.
#
#   tests/released/build.sh [COMMIT]     the default is the last release
#
# If BOOTFABRIC_RELEASED names a program, that one is used as the last release.
set -euo pipefail
if [ $# = 0 ] && [ -n "${BOOTFABRIC_RELEASED:-}" ]; then
    realpath -e "$BOOTFABRIC_RELEASED"
    exit
fi
cache=$(realpath -m "${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}")
cd "$(dirname "$0")/../.."
commit=${1:-$(tail -n 1 tests/released/releases.txt)}
program=$cache/released/$commit/bootfabric

if [ ! -x "$program" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "The commit $commit is not here: run 'git fetch --unshallow', or name its program in BOOTFABRIC_RELEASED." >&2
        exit 1
    fi
    echo "Building the release $commit, once." >&2
    mkdir -p "$(dirname "$program")"
    work=$(mktemp -d "$(dirname "$program")/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar -x -C "$work"
    target=$(uname -m)-unknown-linux-musl
    (cd "$work" && BOOTFABRIC_COMMIT=$commit cargo build --locked --profile ci --target "$target" --target-dir target >&2)
    mv "$work/target/$target/ci/bootfabric" "$program"
fi
echo "$program"
