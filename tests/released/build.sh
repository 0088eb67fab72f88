#!/usr/bin/env bash
# Builds the program of a release from the history of this repository, keeps it in the cache, and prints its path.
#
#   tests/released/build.sh [--unoptimised] [COMMIT]     the default is the last release
#
# --unoptimised builds in half the time. That program is too large and too slow for emulated machines.
# If BOOTFABRIC_RELEASED names a program, that one is used as the last release.
# The exit status is 3 if the history lacks the commit.
set -euo pipefail
file=bootfabric
profile=release
options=()
if [ "${1:-}" = --unoptimised ]; then
    shift
    file=unoptimised/bootfabric
    profile=unoptimised
    for setting in 'inherits="dev"' opt-level=0 debug=false debug-assertions=false incremental=false strip=true \
        package.{blake3,curve25519-dalek,sha2}.opt-level=3 package.{libmimalloc-sys,ring,zstd-sys}.opt-level=1; do
        options+=(--config "profile.$profile.$setting")
    done
fi
if [ $# = 0 ] && [ -n "${BOOTFABRIC_RELEASED:-}" ]; then
    realpath -e "$BOOTFABRIC_RELEASED"
    exit
fi
cache=$(realpath -m "${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}")
cd "$(dirname "$0")/../.."
commit=${1:-$(tail -n 1 tests/released/releases.txt)}
program=$cache/released/$commit/$file

if [ ! -x "$program" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "The commit $commit is not here: run 'git fetch --unshallow', or name its program in BOOTFABRIC_RELEASED." >&2
        exit 3
    fi
    echo "Building the release $commit, once." >&2
    mkdir -p "$(dirname "$program")"
    work=$(mktemp -d "$(dirname "$program")/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar -x -C "$work"
    target=$(uname -m)-unknown-linux-musl
    cd "$work"
    BOOTFABRIC_COMMIT=$commit cargo build --locked --profile $profile "${options[@]}" --target "$target" --target-dir target >&2
    mv "target/$target/$profile/bootfabric" "$program"
fi
echo "$program"
