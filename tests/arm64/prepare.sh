#!/usr/bin/env bash
# Builds the program for arm64, and makes what its tests boot in $BOOTFABRIC_ASSETS/arm64. Remove that directory to get
# newer packages.
#
#   kernel/            Debian 12's kernel for virtual machines
#   trixie/            of Debian 13: busybox, and a kernel with pages of 16 KiB
#   emulator/          QEMU for single programs
#   debian-root.tar    a small Debian with systemd
#   busybox-root/      a root whose init is busybox
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
here=$(dirname "$(realpath "$0")")
assets=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/arm64
mkdir -p "$assets"
cd "$assets"
# Checkouts share the assets.
exec 9>.lock
flock 9

# Unpacks a kernel and further packages of the suite $2 into the directory $1.
kernel() {
    [ ! -d "$1" ] || return 0
    "$here/../unpack.sh" "$2" arm64 new "${@:3}"
    [ -d new/lib ] || ln -s usr/lib new/lib
    depmod -b new "$(ls new/lib/modules)"
    mv new "$1"
}

kernel kernel bookworm linux-image-cloud-arm64
kernel trixie trixie linux-image-arm64-16k busybox-static

if [ ! -d emulator ]; then
    "$here/../unpack.sh" bookworm amd64 new qemu-user-static
    install -D -t new/emulator new/usr/bin/qemu-aarch64-static new/usr/lib/binfmt.d/qemu-aarch64.conf
    mv new/emulator .
    rm -r new
fi

if [ ! -e debian-root.tar ]; then
    echo "Making a Debian root for arm64 (about four minutes)" >&2
    "$here/emulated.sh" mmdebstrap --quiet --mode=root --architectures=arm64 --skip=check/qemu --variant=essential \
        --include=systemd-sysv,udev,dbus,kmod,e2fsprogs --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='rm -f "$1/etc/resolv.conf" "$1/etc/hostname"' bookworm new.tar http://deb.debian.org/debian
    mv new.tar debian-root.tar
fi

if [ ! -d busybox-root ]; then
    "$here/../assets.sh" busybox >/dev/null
    rm -rf new
    mkdir new
    tar -xf ../busybox-root.tar -C new
    cp trixie/usr/bin/busybox new/bin/
    mv new busybox-root
fi

cd "$here/../.."
packaging/cargo-for.sh aarch64 build --release
packaging/boot-parts.sh aarch64 target/aarch64-unknown-linux-musl/release
