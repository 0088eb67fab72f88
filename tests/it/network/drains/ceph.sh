#!/bin/sh
# Imitates ceph(8). The answers are those of Ceph's KVMonitor.cc, OSDMap.cc, Monitor.cc and DaemonServer.cc.
#
# The cluster is a directory:
#   daemons      the answer to `node ls`
#   osd/osd.N    `up`, `down`, `out` (down, and marked out by a person) or `autoout` (down, and marked out by Ceph)
#   noout/osd.N  exists while that OSD has the flag
#   keys/NAME    the value of the key bootfabric/rollout/NAME
#   up-from      the epoch in which the OSDs have started; the map has 25
#   groups       the states of the placement groups
#   quorum       the monitors in the quorum, of three
#   needed       an OSD without which a placement group would go offline, or `mds` if no standby is free
#   silent       exists while no monitor answers
cluster=${CLUSTER:-/cluster}
echo "$*" >>"$cluster/calls"

fail() {
    echo "$2" >&2
    exit "$1"
}

user='admin'
while :; do
    case $1 in
        --id) user=$2 ;;
        --connect-timeout) ;;
        *) break ;;
    esac
    shift 2
done

# The administrator's commands. A keyring gets the capabilities of its key.
case "$1 $2" in
    'config generate-minimal-conf') printf '[global]\n\tmon_host = 10.77.0.3\n'; exit ;;
    'config set') exit ;;
    'auth get' | 'auth get-or-create') echo "$*" >"$5"; exit ;;
esac

keyring=/etc/ceph/ceph.client.$user.keyring
[ -e "$keyring" ] || fail 1 '[errno 2] RADOS object not found (error connecting to the cluster)'
[ ! -e "$cluster/silent" ] || fail 1 '[errno 110] RADOS timed out (error connecting to the cluster)'
# `allow r` permits the other commands.
case "$1 $2" in
    'config-key '* | 'osd set'* | 'osd unset'*)
        [ "$user" = admin ] || grep -qF "allow command \"$1 $2\"" "$keyring" || fail 13 'Error EACCES: access denied' ;;
esac

dump_keys() {
    printf '{'
    comma=
    for file in "$cluster"/keys/*; do
        [ -e "$file" ] || continue
        printf '%s\n    "bootfabric/rollout/%s": "%s"' "$comma" "${file##*/}" "$(cat "$file")"
        comma=,
    done
    [ -z "$comma" ] || echo
    echo '}'
}

dump_osds() {
    printf 'epoch 25\nflags sortbitwise,recovery_deletes,purged_snapdirs,pglog_hardlimit\nmax_osd 11\n'
    echo "pool 2 'data' replicated size 2 min_size 1 crush_rule 0"
    for file in "$cluster"/osd/osd.*; do
        name=${file##*/}
        flags=exists
        [ ! -e "$cluster/noout/$name" ] || flags=exists,noout
        case $(cat "$file") in
            up) state='up   in  weight 1' flags=$flags,up ;;
            down) state='down in  weight 1' ;;
            out) state='down out weight 0' ;;
            autoout) state='down out weight 0' flags=autoout,$flags ;;
        esac
        echo "$name $state up_from $(cat "$cluster/up-from" 2>/dev/null || echo 5) up_thru 9 down_at 0 last_clean_interval [0,0) [v2:10.77.0.11:6800/7] [v2:10.77.0.11:6802/7] $flags"
    done
}

case $* in
    'config-key dump bootfabric/rollout/') dump_keys ;;
    'config-key set bootfabric/rollout/'*) printf %s "$4" >"$cluster/keys/${3##*/}"; echo "set $3" >&2 ;;
    'config-key rm bootfabric/rollout/'*) rm -f "$cluster/keys/${3##*/}"; echo 'key deleted' >&2 ;;
    'node ls --format json') cat "$cluster/daemons" ;;
    'osd dump') dump_osds ;;
    'pg stat') echo "33 pgs: $(cat "$cluster/groups"); 449 KiB data, 81 MiB used, 18 GiB / 18 GiB avail" ;;
    'quorum_status --format json')
        echo "{\"election_epoch\":3,\"quorum_names\":[$(cat "$cluster/quorum")],\"monmap\":{\"mons\":[{\"name\":\"a\"},{\"name\":\"b\"},{\"name\":\"c\"}]}}" ;;
    'mon ok-to-stop '*)
        left=$(tr , '\n' <"$cluster/quorum" | grep -cvx "\"$3\"")
        [ "$left" -ge 2 ] || fail 16 "Error EBUSY: not enough monitors would be available after stopping mons [$3]" ;;
    'osd ok-to-stop '*)
        case "$* " in *" $(cat "$cluster/needed") "*)
            echo '{"ok_to_stop":false,"num_ok_pgs":0,"num_not_ok_pgs":4,"bad_become_inactive":["2.0","2.1","2.2","2.3"]}'
            fail 16 'Error EBUSY: unsafe to stop osd(s) at this time (4 PGs are or would become offline)' ;;
        esac ;;
    'mds ok-to-stop '*)
        [ "$(cat "$cluster/needed")" != mds ] || fail 16 'Error EBUSY: insufficent standby MDS daemons to stop active gids 4120' ;;
    'osd set-group noout '*) shift 3; for name; do : >"$cluster/noout/$name"; done ;;
    'osd unset-group noout '*) shift 3; for name; do rm -f "$cluster/noout/$name"; done ;;
    *) fail 22 'Error EINVAL: invalid command' ;;
esac
