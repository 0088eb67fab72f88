#!/bin/sh
# Takes this machine out of Ceph's service, checks it, or resumes it: `rollout start --drain ceph` signs this text with a
# last line that calls `drain`, `ready` or `resume`. One machine goes at a time, and only while all data is whole.
#
# The machine's turn is a key in the monitors, whose value lists the OSDs that the rollout has set `noout`. A flag that
# anyone else has set stays.
#
# Variables have no braces, because older nodes let systemd expand those.
node=$BOOTFABRIC_NODE
turns=bootfabric/rollout
# Exists while the last drain has changed nothing, so that the machine needs no monitor to resume.
unchanged=/run/bootfabric-unchanged-$node
user='admin'
[ ! -e /etc/ceph/ceph.client.rollout.keyring ] || user=rollout

ask() {
    # Without a manager, some commands wait for ever.
    timeout 120 ceph --id $user --connect-timeout 30 "$@"
}

busy() {
    printf '%s\n' "$1"
    exit 75
}

# Sets `is_mine` if this machine has the turn, `flagged` to its OSDs, and `others` to the other keys.
look() {
    shown=$(ask config-key dump $turns/ 2>&1) || { printf '%s\n' "$shown"; return 1; }
    keys=$(printf '%s\n' "$shown" | sed -n 's/^ *"\([^"]*\)": "osds\([^"]*\)".*/\1\2 /p')
    others=$(printf '%s\n' "$keys" | cut -d ' ' -f 1 | grep -vxF "$turns/$node")
    is_mine=$(printf '%s\n' "$keys" | grep -F "$turns/$node ")
    flagged=$(printf '%s\n' "$is_mine" | cut -d ' ' -f 2-)
}

# Sets `lines` to the lines of the map about this machine's OSDs, and `monitors` to its monitors. It leaves out the OSDs
# that are down, and that a person has marked out. One that Ceph has marked out would be in again after a reboot.
find_daemons() {
    daemons=$(ask node ls --format json) && map=$(ask osd dump) || return 1
    monitors=$(of_this_machine mon)
    lines=$(for id in $(of_this_machine osd); do
        printf '%s\n' "$map" | grep "^osd\.$id " | sed '/autoout/!{/^[^ ]* down *out /d;}'
    done)
    return 0
}

of_this_machine() {
    printf '%s\n' "$daemons" | sed -n "s/.*\"$1\":{[^}]*\"$node\":\[\([^]]*\)\].*/\1/p" | tr -d '"' | tr ',' ' '
}

are_up() {
    down=$(printf '%s\n' "$lines" | grep '^[^ ]* down ' | cut -d ' ' -f 1 | tr '\n' ' ')
    [ -z "$down" ]
}

are_in_quorum() {
    [ -n "$monitors" ] || return 0
    quorum=$(ask quorum_status --format json | sed -n 's/.*"quorum_names":\[\([^]]*\)\].*/\1/p')
    for name in $monitors; do
        case $quorum in *"\"$name\""*) ;; *) echo "mon.$name is not in the quorum"; return 1 ;; esac
    done
}

# Whether this machine has OSDs that Ceph does not list under its name.
is_misnamed() {
    set -- /var/lib/ceph/osd/*/whoami
    [ -e "$1" ] && [ -z "$(of_this_machine osd)" ]
}

# Misplaced data is whole: it has all its copies.
is_whole() {
    groups=$(ask pg stat) || return 1
    case $groups in *degraded* | *undersized* | *peer* | *activating* | *stale* | *unknown* | *down* | *incomplete* | *creating*) return 1 ;; esac
    return 0
}

# shellcheck disable=SC2086 # The lists are words.
drain() {
    : >"$unchanged"
    command -v ceph >/dev/null || { echo 'there is no ceph: add ceph-common to the image'; exit 1; }
    look || case $shown in *'timed out'* | '') exit 75 ;; *) exit 1 ;; esac
    # An earlier drain may have taken the turn.
    [ -z "$is_mine" ] || rm "$unchanged"
    [ -z "$others" ] || busy "another machine has its turn; if it is gone for good: ceph config-key rm $others"
    find_daemons || exit 75
    ! is_misnamed || { echo "Ceph lists no OSD for the host $node: restart this machine's OSDs, or correct its name"; exit 1; }
    # A reboot would start a daemon that somebody has stopped.
    are_up || busy "$down""is down: start it, or mark it out"
    are_in_quorum || exit 75
    osds=$(printf '%s\n' "$lines" | cut -d ' ' -f 1 | tr '\n' ' ')
    unflagged=$(printf '%s\n' "$lines" | grep -v noout | cut -d ' ' -f 1 | tr '\n' ' ')
    rm -f "$unchanged"
    # Each machine writes before it reads, so of two at the same time at least one sees the other.
    ask config-key set "$turns/$node" "osds $flagged $unflagged" && look || exit 75
    [ -z "$others" ] || busy "another machine has its turn: $others"
    is_whole || busy "the data is not whole: $groups"
    set -- $osds
    [ $# = 0 ] || ask osd ok-to-stop "$@" >/dev/null || exit 75
    [ -z "$monitors" ] || ask mon ok-to-stop $monitors || exit 75
    set -- $flagged
    [ $# = 0 ] || ask osd set-group noout "$@" || exit 75
}

ready() {
    find_daemons && look || return 1
    are_up || { echo "$down""is down"; return 1; }
    # After this machine's turn, the next one makes the data degraded.
    [ -n "$is_mine" ] || return 0
    is_whole || { echo "the data is not whole yet: $groups"; return 1; }
    are_in_quorum
}

# shellcheck disable=SC2086
resume() {
    [ ! -e "$unchanged" ] || return 0
    look || return 1
    [ -n "$is_mine" ] || return 0
    set -- $flagged
    [ $# = 0 ] || ask osd unset-group noout "$@" || return 1
    ask config-key rm "$turns/$node"
}
