#!/usr/bin/env bash
# Runs cargo for an architecture. For another one than this computer's, it first sets up the cross compiler.
#
#   packaging/cargo-for.sh x86_64|aarch64 ARGUMENT...
set -euo pipefail
arch=${1:-}
case $arch in
    x86_64) debian=amd64 ;;
    aarch64) debian=arm64 ;;
    *) echo "There is no architecture '$arch': choose x86_64 or aarch64." >&2; exit 2 ;;
esac
shift
export CARGO_BUILD_TARGET=$arch-unknown-linux-musl
target=${CARGO_BUILD_TARGET//-/_}
own_compiler=CC_$target

# With CC_<target> and CARGO_TARGET_<TARGET>_LINKER, you can name a cross compiler of your own.
if [ "$arch" != "$(uname -m)" ] && [ -z "${!own_compiler:-}" ]; then
    tests=$(dirname "$0")/../tests
    musl=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/musl-$arch
    "$tests/setup.sh" cross
    [ -d "$musl" ] || "$tests/unpack.sh" bookworm "$debian" "$musl" musl-dev
    compiler=$arch-linux-gnu-gcc
    export "CC_$target=$compiler" "AR_$target=$arch-linux-gnu-ar" "CARGO_TARGET_${target^^}_LINKER=$compiler"
    # Rust links its own musl. The C parts must see musl's headers, not those of glibc.
    export CC_SHELL_ESCAPED_FLAGS=1
    export "CFLAGS_$target=-nostdinc -isystem '$musl/usr/include/$arch-linux-musl' -isystem $($compiler -print-file-name=include)"
fi
exec cargo "$@"
