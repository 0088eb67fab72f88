#!/usr/bin/env bash
# Installs the iPXE that boot-parts.sh has put into DIRECTORY, with its licence, where the program looks for it.
#
#   packaging/install-loaders.sh DIRECTORY PREFIX
set -euo pipefail
[ $# = 2 ] || { sed -n '2,4s/^#* *//p' "$0" >&2; exit 2; }
for file in x86_64/snponly.efi x86_64/undionly.kpxe aarch64/ipxe-arm64.efi; do
    [ -e "$1/${file#*/}" ] || continue
    install -D -m 644 "$1/${file#*/}" "$2/lib/bootfabric/$file"
    install -D -m 644 "$1/ipxe.copyright" "$2/lib/bootfabric/${file%/*}/ipxe.copyright"
done
