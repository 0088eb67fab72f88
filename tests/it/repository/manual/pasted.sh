#!/bin/bash
# The start of each page's script: the reader's computer and cluster. The page's `before` and its commands follow.
# It runs as an ordinary user, in an empty home that has the program, and the page's blocks in blocks/.

set -o pipefail
[ "$(id -u)" != 0 ] || { echo 'the commands of the manual must not run as root' >&2; exit 1; }
stty -echo
mkdir -p bin cluster disk/mnt/usb disk/srv disk/origin disk/spare
ln -s ../bootfabric bin/bootfabric
PATH=$HOME/bin:$PATH

# Prints the first block of the page that has the words $1, with a real key in place of the placeholder.
block() {
    local file
    for file in "$HOME"/blocks/*; do
        if grep -qF -- "$1" "$file"; then
            sed 's/AAAA…/AAAAC3NzaC1lZDI1NTE5AAAAIKzJbRxiagF+Mud1Vv09zdzDm5BQ5iDVVccmw2AfJJbH/' "$file"
            return
        fi
    done
    echo "no block has: $1" >&2
    return 1
}

# `at WORDS CODE` runs CODE before the next command that has WORDS. It is for what the text tells the reader to do there.
# Each waits for the one before it.
at_words=() at_code=()
at() {
    at_words+=("$1") at_code+=("$2")
}

# Shows each command of the page, and runs the code that waits for it.
announce() {
    # Line 1 is that of another trap.
    [[ $1 != 'at '* && $2 != 1 ]] || return 0
    printf '[%3d s] $ %s\n' "$SECONDS" "$1" >&2
    if [[ ${#at_words[@]} != 0 && $1 == *"${at_words[0]}"* ]]; then
        local code=${at_code[0]}
        at_words=("${at_words[@]:1}") at_code=("${at_code[@]:1}")
        eval "$code"
    fi
}

finish() {
    [ "$1" = 0 ] || { echo "FAILED with status $1: the last command above" >&2; exit "$1"; }
    [ ${#at_words[@]} = 0 ] || { echo "FAILED: no command has: ${at_words[0]}" >&2; exit 1; }
}

# The configuration. n03 has the address that the manual uses for any running machine.
cat >cluster/cluster.toml <<'END'
group.compute.image = "base"
node.n01 = { mac = "52:54:00:00:01:01", address = "10.77.0.101", group = "compute" }
node.n02 = { mac = "52:54:00:00:01:02", address = "10.77.0.102", group = "compute" }
node.n03 = { mac = "52:54:00:00:01:03", address = "10.77.0.23", group = "compute" }
node.n04 = { mac = "52:54:00:00:01:04", address = "10.77.0.104", group = "compute" }
END

# The lab. `spare` is a computer without a fabric, with eth1 on the machines' switch.
cat >common-lab.toml <<'END'
fabric = "common-fabric"
config = "cluster"
admit = "operator"
switch = { core = {}, office = {} }
host.origin = { switch = "core", node = true, address = "10.77.0.1/22" }
host.spare = { switch = ["office", "core"] }
END
for number in 1 2 3 4; do
    echo "machine.n0$number = { switch = 'core', light = true, mac = '52:54:00:00:01:0$number' }"
done >>common-lab.toml

# Makes the directory `root`: BusyBox, and as much of a kernel as a build reads.
make_root() {
    local kernel=6.1.0-1-amd64 name field
    local modules=root/lib/modules/$kernel
    [ ! -e root ] || return 0
    mkdir -p root/{bin,sbin,boot,etc,root,tmp,usr/bin,usr/sbin,lib/systemd/system} $modules/kernel
    cp /bin/busybox root/bin/
    for name in $(/bin/busybox --list); do
        [ "$name" = busybox ] || ln -s busybox "root/bin/$name"
    done
    ln -s ../bin/busybox root/sbin/init
    printf 'ID=debian\nVERSION_ID=13\n' >root/etc/os-release
    printf 'root:x:0:0::/root:/bin/sh\nmunge:x:101:101::/:/bin/false\n' >root/etc/passwd
    printf 'root:x:0:\nsudo:x:27:\nusers:x:100:\nmunge:x:101:\n' >root/etc/group
    printf 'root:*:19000::::::\n' >root/etc/shadow

    # The headers of a UEFI program with one section, and of a kernel (Linux, Documentation/arch/x86/boot.rst).
    truncate -s 1536 root/boot/vmlinuz-$kernel
    for field in 0:MZ '3c:\x40' '40:PE\0\0\x64\x86\1' '54:\xf0\0\6\2\x0b\2' '78:\0\2\0\0\0\2' '90:\0\6\0\0\0\4' '9c:\x0a' 'c4:\x10' \
        '148:.text\0\0\0\0\2\0\0\0\4\0\0\0\2\0\0\0\4' '1fe:\x55\xaa\0\0HdrS\x0f\2' '20f:\1' '236:\1\0\xff\7' 300:$kernel; do
        printf %b "${field#*:}" | dd of=root/boot/vmlinuz-$kernel bs=1 seek=$((16#${field%%:*})) conv=notrunc status=none
    done
    echo kernel/virtio_net.ko: >$modules/modules.dep
    echo 'no module' >$modules/kernel/virtio_net.ko
    printf 'kernel/%s.ko\n' loop squashfs overlay zram ext4 >$modules/modules.builtin
}

# Gives the image programs that do nothing, or units if their names have a dot. The checks of a configuration look for them.
installed() {
    local name
    make_root
    for name; do
        case $name in
        *.*) printf '[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n' >"root/lib/systemd/system/$name" ;;
        *) echo '#!/bin/sh' | install /dev/stdin "root/usr/bin/$name" ;;
        esac
    done
}

# Light machines run no first stage, so a small program there saves the time to compress this one.
quick=(--program /bin/busybox)
# The versions of `base` that are built. Machines run the first.
versions=2

# Makes the fabric, and boots the machines.
deploy() (
    cd "$HOME" || exit
    make_root
    bootfabric init --fabric common-fabric
    for version in $(seq "$versions"); do
        echo "$version" >root/etc/version
        bootfabric image build root --name base --fabric common-fabric --modules virtio_net --no-shell --fast "${quick[@]}"
    done
    bootfabric lab deploy common-lab.toml
    bootfabric lab wait healthy 'n*'
    bootfabric lab exec origin --within 1m -- sh -c 'bootfabric status | grep "All . machines are up"'
    # shellcheck disable=SC2016
    ln -s "$(bootfabric lab exec origin -- sh -c 'echo "$BOOTFABRIC_DIR"')" disk/origin/bootfabric
)

# Starts the lab unless it runs. A `before` calls this if its later changes of `cluster` must not be active yet.
start() {
    (
        flock 9
        [ ! -e "$HOME/deployed" ] || exit 0
        trap '[ $? = 0 ] || cat "$HOME/deploy.log" >&2' EXIT
        deploy </dev/null >"$HOME/deploy.log" 2>&1 9>&-
        touch "$HOME/deployed"
    ) 9>"$HOME/deploy.lock"
}

# Gives `sudo` a copy of /etc, in disk/etc.
own_etc() {
    cp -a /etc "$HOME/disk/" 2>/dev/null || true
    mkdir -p "$HOME"/disk/etc/{bootfabric,ssh/ssh_config.d}
}

# Runs a command on a host, in the working directory. /mnt, /srv and /var/lib are directories below disk/.
# The command is root only in the lab's user namespace, so it has no more rights than this user.
cat >bin/enter <<'END'
#!/bin/sh -e
mount --bind "$HOME/disk/mnt" /mnt
mount --bind "$HOME/disk/srv" /srv
mount --bind "$HOME/disk/$1" /var/lib
for name in boot etc; do
    [ ! -d "$HOME/disk/$name" ] || mount --bind "$HOME/disk/$name" /$name
done
[ "$1" = origin ] || unset BOOTFABRIC_DIR BOOTFABRIC_STATE BOOTFABRIC_IN_LAB
cd "$2"
shift 2
exec "$@"
END
chmod +x bin/enter

# The host on which `sudo` runs its command.
computer=origin

on_computer() {
    start
    bootfabric lab exec "$computer" -- unshare --mount "$HOME/bin/enter" "$computer" "$PWD" "$@"
}

# Continues on a computer that has no fabric and no node.
new_computer() {
    stop_node
    computer=spare
    rm -rf "$HOME"/disk/spare/*
    on_computer ip address replace 10.77.0.2/22 dev eth1
}

# `up` never ends, so it runs in the background until the next one. The first takes over from the node of `origin`.
start_node() {
    start
    stop_node
    if [ "$computer" = origin ]; then
        bootfabric lab power off origin
        cp -P "$HOME/disk/origin/bootfabric" "$HOME/disk/spare/"
        computer=spare
    fi
    # shellcheck disable=SC2016
    on_computer sh -c 'echo $$ >"$HOME/node.pid"; exec "$@"' sh "$@" --events "$HOME/node.events" </dev/null >"$HOME/node.log" 2>&1 &
    node=$!
    until grep -qs '"release-verified"' "$HOME/node.events"; do
        kill -0 "$node" 2>/dev/null || { cat "$HOME/node.log" >&2; return 1; }
        sleep 0.2
    done
    # It may still fail to open a port.
    sleep 2
    cat "$HOME/node.log"
    kill -0 "$node"
}

stop_node() {
    [ -n "${node-}" ] || return 0
    on_computer kill "$(cat "$HOME/node.pid")"
    wait "$node" || true
    rm "$HOME/node.events"
    node=
}

# `ends_with STATUS` demands that status of the next `sudo`, in place of 0.
ends_with() {
    wanted=$1
}

sudo() {
    if [ -n "${wanted-}" ]; then
        local status=0 expected=$wanted
        wanted=
        on_computer "$@" || status=$?
        [ "$status" = "$expected" ]
        return
    fi
    case $* in
    'bootfabric up '*) start_node "$@" ;;
    # A recipe needs the internet, so `root` stands for the system that it installs.
    'bootfabric image build '*.toml*) on_computer "${@:1:3}" "$HOME/root" --name "${4%.toml}" "${quick[@]}" "${@:5}" ;;
    'bootfabric image build '*) on_computer "${@:1:3}" "${quick[@]}" "${@:4}" ;;
    *) on_computer "$@" ;;
    esac
}

# Only the lab's hosts reach the machines.
curl() {
    on_computer curl --noproxy '*' "$@"
}

# Stands for `ssh root@head` with the forced command of the page's line for authorized_keys.
ssh() {
    [ "$*" = '-T root@head bootfabric approve' ] || { echo 'the lab has no sshd' >&2; return 1; }
    on_computer sh -c "$(block restrict,command= | cut -d '"' -f 2)"
}

# Packs the root as a container image into the file $1.
oci_archive() {
    local type=application/vnd.oci.image layer config manifest
    make_root
    mkdir -p oci/blobs/sha256
    layer=$(tar -C root -c . | blob "$type.layer.v1.tar")
    config=$(jq '{architecture: "amd64", os: "linux", rootfs: {type: "layers", diff_ids: [.digest]}}' <<<"$layer" | blob "$type.config.v1+json")
    manifest=$(echo "{\"schemaVersion\": 2, \"config\": $config, \"layers\": [$layer]}" | blob "$type.manifest.v1+json")
    echo "{\"schemaVersion\": 2, \"manifests\": [$manifest]}" >oci/index.json
    echo '{"imageLayoutVersion": "1.0.0"}' >oci/oci-layout
    tar -C oci -cf "$1" oci-layout index.json blobs
}

# Stores its input in the container image, and prints a descriptor with the media type $1.
blob() {
    local hash
    hash=$(tee oci/new | sha256sum | cut -c -64)
    printf '{"mediaType": "%s", "digest": "sha256:%s", "size": %s}' "$1" "$hash" "$(wc -c <oci/new)"
    mv oci/new "oci/blobs/sha256/$hash"
}

# Exchanges the lines that make `spare` the operator $1.
join() {
    local key grant
    key=$(sudo bootfabric key request | grep -oE '[0-9a-f]{64}')
    grant=$(computer=origin sudo bootfabric key add "$1" "$key" --root-key /mnt/usb/root.key | grep -oE '[0-9a-f]{65,}')
    sudo bootfabric key accept "$grant"
}

# Lets machines wait until the operator admits them.
make_private() {
    echo 'admit = "operator"' >cluster/admit.toml
    sudo bootfabric config set cluster --yes
    sudo bootfabric config status --wait
}

# Reboots the machine $1 of a private fabric, and returns when it waits for its admission.
waiting() {
    bootfabric lab power cycle "$1"
    bootfabric lab exec origin --within 1m -- sh -c "bootfabric member ls --waiting | grep $1"
}

# The reader's password manager.
printf '#!/bin/sh\necho "the secret $*"\n' | install /dev/stdin bin/pass

trap 'finish $?' EXIT
trap 'announce "$BASH_COMMAND" "$LINENO"' DEBUG
