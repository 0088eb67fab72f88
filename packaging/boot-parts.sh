#!/usr/bin/env bash
# Downloads what images for an architecture need and this computer's packages lack, and puts it beside the program:
# Debian 13's iPXE with its licence, and a busybox of another architecture as the emergency shell.
#
#   packaging/boot-parts.sh x86_64|aarch64 DIRECTORY
set -euo pipefail
[ $# = 2 ] || { sed -n '2,5s/^#* *//p' "$0" >&2; exit 2; }
debian=${1/x86_64/amd64} debian=${debian/aarch64/arm64}
files=()
[ "$1" = "$(uname -m)" ] || files+=(usr/bin/busybox)
if [ "$1" = aarch64 ]; then
    files+=(usr/lib/ipxe/ipxe-arm64.efi)
else
    files+=(usr/lib/ipxe/{snponly.efi,undionly.kpxe})
fi

parts=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/boot-parts-$1
if [ ! -d "$parts" ] && ! "$(dirname "$0")/../tests/unpack.sh" trixie "$debian" "$parts" ipxe busybox-static; then
    echo "Warning: cannot download iPXE for $1, so images get this computer's. docs/01-getting-started/02-install.md says what that means." >&2
    exit 0
fi
mkdir -p "$2"
for file in "${files[@]}"; do cp "$parts/$file" "$2/"; done
version=$(zcat "$parts/usr/share/doc/ipxe/changelog.Debian.gz" | sed -n '1s/.*(\(.*\)).*/\1/p')
{
    echo "These loaders are those of Debian's package ipxe $version, unchanged."
    echo "Their source is at https://snapshot.debian.org/package/ipxe/. If you distribute the loaders, you must offer that source too."
    echo
    cat "$parts/usr/share/doc/ipxe/copyright" /usr/share/common-licenses/GPL-2
} >"$2/ipxe.copyright"
