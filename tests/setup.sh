#!/usr/bin/env bash
# Installs missing dependencies and prints why each is needed. The Rust toolchain must already be installed.
#
#   tests/setup.sh [build|cross|check|fuzz|quick|packages|demo|distributions|test|soak|bench|requirements|in-debian]     cross, check, fuzz, quick and demo include build, test includes demo, soak and bench include test
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
cache=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}

# program or file | Debian package | what it is for
build='
cc                                     gcc               the linker, and the C parts of some libraries
/usr/include/stdio.h                   libc6-dev         the same
musl-gcc                               musl-tools        static linking: the program is also /init of the first stage
'
if [ "$(uname -m)" = aarch64 ]; then other=x86_64; else other=aarch64; fi
cross="
$other-linux-gnu-gcc                   gcc-${other/_/-}-linux-gnu the linker and C compiler for $other
/usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring verifying the package with the C headers
"
check='
shellcheck                             shellcheck        checking shell scripts
python3                                python3           checking that each let binds one value
pyflakes3                              pyflakes3         checking Python scripts
'
quick='
curl                                   curl              an HTTP client, also for old BMCs
openssl                                openssl           the certificates of mock BMCs
'
fuzz='
c++                                    g++               libFuzzer
'
packing='
dpkg-deb                               dpkg              making the .deb
rpmbuild                               rpm               making the .rpm
'
demo='
qemu-system-x86_64                     qemu-system-x86   virtual machines
/usr/share/OVMF/OVMF_CODE_4M.fd        ovmf              UEFI firmware
/usr/share/seabios/bios-256k.bin       seabios           BIOS firmware
/usr/share/doc/ipxe-qemu               ipxe-qemu         the network card ROM of BIOS machines
/usr/lib/ipxe/snponly.efi              ipxe              network boot loaders
/usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring verifying the loaders of other Debian releases
ip                                     iproute2          network namespaces
tc                                     iproute2          shaped links
tcpdump                                tcpdump           captures
nft                                    nftables          faults on links
mmdebstrap                             mmdebstrap        the Debian root of the machines
newuidmap                              uidmap            recipes, built without root
depmod                                 kmod              dependencies of kernel modules
xz                                     xz-utils          compressed roots and kernel modules
'
test='
/usr/lib/systemd/boot/efi/linuxx64.efi.stub systemd-boot-efi unified kernel images
swtpm                                  swtpm             the TPM of virtual machines
sbsign                                 sbsigntool        signing for Secure Boot
sign-efi-sig-list                      efitools          keys and revocations for Secure Boot
openssl                                openssl           the same
ping                                   iputils-ping      proof that a lab network works
python3                                python3           a tunnel between two hosts
sysctl                                 procps            routers in the lab, and ending servers
unsquashfs                             squashfs-tools    root filesystems to compare with
sqfs2tar                               squashfs-tools-ng roots as tars
mke2fs                                 e2fsprogs         filesystems of disks
mkfs.xfs                               xfsprogs          scratch disks
grub-mkimage                           grub-common       the boot loader of disks
/usr/lib/grub/i386-pc/boot.img         grub-pc-bin       the same, for BIOS
/usr/lib/grub/x86_64-efi/normal.mod    grub-efi-amd64-bin the same, for UEFI
efibootmgr                             efibootmgr        reading UEFI boot entries
rpmbuild                               rpm               packages of Enterprise Linux
sfdisk                                 fdisk             reading partition tables
fsck.vfat                              dosfstools        checking FAT
losetup                                mount             files as disks
gpg                                    gpg               signing the repository of a vendor
gpg-agent                              gpg-agent         the same
valgrind                               valgrind          counting the work of commands
cpio                                   cpio              reading initramfs archives
zstd                                   zstd              compressed roots
umoci                                  umoci             container images to import
skopeo                                 skopeo            container images in archives and registries
curl                                   curl              an HTTP and TFTP client
ssh                                    openssh-client    commands in machines
dropbearkey                            dropbear-bin      reading the SSH host keys of machines
tftp                                   tftp-hpa          a TFTP client
dhcpcd                                 dhcpcd-base       a DHCP client
/lib/systemd/systemd-networkd          systemd           a DHCP client
dbus-daemon                            dbus-daemon       a bus for logind and firewalld
dnsmasq                                dnsmasq-base      a DHCP and TFTP server
tshark                                 tshark            decoding DHCPv6 and router advertisements
iptables                               iptables          the rules of ufw
pwck                                   passwd            checking users and groups
matchpathcon                           selinux-utils     SELinux labels to compare with
ansible-inventory                      ansible-core      inventories and templates to compare with
nodeset                                clustershell      host lists to compare with
chromium                               chromium          a browser for the page
/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf fonts-dejavu-core a font for it
'
soak='
/usr/share/doc/python3-venv            python3-venv      a Python environment for sushy-tools
lintian                                lintian           checking the .deb
rpm2cpio                               rpm2cpio          unpacking the .rpm
git                                    git               a repository for cargo install, and one for CI
jq                                     jq                the commands of the manual
mcopy                                  mtools            a disk that UEFI starts
xorriso                                xorriso           an ISO image
bsdtar                                 libarchive-tools  unpacking it
qemu-system-aarch64                    qemu-system-arm   arm64 machines
/usr/share/AAVMF/AAVMF_CODE.fd         qemu-efi-aarch64  their firmware
arch-test                              arch-test         recipes for arm64
buildah                                buildah           container images from the Containerfiles of the guide
softhsm2-util                          softhsm2          a PKCS#11 token
/usr/lib/x86_64-linux-gnu/engines-3/pkcs11.so libengine-pkcs11-openssl signing with it
'
containers='
buildah                                buildah           building the Containerfiles of the guide
'
requirements='
ip                                     iproute2          trying whether this computer allows labs
nft                                    nftables          the same
losetup                                mount             trying whether it has loop devices
'
in_debian='
mmdebstrap                             mmdebstrap        making a minimal Debian
/usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring verifying its packages
git                                    git               cloning the repository into it
'
bench='
b3sum                                  b3sum             hashing to compare with
perfdhcp                               kea-admin         DHCP load
udp-sender                             udpcast           multicast to compare with
/usr/share/doc/python3-libtorrent      python3-libtorrent BitTorrent to compare with
'

# Installing these would start services, or add rules for udev, the initramfs or AppArmor, so they are unpacked into the cache:
# program | Debian package | what it is for
test_servers='
kea-dhcp4                              kea-dhcp4-server  a DHCP server
dhcpd                                  isc-dhcp-server   another one
radvd                                  radvd             an IPv6 router
rsyslogd                               rsyslog           a log server
syslog-ng                              syslog-ng-core    another log server
sshd                                   openssh-server    where it looks for keys
visudo                                 sudo              checking sudoers
chronyd                                chrony            a time server and client
chronyc                                chrony            asking it for its sources
NetworkManager                         network-manager   reading its configuration
nmcli                                  network-manager   reading its profiles
prometheus                             prometheus        a server that collects metrics
promtool                               prometheus        checking metrics
prometheus-node-exporter               prometheus-node-exporter machine metrics for Prometheus
slurmctld                              slurmctld         a workload manager
scontrol                               slurmctld         its commands
sinfo                                  slurmctld         the same
sbatch                                 slurmctld         the same
squeue                                 slurmctld         the same
slurmd                                 slurmd            its nodes
slurmstepd                             slurmd            its jobs
ipmitool                               ipmitool          an IPMI client
ipmi_sim                               openipmi          an emulated BMC
dhclient                               isc-dhcp-client   a DHCP client
dhcrelay                               isc-dhcp-relay    a DHCP relay
firewalld                              firewalld         a firewall that must pass the ports of the node
ufw                                    ufw               another one
mdadm                                  mdadm             RAID members that scratch must not erase
lvm                                    lvm2              LVM volumes, for the same
cryptsetup                             cryptsetup-bin    LUKS volumes, for the same
mkfs.btrfs                             btrfs-progs       btrfs, for the same
'
soak_servers='
docker-registry                        docker-registry   a registry of container images
'
bench_servers='
nginx                                  nginx-light       an HTTP server to compare with
atftpd                                 atftpd            a TFTP server to compare with
in.tftpd                               tftpd-hpa         a TFTP server to compare with
'

case ${1:-build} in
    build) needs=$build servers= ;;
    quick) needs=$build$quick servers= ;;
    cross) needs=$build$cross servers= ;;
    check) needs=$build$check servers= ;;
    fuzz) needs=$build$fuzz servers= ;;
    packages) needs=$packing servers= ;;
    demo) needs=$build$demo servers= ;;
    distributions) needs=$build$demo$containers servers= ;;
    test) needs=$build$demo$test servers=$test_servers ;;
    soak) needs=$build$packing$demo$test$soak servers=$test_servers$soak_servers ;;
    bench) needs=$build$demo$test$bench servers=$test_servers$bench_servers ;;
    requirements) needs=$build$requirements servers= ;;
    in-debian) needs=$in_debian servers= ;;
    *) sed -n '2,4s/^#* *//p' "$0" >&2; exit 2 ;;
esac

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

updated=
update() {
    [ -n "$updated" ] || as_root apt-get update -q >&2
    updated=1
}

need_apt() {
    command -v apt-get >/dev/null && return
    echo "This is not a Debian system: install the programs above with its own package manager, then run this again." >&2
    exit 1
}

missing=() reasons=()
while read -r what package reason; do
    [ -n "$what" ] || continue
    case $what in
        /*) [ -e "$what" ] && continue ;;
        *) command -v "$what" >/dev/null && continue ;;
    esac
    missing+=("$package")
    reasons+=("  $package: $reason")
done <<<"$needs"

# busybox-static replaces the dynamic busybox of the same name, so its linkage decides.
if [[ $needs == *"$demo"* ]] && ! { [ -x /bin/busybox ] && ! ldd /bin/busybox >/dev/null 2>&1; }; then
    missing+=(busybox-static)
    reasons+=("  busybox-static: the emergency shell of the first stage")
fi

if [ ${#missing[@]} -gt 0 ]; then
    echo "Missing here:" >&2
    printf '%s\n' "${reasons[@]}" >&2
    need_apt
    [ "$(id -u)" = 0 ] || echo "Installing them needs root: sudo may ask for your password." >&2
    update
    mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u)
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${missing[@]}" >&2
fi

# Unpacks the package $2 and its missing libraries, and writes the wrapper bin/$1 that runs the program $1.
unpack() {
    local root=$cache/servers/$2 program packages lib libraries options=
    if [ ! -e "$root/complete" ]; then
        need_apt
        update
        rm -rf "$root"
        mkdir -p "$root" "$cache/servers/bin"
        mapfile -t packages < <(apt-get install -s -q --reinstall --no-install-recommends "$2" | awk '$1 == "Inst" { print $2 }')
        (cd "$root" && apt-get download -q -o APT::Sandbox::User=root "${packages[@]}" >&2)
        for package in "$root"/*.deb; do dpkg-deb -x "$package" "$root"; done
        rm "$root"/*.deb
        touch "$root/complete"
    fi
    # From Debian 13 on, packages have only usr/lib.
    [ -e "$root/lib" ] || ln -sfn usr/lib "$root/lib"
    program=$(find "$root" \( -path "*bin/$1" -o -path "*bin/$1-wlm" \) | head -n 1)
    # Debian adds -wlm to the names of Slurm's programs, which recognise themselves by their usual names.
    if [[ $program == *-wlm ]]; then
        ln -sf "${program##*/}" "${program%-wlm}"
        program=${program%-wlm}
    fi
    lib=$root/usr/lib/$(uname -m)-linux-gnu
    libraries=$lib:$root/lib/${lib##*/}:$lib/slurm-wlm:$root/usr/lib/syslog-ng:$root/usr/libexec/sudo
    # From Debian 13 on, sshd starts two more programs for each connection.
    if [ "$1" = sshd ] && [ -e "$root/usr/lib/openssh/sshd-session" ]; then
        printf -v options ' -o %q' "SshdSessionPath=$root/usr/lib/openssh/sshd-session" "SshdAuthPath=$root/usr/lib/openssh/sshd-auth"
    fi
    # rsyslog loads its own modules from another place.
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%q RSYSLOG_MODDIR=%q exec %q "$@"%s\n' "$libraries" "$lib/rsyslog" "$program" "$options" \
        >"$cache/servers/bin/.$1"
    chmod +x "$cache/servers/bin/.$1"
    # The tests of another checkout may be using the old wrapper.
    mv "$cache/servers/bin/.$1" "$cache/servers/bin/$1"
}

# Succeeds if the tests can use the installed program $1. A profile of AppArmor would deny it their files, but does not apply to a copy.
is_usable() {
    command -v "$1" >/dev/null && ! compgen -G "/etc/apparmor.d/*bin.$1" >/dev/null
}

while read -r program package reason; do
    [ -n "$program" ] || continue
    if [ -x "$cache/servers/bin/$program" ]; then
        # An earlier version of this script may have written another wrapper.
        [ "$0" -nt "$cache/servers/bin/$program" ] || continue
    else
        is_usable "$program" && continue
        echo "Unpacking $package: $reason" >&2
    fi
    unpack "$program" "$package"
done <<<"$servers"

# Debian has no package of it.
if [ "${1:-build}" = soak ] && ! command -v sushy-emulator >/dev/null && [ ! -x "$cache/servers/bin/sushy-emulator" ]; then
    echo "Installing sushy-tools from PyPI into $cache/servers: an emulated Redfish BMC" >&2
    /usr/bin/python3 -m venv "$cache/servers/sushy-tools"
    "$cache/servers/sushy-tools/bin/pip" install -q 'sushy-tools==2.2.*' >&2
    ln -sfn "$cache/servers/sushy-tools/bin/sushy-emulator" "$cache/servers/bin/sushy-emulator"
fi

# Debian has no servers of it.
if [ "${1:-build}" = soak ] && [ ! -x "$cache/servers/kubernetes/bin/kubelet" ]; then
    if ! command -v micromamba >/dev/null; then
        echo "The soak tests take Kubernetes from conda-forge: install micromamba, then run this again." >&2
        exit 1
    fi
    echo "Installing Kubernetes from conda-forge into $cache/servers: a cluster to join and to drain" >&2
    micromamba create -q -y -p "$cache/servers/kubernetes" -c conda-forge kubernetes-{server,node,client}=1.34 >&2
fi

# Succeeds if the version $1 is $2 or a later one.
is_at_least() {
    printf '%s\n' "$2" "$1" | sort --check=quiet --version-sort
}

# Debian's Node.js is too old.
if [ "${1:-build}" = check ] && ! is_at_least "$(node --version 2>/dev/null)" v26; then
    echo "Checking the script of the page needs Node.js 26 or newer: install it from https://nodejs.org, then run this again." >&2
    exit 1
fi

# The copy of the lock file is written last, and marks the tools as complete.
page=$(dirname "$0")/page tools=$cache/page-tools
if [ "${1:-build}" = check ] && ! cmp -s "$page/package-lock.json" "$tools/installed.json"; then
    echo "Installing tsc and eslint into $tools" >&2
    mkdir -p "$tools"
    cp "$page/package.json" "$page/package-lock.json" "$tools"
    (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund --no-update-notifier >&2)
    cp "$page/package-lock.json" "$tools/installed.json"
fi

if ! command -v cargo >/dev/null; then
    echo "No Rust toolchain: install one first, see https://www.rust-lang.org/tools/install" >&2
    exit 1
fi
rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$(dirname "$0")/../Cargo.toml")
if ! is_at_least "$(rustc --version)" "rustc $rust"; then
    echo "bootfabric needs Rust $rust or newer, and this is $(rustc --version): run 'rustup update', then run this again." >&2
    exit 1
fi
target="$(uname -m)-unknown-linux-musl"
[ "${1:-build}" != cross ] || target=$other-unknown-linux-musl
if [ ! -d "$(rustc --print sysroot)/lib/rustlib/$target" ]; then
    echo "Adding the Rust target $target: the program is statically linked" >&2
    if ! rustup target add "$target" >&2; then
        echo "rustup could not add $target; install your distribution's package of the Rust standard library for it" >&2
        exit 1
    fi
fi
case ${1:-build} in
    quick | test | soak | bench)
        if ! cargo nextest --version >/dev/null 2>&1; then
            echo "Installing cargo-nextest, which runs the tests (some minutes)" >&2
            # Outside of this repository, whose settings are for static programs; a debug build takes half the time.
            (cd / && env -u CARGO_BUILD_TARGET cargo install --locked --debug cargo-nextest)
        fi
        ;;
esac

# A test of `network::slurm` runs the Slurm of Debian 13, and has no network to download it.
if [[ ${1:-build} =~ ^(test|soak)$ ]]; then
    slurm=(libc6 slurmctld slurmd slurm-client slurm-wlm-basic-plugins)
    directory=$cache/trixie$(printf -- -%s "${slurm[@]}")
    [ -e "$directory" ] || "$(dirname "$0")/unpack.sh" trixie amd64 "$directory" "${slurm[@]}"
fi

# Debian 12 has no package of it. The build of conda-forge saves compiling it.
deny_version=0.22.3
if [ "${1:-build}" = check ] &&
    ! is_at_least "$(PATH=$cache/servers/bin:$PATH cargo-deny --version 2>/dev/null)" "cargo-deny $deny_version"; then
    echo "Installing cargo-deny into $cache/servers: checking the licences and sources of libraries" >&2
    deny=$cache/servers/cargo-deny
    rm -rf "$deny"
    # Cargo runs outside of this repository, whose settings are for static programs.
    micromamba create -q -y -p "$deny" -c conda-forge "cargo-deny=$deny_version" >/dev/null 2>&1 ||
        (cd / && env -u CARGO_BUILD_TARGET cargo install --locked --debug --root "$deny" "cargo-deny@$deny_version")
    mkdir -p "$cache/servers/bin"
    ln -sfn "$deny/bin/cargo-deny" "$cache/servers/bin/cargo-deny"
fi
