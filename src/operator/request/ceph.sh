#!/bin/sh
# Takes this machine out of Ceph's service, checks it, or resumes it: `rollout start --drain ceph` signs this text with a
# last line that calls `drain`, `ready` or `resume`. One machine goes at a time, and only while all data is whole.
#
# The machine's turn is a key in the monitors, whose value lists the OSDs that the rollout has set `noout`, the
# managers and metadata servers that must return, and the epoch of the map. A flag that anyone else has set stays.
#
# The operator sees about 110 characters of the last line of output.
#
node=$BOOTFABRIC_NODE
turns=bootfabric/rollout
# Exists while the last drain has changed nothing, so that the machine needs no monitor to resume.
unchanged=/run/bootfabric-unchanged-$node
# Exists if the machine has not rebooted since its last drain.
same_boot=/run/bootfabric-ceph-$node
user='admin'
[ ! -e /etc/ceph/ceph.client.rollout.keyring ] || user=rollout

# Runs a command of Ceph, and sets `status` to its exit status.
ask() {
    # Without a manager, some commands wait for ever.
    timeout 120 ceph --id $user --connect-timeout 30 "$@"
    status=$?
    case $status in
        13) echo "client.$user may not run \`ceph $1 $2\`: give it the key and the rights of the guide" >&2 ;;
        124 | 143) echo "\`ceph $1 $2\` timed out: check the monitors and the manager" >&2 ;;
    esac
    return $status
}

busy() {
    printf '%s\n' "$1"
    exit 75
}

fail() {
    printf '%s\n' "$1"
    exit 1
}

# Ends the drain after a command has failed with the status $1. Waiting does not help against EACCES and EINVAL.
give_up() {
    case $1 in 13 | 22) exit 1 ;; esac
    exit 75
}

# Sets `is_mine` if this machine has the turn, `flagged` and `awaited` to its daemons, and `others` to the other keys.
look() {
    shown=$(ask config-key dump $turns/ 2>&1) || { printf '%s\n' "$shown"; return 1; }
    keys=$(printf '%s\n' "$shown" | sed -n 's/^ *"\([^"]*\)": "osds\([^"]*\)".*/\1\2 /p')
    others=$(printf '%s\n' "$keys" | cut -d ' ' -f 1 | grep -vxF "$turns/$node" | sed 1q)
    is_mine=$(printf '%s\n' "$keys" | grep -F "$turns/$node ")
    flagged=$(printf '%s\n' "$is_mine" | tr ' ' '\n' | grep '^osd\.' | tr '\n' ' ')
    awaited=$(printf '%s\n' "$is_mine" | tr ' ' '\n' | grep -E '^(mgr|mds)\.' | tr '\n' ' ')
}

# Sets `here` and `elsewhere` to the names of daemons, and `lines` to the lines of the map about this machine's OSDs. Those
# lack the OSDs that are down, and that a person has marked out. One that Ceph has marked out would be in after a reboot.
find_daemons() {
    daemons=$(ask node ls --format json) && map=$(ask osd dump) || return
    here=$(list_daemons -iE)
    elsewhere=$(list_daemons -viE)
    monitors=$(ids mon "$here")
    lines=$(for id in $(ids osd "$here"); do
        printf '%s\n' "$map" | grep "^osd\.$id " | sed '/autoout/!{/^[^ ]* down *out /d;}'
    done)
    return 0
}

# Prints lines such as `osd.3`. grep selects the hosts by this machine's name with any domain, and has the options $1.
list_daemons() {
    for kind in mon mgr mds osd; do
        printf '%s\n' "$daemons" | sed -n "s/.*\"$kind\":{\([^}]*\)}.*/\1/p" | tr ']' '\n' | grep "$1" "^,?\"$node"'[".]' |
            cut -d '[' -f 2 | tr -d '"' | tr ',' '\n' | sed -n "s/^./$kind.&/p"
    done
}

# Prints the ids of the daemons of the kind $1 in the list $2.
ids() {
    printf '%s\n' "$2" | sed -n "s/^$1\.//p"
}

is_in() {
    printf '%s\n' "$2" | grep -qxF "$1"
}

# Whether Ceph lists daemons for this machine, and no other host for those that packages, cephadm or Rook keep here.
is_known() {
    for path in /var/lib/ceph/*/*/whoami /var/lib/rook/*/*/whoami /var/lib/ceph/m??/ceph-* /var/lib/ceph/*/m??.* /var/lib/rook/mon-*; do
        [ -e "$path" ] || continue
        case $path in
            */whoami) name=osd.$(cat "$path") ;;
            *) name=$(printf '%s\n' "$path" | sed 's|/ceph-|.|;s|/mon-|/mon.|;s|.*/||') ;;
        esac
        is_in "$name" "$elsewhere" || continue
        echo "\`ceph node ls\` has $name on another host: correct the host name, or remove its old directory here"
        return 1
    done
    [ -z "$here" ] || return 0
    echo "\`ceph node ls\` has no host $node: correct the name, or use another --drain for this machine"
    return 1
}

are_up() {
    down=$(printf '%s\n' "$lines" | grep -v -e '^[^ ]* up ' -e '^$' | cut -d ' ' -f 1 | tr '\n' ' ')
    [ -z "$down" ]
}

# Whether the OSDs have started since the drain. After a quick reboot, the map may still show the old ones as up.
have_restarted() {
    epoch=$(printf '%s\n' "$is_mine" | tr ' ' '\n' | sed -n 's/^epoch\.//p')
    [ ! -e "$same_boot" ] && [ -n "$epoch" ] || return 0
    for since in $(printf '%s\n' "$lines" | sed -n 's/.* up_from \([0-9]*\) .*/\1/p'); do
        [ "$since" -gt "$epoch" ] || { echo 'an OSD has not started since the reboot'; return 1; }
    done
}

are_in_quorum() {
    [ -n "$monitors" ] || return 0
    quorum=$(ask quorum_status --format json) || return
    quorum=$(printf '%s\n' "$quorum" | sed -n 's/.*"quorum_names":\[\([^]]*\)\].*/\1/p')
    for name in $monitors; do
        case $quorum in *"\"$name\""*) ;; *) echo "mon.$name is not in the quorum"; return 1 ;; esac
    done
}

# Whether all placement groups are in states that are known to be safe. Misplaced data has all its copies. A scrub that
# may repair shows `repair`, and adds `inconsistent` if it finds damage.
is_whole() {
    safe='clean|scrubbing|deep|repair|snaptrim|snaptrim_wait|remapped|backfilling|backfill_wait|backfill_toofull|forced_backfill'
    groups=$(ask pg stat) || return
    # A manager that has just started knows no groups either.
    case $groups in '0 pgs:'*) printf '%s\n' "$map" | grep -q '^pool ' || return 0 ;; esac
    states=$(printf '%s\n' "$groups" | sed -n 's/^[0-9]* pgs:\( [0-9][^;]*\).*/\1/p' | tr ',' '\n')
    [ -n "$states" ] || { echo "\`ceph pg stat\` shows no placement groups: $groups"; return 1; }
    unsafe=$(printf '%s\n' "$states" | grep -vxE " [0-9]+ active(\+($safe))*" | tr '\n' ',')
    [ -n "$unsafe" ] || return 0
    echo "the data is not whole:$unsafe see \`ceph health detail\`"
    return 1
}

# The next four functions end the drain unless Ceph can spare the daemons in their arguments. Status 16 is its refusal.
spare_osds() {
    [ $# != 0 ] || return 0
    report=$(ask osd ok-to-stop "$@") && return 0
    refusal=$?
    id=$(printf '%s\n' "$report" | tr -d ' \n' | sed -n 's/.*"bad_become_inactive":\["\([0-9]*\)\..*/\1/p')
    [ -n "$id" ] || give_up $refusal
    # If all data is still whole and none moves, the answer will not change.
    is_whole || give_up $?
    pool=$(printf '%s\n' "$map" | sed -n "s/^pool $id '\([^']*\)'.*/\1/p")
    case $groups in *remapped*) busy "the pool $pool would stop without this machine, and data is still moving" ;; esac
    fail "the pool $pool would stop without this machine: it needs min_size copies on other hosts"
}

spare_monitors() {
    [ $# = 0 ] || ask mon ok-to-stop "$@" && return 0
    [ "$status" != 16 ] || [ "$(ids mon "$elsewhere" | grep -c .)" -gt $# ] ||
        fail "the monitors have no quorum without mon.$1: add monitors on other hosts"
    give_up "$status"
}

spare_metadata_servers() {
    [ $# = 0 ] || ask mds ok-to-stop "$@" && return 0
    [ "$status" != 16 ] || [ -n "$(ids mds "$elsewhere")" ] ||
        fail "no other host has a metadata server: start a standby for mds.$1"
    give_up "$status"
}

# Ceph has no `ok-to-stop` for managers. It lists only those that run.
spare_managers() {
    [ $# = 0 ] || [ -n "$(ids mgr "$elsewhere")" ] || fail "no other host has a manager: start a standby for mgr.$1"
}

# shellcheck disable=SC2046,SC2086 # The lists are words.
drain() {
    : >"$unchanged"
    command -v ceph >/dev/null || fail 'there is no ceph: add ceph-common to the image'
    look || case $shown in *'timed out'* | '') exit 75 ;; *) exit 1 ;; esac
    # An earlier drain may have taken the turn.
    [ -z "$is_mine" ] || rm "$unchanged"
    [ -z "$others" ] || busy "another machine has its turn; if it is gone for good: ceph config-key rm $others"
    find_daemons || give_up $?
    is_known || exit 1
    # A reboot would start a daemon that somebody has stopped.
    are_up || busy "$down""is down: start it, or mark it out"
    are_in_quorum || give_up $?
    unflagged=$(printf '%s\n' "$lines" | grep -v noout | cut -d ' ' -f 1 | tr '\n' ' ')
    awaited=$(printf '%s\n' "$here" | grep -E '^(mgr|mds)\.' | tr '\n' ' ')
    rm -f "$unchanged"
    : >"$same_boot"
    epoch=$(printf '%s\n' "$map" | sed -n 's/^epoch //p')
    # Each machine writes before it reads, so of two at the same time at least one sees the other.
    ask config-key set "$turns/$node" "osds $flagged $unflagged $awaited epoch.$epoch" || give_up $?
    look || exit 75
    [ -z "$others" ] || busy "another machine has its turn: $others"
    is_whole || give_up $?
    spare_osds $(printf '%s\n' "$lines" | cut -d ' ' -f 1)
    spare_monitors $monitors
    spare_metadata_servers $(ids mds "$here")
    spare_managers $(ids mgr "$here")
    [ -n "$is_mine" ] || busy "somebody has removed the key $turns/$node"
    set -- $flagged
    [ $# = 0 ] || ask osd set-group noout "$@" || give_up $?
}

ready() {
    find_daemons && look || return 1
    for name in $awaited; do
        is_in "$name" "$here" || is_in "$name" "$elsewhere" || { echo "$name does not run"; return 1; }
    done
    is_known || return 1
    are_up || { echo "$down""is down"; return 1; }
    # After this machine's turn, the next one makes the data degraded.
    [ -n "$is_mine" ] || return 0
    have_restarted && is_whole && are_in_quorum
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
