#!/usr/bin/env bash
# Tries what the tests need of this computer, and prints each thing that fails with its remedy. It leaves nothing behind.
#
# `tests/setup.sh requirements` installs the programs that it uses.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

if [ "$(id -u)" != 0 ]; then
    echo "The tests make network namespaces and need root: run 'sudo -E make test'." >&2
    exit 1
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
cd "$work"
container="start the container with '--privileged --init -v /dev:/dev'"
failures=0

# Runs the command behind $2, and reports its failure. $1 is what the tests need, and $2 is the remedy.
need() {
    local output
    output=$("${@:3}" 2>&1) && return
    [ $failures != 0 ] || echo "The tests need what this computer does not allow:" >&2
    failures=$((failures + 1))
    printf '\n  %s\n    error:  %s\n    remedy: %s\n' "$1" "${output%%$'\n'*}" "$2" >&2
}

# Needs $1, which the kernel's modules $2 provide. The script $3 tries it in namespaces of its own.
need_module() {
    need "$1" "run 'modprobe -a $2' outside of any container, or use a kernel that has that" unshare --net --mount sh -ec "$3"
}

as_nobody() {
    setpriv --reuid=65534 --regid=65534 --clear-groups "$@"
}

try_loop_device() {
    local device
    truncate -s 1M disk
    device=$(losetup --find --show disk) && losetup --detach "$device" || return
    # Only there do the partitions of a new device appear.
    [ "$(findmnt --noheadings --output FSTYPE --target /dev | tail -n 1)" = devtmpfs ] && return
    echo "/dev is not the kernel's devtmpfs"
    return 1
}

# Tests wait until a process is gone, which an orphan is only when the first process has reaped it.
try_orphan() {
    local orphan
    orphan=$(sh -c 'sleep 0.1 >/dev/null 2>&1 & echo $!')
    for _ in {1..100}; do
        [ -e "/proc/$orphan" ] || return 0
        sleep 0.1
    done
    echo "an orphan stays a zombie"
    return 1
}

need "namespaces, with mounts and network settings in them, for all labs" "$container" \
    unshare --net --mount --uts --ipc --pid --fork --mount-proc sh -ec 'ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward'
# Most other checks would fail for the same reason.
[ $failures = 0 ] || exit 1

need_module "bridges and veth pairs, for all labs" "bridge veth" 'ip link add br0 type bridge; ip link add eth0 type veth peer name eth1'
need_module "taps, for virtual machines" tun 'ip tuntap add tap0 mode tap'
need_module "traffic shaping, for slow links" sch_tbf 'tc qdisc add dev lo root tbf rate 1mbit burst 10k limit 10k'
need_module "nftables, for firewalls and faults on links" nf_tables 'nft "add table inet test; add table bridge test"'
for filesystem in overlay squashfs ext4 xfs; do
    # The mount fails, but it makes the kernel load the module.
    need_module "the filesystem $filesystem, for images and disks" $filesystem "mount -t $filesystem none . 2>/dev/null || true
        grep -qw $filesystem /proc/filesystems || { echo '/proc/filesystems lacks it'; exit 1; }"
done
need "IPv6, for labs with both address families" "remove ipv6.disable=1 and ipv6.disable_ipv6=1 from the kernel command line" \
    unshare --net ip address add fd00::1/64 dev lo
need "loop devices with partitions, for images and disks" "run 'modprobe loop', or $container" try_loop_device
need "a first process that reaps orphans" "$container" try_orphan
need "user namespaces for ordinary users, for labs and builds without root" \
    "run 'sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0 kernel.unprivileged_userns_clone=1 user.max_user_namespaces=10000', and use no chroot" \
    as_nobody unshare --map-root-user --net --mount ip link set lo up
install -m 755 /bin/true true
need "a temporary directory in which every user can run programs" "set TMPDIR to such a directory, for example /var/tmp" \
    as_nobody env "$work/true"
[ $failures = 0 ]
