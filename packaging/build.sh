#!/usr/bin/env bash
# Packs what install.sh installs: a .deb, an .rpm and a tar, with their checksums in SHA256SUMS.
#
#   packaging/build.sh PROGRAM DIRECTORY
#
# VERSION             of the packages; the default is the program's, with the time and name of its commit
# MAINTAINER          as "Name <address>"; the default is git's user, else the author of the last commit
# NATIVE              the same version for this computer, if PROGRAM is for another architecture
# SOURCE_DATE_EPOCH   time of all files; the default is that of the program's commit
set -euo pipefail
umask 022
die() { echo "$*" >&2; exit 1; }
[ $# = 2 ] || { sed -n '2,9s/^#* *//p' "$0" >&2; exit 2; }
[ -f "$1" ] || die "There is no program $1."
program=$(realpath "$1") out=$(realpath -m "$2")
here=$(dirname "$(realpath "$0")")
source=${here%/*}
summary="Network booting without a server"
unset SYSCONFDIR

# A copy of the sources may lie inside another project's repository.
ask_git() { [ -e "$source/.git" ] && git -C "$source" "$@" 2>/dev/null; }

# The machine in the ELF header.
case $(od -An -tu1 -j18 -N1 "$program" | tr -d ' ') in
    62) machine=x86_64 ;;
    183) machine=aarch64 ;;
    *) machine=$(uname -m) ;;
esac
architecture=${machine/x86_64/amd64} architecture=${architecture/aarch64/arm64}
[ "$machine" = "$(uname -m)" ] || [ -n "${NATIVE:-}" ] || die "$1 is a program for $machine: add ARCH=$architecture."

# The path of a dynamic loader follows the headers.
! grep -qa '/lib[0-9]*/ld-' <(head -c 4096 "$program") ||
    die "$1 is not statically linked, so it cannot be a first stage: 'make build' makes one that is."

# Releases differ only in their commit, and commits have no order. So the time comes first.
read -r _ number commit < <("${NATIVE:-$program}" --version) || die "$1 does not print its version."
commit=${commit//[()]/}
grep -qaF "$commit" "$program" || die "$1 is another version than ${NATIVE:-}: build both from the same commit."
time=${SOURCE_DATE_EPOCH:-$(ask_git show -s --format=%ct "${commit%-dirty}" -- || stat -c %Y "$program")}
export SOURCE_DATE_EPOCH=$time
version=${VERSION:-$number+$(date -u -d "@$time" +%Y%m%d%H%M%S)${commit:+.${commit//-/.}}}
[[ $version =~ ^[0-9][0-9A-Za-z.+~]*$ ]] ||
    die "The version '$version' does not suit dpkg and rpm: set VERSION to a digit, then letters, digits and . + ~"

maintainer=${MAINTAINER:-}
if [ -z "$maintainer" ] && name=$(git config user.name 2>/dev/null) && address=$(git config user.email); then
    maintainer="$name <$address>"
fi
maintainer=${maintainer:-$(ask_git show -s --format='%an <%ae>' || true)}
[[ $maintainer =~ ^[^\<[:cntrl:]]+\ \<[^[:space:]]+@[^[:space:]]+\>$ ]] ||
    die "A package names its maintainer: set MAINTAINER='Your Name <your address>'."

[ -e "${program%/*}/ipxe.copyright" ] ||
    echo "Warning: the packages get no iPXE, because none lies beside $1: 'make build' puts it there." >&2

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/out"
"$here/notices.sh" "$machine" >"$work/NOTICES.txt"

# Installs all files with the prefix $1 below the directory $2.
stage() {
    "$here/install.sh" "$program" "$1" "$2"
    mkdir -p "$2$1/lib/bootfabric"
    cp "$work/NOTICES.txt" "$2$1/share/doc/bootfabric/"
}

# Gives all files below $1 the same time, so that the same program gives the same packages.
settle() { find "$1" -exec touch -h -d "@$time" {} +; }

make_tar() {
    local name=bootfabric-$version-$machine
    stage /usr/local "$work/tar"
    mv "$work/tar/usr/local" "$work/$name"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$time" -c "$name" |
        gzip -n >"$work/out/$name.tar.gz"
}

make_rpm() {
    settle "$root"
    rpmbuild --quiet --target "$machine" -bb "$here/bootfabric.spec" --buildroot "$work/rpm/root" --define "_topdir $work/rpm" \
        --define "_dbpath $work/rpm/db" --define "_tmppath $work" --define "_rpmdir $work/out" \
        --define "_rpmfilename bootfabric-$version-1.$machine.rpm" --define "tree $root" --define "packaging $here" \
        --define "own_version $version" --define "own_summary $summary" --define "maintainer ${maintainer//%/%%}" >/dev/null
}

# Debian has its own places for licences, the changelog and zsh's completions.
make_deb() {
    local doc=$root/usr/share/doc/bootfabric size
    mv "$root/usr/share/zsh/"{site-functions,vendor-completions}
    {
        echo "Copyright $(date -u -d "@$time" +%Y) the bootfabric developers"
        echo
        echo "bootfabric is under the Apache License 2.0 or the MIT License, at your option."
        echo "The first is in /usr/share/common-licenses/Apache-2.0; the second follows."
        echo "NOTICES.txt has the licences of the libraries that the program contains."
        echo "The licence of the boot loaders in /usr/lib/bootfabric lies beside them."
        echo
        cat "$doc/LICENSE-MIT"
    } >"$doc/copyright"
    rm "$doc"/LICENSE-*
    printf 'bootfabric (%s) unstable; urgency=medium\n\n  * CHANGELOG.md describes this version.\n\n -- %s  %s\n' \
        "$version" "$maintainer" "$(date -u -R -d "@$time")" | gzip -9n >"$doc/changelog.gz"
    install -D -m 644 "$here/debian/lintian-overrides" "$root/usr/share/lintian/overrides/bootfabric"
    size=$(find "$root" -printf '%y %s\n' | awk '{ size += $1 == "f" ? int(($2 + 1023) / 1024) : 1 } END { print size }')

    install -D -t "$root/DEBIAN" "$here"/debian/{postinst,prerm,postrm}
    echo /etc/default/bootfabric >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    cat >"$root/DEBIAN/control" <<CONTROL
Package: bootfabric
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $size
Recommends: ipxe, kmod, mmdebstrap, xz-utils
Suggests: arch-test, busybox-static, e2fsprogs, iproute2, ipxe-qemu, nftables, ovmf, qemu-efi-aarch64, qemu-system-arm, qemu-system-x86, qemu-user-static, sbsigntool, seabios, skopeo, squashfs-tools-ng, tcpdump, uidmap
Section: admin
Priority: optional
Description: ${summary,}
$(sed 's/^/ /' "$here/description.txt")
CONTROL
    settle "$root"
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$work/out/bootfabric_${version}_$architecture.deb" >/dev/null
}

make_tar
root=$work/root
stage /usr "$root"
gzip -9n "$root"/usr/share/man/man1/*
make_rpm
make_deb

cd "$work/out"
sha256sum bootfabric* >SHA256SUMS
mkdir -p "$out"
for file in *; do
    mv "$file" "$out/"
    echo "${2%/}/$file"
done
