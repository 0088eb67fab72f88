#!/usr/bin/env bash
# Runs make targets on a clone of HEAD in a minimal Debian whose root is an overlay, as in a privileged container.
#
#   tests/in-debian.sh [--keep DIRECTORY] [--bind DIRECTORY]... RELEASE TARGET...
#   tests/in-debian.sh [--keep DIRECTORY] [--bind DIRECTORY]... RELEASE -- COMMAND...
#
# RELEASE is 12, 13 or a code name. The targets run one after the other, and each gets the arguments of the form NAME=VALUE.
# --keep keeps the root in DIRECTORY for the next call, with its packages, its assets and the clone's `target`.
# --bind shows a directory of this computer at the same path in the root.
# The root uses this computer's network, Rust toolchain, cargo directory, Debian mirror, proxies and certificate authorities.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
script=$(realpath "$0")
checkout=${script%/tests/*}
clone=/srv/bootfabric

usage() {
    sed -n '2,10s/^#* *//p' "$script" >&2
    exit 2
}

die() {
    echo "$*" >&2
    exit 1
}

# Prints the address of the archive with the label $1, if this computer's apt uses one.
mirror() {
    apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | awk -F'|' -v label="$1" '$1 == label && !found++ { print $2 }'
}

# Prints how this computer's apt reaches its mirrors. A program that finds a proxy would be missing in the root.
apt_settings() {
    apt-config dump --no-empty Acquire | awk '/^Acquire::(https?::|Check-|Force|Retries)/ && !/Auto-?Detect/'
}

# Makes the lower layer. It has only what a person needs to clone the repository and to type `make`.
make_base() {
    local main security sources=()
    main=$(mirror Debian)
    security=$(mirror Debian-Security)
    # Without sources, mmdebstrap uses Debian's own servers.
    if [ -n "$main" ]; then
        sources=("deb $main $suite main")
        [ -z "$security" ] || sources+=("deb $security $suite-security main")
    fi
    echo "Making a minimal Debian $suite in $layers" >&2
    rm -rf --one-file-system "$layers/new"
    mmdebstrap --quiet --variant=minbase --include=ca-certificates,git,make --aptopt="$layers/apt.conf" \
        --dpkgopt=force-unsafe-io "$suite" "$layers/new" "${sources[@]}" </dev/null
    # As in a container, packages start no services.
    printf '#!/bin/sh\nexit 101\n' >"$layers/new/usr/sbin/policy-rc.d"
    chmod 755 "$layers/new/usr/sbin/policy-rc.d"
    mv "$layers/new" "$layers/lower"
}

mount_root() {
    local directory
    mkdir -p "$layers"/{upper,work,root}
    (cd "$layers" && mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay root) ||
        die "Cannot mount an overlay in $layers. Name a directory on ext4, XFS or btrfs with --keep."
    mount -t proc proc "$root/proc"
    mount -t tmpfs -o mode=755 tmpfs "$root/run"
    for directory in /dev /sys "${binds[@]}"; do
        mkdir -p "$root$directory"
        mount --rbind "$directory" "$root$directory"
    done
}

copy_settings() {
    local program
    cp --remove-destination /etc/{hosts,resolv.conf} "$root/etc"
    cp "$layers/apt.conf" "$root/etc/apt/apt.conf.d/99mmdebstrap"
    if [ -d /usr/local/share/ca-certificates ]; then
        cp -rL /usr/local/share/ca-certificates "$root/usr/local/share"
        chroot "$root" /usr/sbin/update-ca-certificates >/dev/null
    fi
    # Debian has no packages of these.
    for program in cargo-nextest micromamba; do
        if command -v $program >/dev/null; then install -D -t "$root/opt/bin" "$(command -v $program)"; fi
    done
}

update_clone() {
    git init --quiet "$root$clone"
    git -C "$root$clone" fetch --quiet --force --tags --update-shallow "$checkout" "$commit"
    git -C "$root$clone" checkout --quiet --force --detach "$commit"
    git -C "$root$clone" clean --quiet -ffdx --exclude=/target
}

# Runs its arguments in the clone, with none of this computer's variables but those for Rust and for the network.
run_inside() {
    local name variables=()
    for name in $(compgen -e); do
        case ${name^^} in
            CI | TERM | *_PROXY | CARGO_HOME | CARGO_HTTP_* | CARGO_NET_* | CARGO_REGISTRIES_* | RUSTUP_* | NEXTEST_*)
                variables+=("$name=${!name}")
                ;;
        esac
    done
    # What cargo installs in the root may need the root's C library, so it stays there.
    env -i -C $clone "${variables[@]}" HOME=/root LANG=C.UTF-8 CARGO_INSTALL_ROOT=/usr/local \
        PATH="$toolchain/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:$CARGO_HOME/bin" "$@"
}

# Is the first process of the new namespaces. When it ends, the kernel ends all their processes and removes their mounts.
enter() {
    local argument targets=() settings=()
    mount_root
    copy_settings
    update_clone
    # After a chroot, the kernel would refuse user namespaces.
    cd "$root"
    pivot_root . .
    hash -r
    umount --lazy .
    cd /
    if [ "$1" = -- ]; then
        run_inside "${@:2}"
        return
    fi
    for argument in "$@"; do
        if [[ $argument == *=* ]]; then settings+=("$argument"); else targets+=("$argument"); fi
    done
    for argument in "${targets[@]}"; do
        echo "Running 'make $argument' on ${commit:0:7} in Debian $(cat /etc/debian_version)" >&2
        run_inside make "$argument" "${settings[@]}"
    done
}

arguments=("$@")
keep=
binds=()
while [ $# -ge 2 ]; do
    case $1 in
        --keep) keep=$(realpath -m "$2") ;;
        --bind) binds+=("$(realpath -e "$2")") ;;
        *) break ;;
    esac
    shift 2
done
[ $# -ge 2 ] || usage
case $1 in
    12) suite=bookworm ;;
    13) suite=trixie ;;
    [a-z]*) suite=$1 ;;
    *) usage ;;
esac
shift
# Without a target or a command, nothing would run.
printf '%s\n' "$@" | grep -vx -e -- -e '.*=.*' >/dev/null || usage
[ "$(id -u)" = 0 ] || die "Mounting the root needs root: run this with 'sudo -E'."

export CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}
if [ -n "${IN_DEBIAN_LAYERS:-}" ]; then
    layers=$IN_DEBIAN_LAYERS
    root=$layers/root
    commit=$(git -C "$checkout" rev-parse HEAD)
    toolchain=$(rustc --print sysroot)
    mkdir -p "$CARGO_HOME"
    binds+=("$CARGO_HOME" "$toolchain")
    [ ! -d "$RUSTUP_HOME" ] || binds+=("$RUSTUP_HOME")
    enter "$@"
    exit
fi

"$checkout/tests/setup.sh" in-debian
case $(rustc --print sysroot) in
    /usr | /usr/local) die "The root cannot share a Rust toolchain that is installed in /usr: install one with rustup." ;;
esac
if [ -n "$keep" ]; then
    layers=$keep/$suite
    mkdir -p "$layers"
else
    mkdir -p "$checkout/target"
    layers=$(mktemp -d "$checkout/target/debian-$suite.XXXXXX")
    trap 'rm -rf --one-file-system "$layers"' EXIT
fi
# Two overlays with one upper layer would damage it.
exec 9>"$layers/lock"
flock --nonblock 9 || die "Another call uses $layers. Wait for it, or name another directory with --keep."
apt_settings >"$layers/apt.conf"
[ -d "$layers/lower" ] || make_base
# If this script is killed, so is everything in the root.
IN_DEBIAN_LAYERS=$layers setpriv --pdeathsig KILL unshare --mount --uts --pid --fork --kill-child "$script" "${arguments[@]}" 9>&-
