#!/bin/sh
# Makes what lab machines boot and keeps it in the user's cache, for all checkouts.
#
#   tests/assets.sh kernel|debian|busybox|foreign...
#
# The directory is $BOOTFABRIC_ASSETS, by default ~/.cache/bootfabric. Nothing is installed: apt downloads packages from this
# machine's own mirrors, and they are unpacked. A root is made again when this script has changed; FRESH=1 makes everything
# again, from the newest packages. Prints one KEY=VALUE line for each result:
#
#   KERNEL_VERSION   as `uname -r` prints it, for example 6.1.0-56-cloud-amd64
#   KERNEL           the bzImage
#   MODULES_ROOT     a directory with lib/modules/$KERNEL_VERSION
#   DEBIAN_ROOT      a tar of a small Debian with systemd, whose ssh server lets root in without a password: for labs only
#   BUSYBOX_ROOT     a tar of a root whose init is busybox: it prints `busybox root is up` and starts a shell on the console
#   FOREIGN          a directory with memtest86+, and with the kernel and the initrd of Debian's installer
#
# Other Debian roots, for measurements: NAME=name makes name.tar, ADD=package,... installs more packages, BASE=1 leaves out
# updates and security fixes, HOOK=command runs at the end with the root's directory as $1.
set -eu

dir=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}
mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
script=$(sha256sum "$0" | cut -c1-16)
PATH=$PATH:/usr/sbin:/sbin

say() { echo "assets: $*" >&2; }
die() { say "$*"; exit 1; }
need() { command -v "$1" >/dev/null || die "the program $1 is missing (Debian package $2)"; }

# Whether the file $1 was made by this script as it is now.
current() { [ -z "${FRESH:-}" ] && [ -e "$1" ] && [ "$(cat "$1.made-by" 2>/dev/null)" = "$script" ]; }

# Replaces the file $2 by $1 at once, so that a reader never sees a part of it.
keep() {
    mv "$1" "$2"
    echo "$script" >"$2.made-by"
}

# Downloads the package $1 and unpacks it into the directory $2.
unpack() {
    need apt-get apt
    need dpkg-deb dpkg
    rm -rf "$2.deb"
    mkdir -p "$2.deb"
    # Without the option apt, run as root, downloads as a user of its own, who cannot write here.
    (cd "$2.deb" && apt-get -q -o APT::Sandbox::User=root download "$1" >&2) ||
        die "cannot download $1: is there a network, and is apt-get update recent?"
    dpkg-deb -x "$2.deb/"*.deb "$2"
    rm -rf "$2.deb"
}

# Debian's kernel for virtual machines: it boots fastest and has virtio, squashfs, overlay and zram.
make_kernel() {
    need depmod kmod
    # `linux-image-cloud-amd64` is an empty package that depends on the newest kernel.
    package=$(apt-cache depends linux-image-cloud-amd64 2>/dev/null |
        sed -n 's/^ *Depends: \(linux-image-[0-9][^ ]*-cloud-amd64\)$/\1/p' | head -n 1)
    [ -n "$package" ] || die "apt knows no linux-image-cloud-amd64: run apt-get update on a Debian machine"
    version=${package#linux-image-}
    if [ ! -d "$dir/kernel/$version" ]; then
        say "fetching $package"
        new=$dir/kernel/.new
        rm -rf "$new"
        unpack "$package" "$new"
        # From Debian 13 on the package has only usr/lib.
        [ -e "$new/lib" ] || ln -s usr/lib "$new/lib"
        depmod -b "$new" "$version"
        mv "$new" "$dir/kernel/$version"
    fi
    # Renamed into place, so that a reader always finds a kernel.
    ln -sfn "$version" "$dir/kernel/.current"
    mv -T "$dir/kernel/.current" "$dir/kernel/current"
}

kernel() {
    if [ ! -e "$dir/kernel/current" ] || [ -n "${FRESH:-}" ]; then
        make_kernel
    fi
    version=$(readlink "$dir/kernel/current")
    echo "KERNEL_VERSION=$version"
    echo "KERNEL=$dir/kernel/$version/boot/vmlinuz-$version"
    echo "MODULES_ROOT=$dir/kernel/$version"
}

# The Debian archives that this machine's apt uses, one `deb` line each; archives of other vendors are left out.
debian_sources() {
    apt-get indextargets --format '$(CREATED_BY)|$(ORIGIN)|$(REPO_URI)|$(RELEASE)|$(COMPONENT)' 2>/dev/null |
        awk -F'|' -v base="${BASE:-}" '
            $1 == "Packages" && $2 == "Debian" && (base == "" || $4 !~ /-/) { print "deb " $3 " " $4 " " $5 }' | sort -u
}

# mmdebstrap's apt reads none of this machine's settings: it is told of a proxy.
proxy_options() {
    for scheme in http https; do
        proxy=
        eval "$(apt-config shell proxy "Acquire::$scheme::Proxy")"
        [ -z "$proxy" ] || echo "--aptopt=Acquire::$scheme::Proxy \"$proxy\""
    done
}

# The same packages give the same tar. Needs root or unprivileged user namespaces.
make_debian() {
    need mmdebstrap mmdebstrap
    # The suite itself, of which `-updates` and `-security` are additions.
    suite=$(debian_sources | awk '$3 !~ /-/ { print $3; exit }')
    [ -n "$suite" ] || die "apt knows no Debian archive: run apt-get update on a Debian machine"
    say "making a Debian $suite root (about a minute)"
    set --
    while IFS= read -r option; do
        [ -z "$option" ] || set -- "$@" "$option"
    done <<OPTIONS
$(proxy_options)
OPTIONS
    [ -z "${HOOK:-}" ] || set -- "$@" "--customize-hook=$HOOK"
    rm -f "$debian.new"
    # mmdebstrap moves no file's time beyond SOURCE_DATE_EPOCH.
    debian_sources | SOURCE_DATE_EPOCH=1700000000 mmdebstrap "$@" --quiet --variant=minbase --format=tar \
        --include="systemd-sysv,udev,dbus,iproute2,kmod,e2fsprogs,login,openssh-server${ADD:+,$ADD}" \
        --aptopt='Acquire::Languages "none"' \
        --aptopt='Acquire::Retries "3"' \
        --dpkgopt='force-unsafe-io' \
        --dpkgopt='path-exclude=/usr/share/doc/*' \
        --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/info/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --dpkgopt='path-include=/usr/share/doc/*/copyright' \
        --customize-hook='chroot "$1" passwd --delete root' \
        --customize-hook='printf "PermitRootLogin yes\nPermitEmptyPasswords yes\nUseDNS no\n" >"$1/etc/ssh/sshd_config.d/lab.conf"' \
        --customize-hook='echo bootfabric >"$1/etc/hostname"' \
        --customize-hook=': >"$1/etc/machine-id"; rm -f "$1/var/lib/dbus/machine-id"' \
        --customize-hook='rm -f "$1/etc/resolv.conf" "$1/var/lib/systemd/random-seed"' \
        --customize-hook='rm -rf "$1"/var/lib/apt/lists/* "$1"/var/cache/apt/*.bin "$1"/var/log/*.log "$1"/var/log/apt' \
        "$suite" "$debian.new" - >&2 || die "mmdebstrap failed: is there a network, and is apt-get update recent?"
    keep "$debian.new" "$debian"
}

debian() {
    debian=$dir/${NAME:-debian-root}.tar
    current "$debian" || make_debian
    echo "DEBIAN_ROOT=$debian"
}

# Prints the path of a busybox without a dynamic loader: this machine's own, or that of the Debian package.
static_busybox() {
    for path in /bin/busybox /usr/bin/busybox; do
        if [ -x "$path" ] && ! ldd "$path" 2>&1 | grep -q '=>'; then
            echo "$path"
            return
        fi
    done
    unpack busybox-static "$1"
    find "$1" -type f -path '*bin/busybox'
}

make_busybox() {
    new=$dir/.busybox-root.new
    root=$new/root
    rm -rf "$new"
    mkdir -p "$root/bin" "$root/sbin" "$root/etc/init.d" "$root/dev" "$root/proc" "$root/sys" "$root/run" "$root/tmp" "$root/root"
    cp "$(static_busybox "$new/package")" "$root/bin/busybox"
    chmod 755 "$root/bin/busybox"
    ln -s ../bin/busybox "$root/sbin/init"
    for applet in sh cat dd dmesg echo ls mkdir mount ps sleep umount sha256sum; do
        ln -s busybox "$root/bin/$applet"
    done
    for applet in ip poweroff reboot switch_root; do
        ln -s ../bin/busybox "$root/sbin/$applet"
    done
    # `-/bin/sh` starts a shell at once, on whatever the kernel's console is.
    printf '%s\n' '::sysinit:/etc/init.d/rcS' '::respawn:-/bin/sh' '::ctrlaltdel:/sbin/reboot' >"$root/etc/inittab"
    cat >"$root/etc/init.d/rcS" <<'RCS'
#!/bin/sh
# The first stage may have mounted some of these already.
[ -e /proc/self ] || mount -t proc proc /proc
[ -e /sys/class ] || mount -t sysfs sysfs /sys
[ -e /dev/null ] || mount -t devtmpfs devtmpfs /dev
echo busybox root is up
RCS
    chmod 755 "$root/etc/init.d/rcS"
    echo 'root::0:0:root:/root:/bin/sh' >"$root/etc/passwd"
    tar -C "$root" --sort=name --owner=0 --group=0 --numeric-owner --mtime=@1700000000 -cf "$new/root.tar" .
    keep "$new/root.tar" "$dir/busybox-root.tar"
    rm -rf "$new"
}

busybox() {
    current "$dir/busybox-root.tar" || make_busybox
    echo "BUSYBOX_ROOT=$dir/busybox-root.tar"
}

make_foreign() {
    new=$dir/.foreign.new
    rm -rf "$new" "$dir/foreign"
    unpack memtest86+ "$new"
    release=$(cut -d. -f1 /etc/debian_version)
    unpack "debian-installer-$release-netboot-amd64" "$new"
    installer=$new/usr/lib/debian-installer/images/$release/amd64/text/debian-installer/amd64
    mv "$installer/linux" "$installer/initrd.gz" "$new/boot"
    mv "$new/boot" "$dir/foreign"
    rm -rf "$new"
}

foreign() {
    if [ ! -e "$dir/foreign" ] || [ -n "${FRESH:-}" ]; then
        make_foreign
    fi
    echo "FOREIGN=$dir/foreign"
}

for asset in "$@"; do
    case $asset in
        kernel | debian | busybox | foreign) ;;
        *) die "there is no asset $asset: kernel, debian, busybox or foreign" ;;
    esac
    # Tests run in parallel processes: one makes the asset, the others wait for it.
    exec 9>"$dir/.lock-$asset"
    flock 9
    "$asset"
done
