#!/bin/sh
# Drains this machine in Kubernetes, checks it, or resumes it: `rollout start --drain kubernetes` signs this text with a
# last line that calls `drain SECONDS`, `ready` or `resume`. A node that anyone else has cordoned stays cordoned.
#
node=$(printf %s "$BOOTFABRIC_NODE" | tr '[:upper:]' '[:lower:]')
# The annotation that says that a rollout has cordoned the node.
ours=bootfabric/rollout
# The annotation with the node's devices and taints at that time.
before=bootfabric/before
# Exists while the last drain has changed nothing, so that the machine needs no API server to resume.
unchanged=/run/bootfabric-unchanged-$node
PATH=$PATH:/var/lib/rancher/rke2/bin
for file in /etc/rancher/k3s/k3s.yaml /etc/rancher/rke2/rke2.yaml /etc/kubernetes/admin.conf /etc/kubernetes/rollout.conf; do
    [ ! -e $file ] || export KUBECONFIG=$file
done

# The operator sees about 110 characters of the last line of output.
busy() {
    printf '%s\n' "$1"
    exit 75
}

fail() {
    printf '%s\n' "$1"
    exit 1
}

# Sets `shown` to words such as `cordoned=true etcd=true ours=yes ready=True boot=ID`, or to the error.
look() {
    shown=$(kubectl --request-timeout=20s get node "$node" -o jsonpath="cordoned={.spec.unschedulable} \
etcd={.metadata.labels.node-role\.kubernetes\.io/etcd} \
ours={.metadata.annotations.$ours} ready={.status.conditions[?(@.type=='Ready')].status} boot={.status.nodeInfo.bootID} " 2>&1) && return 0
    printf '%s\n' "$shown"
    return 1
}

has() {
    case $shown in *"$1 "*) return 0 ;; esac
    return 1
}

# Sets `members` to words such as `NAME=True,True` for the objects that the arguments select, or to the error. Only nodes of
# k3s and RKE2 have the second condition, which the leader of etcd keeps up to date.
find_members() {
    members=$(kubectl --request-timeout=20s "$@" -o jsonpath="{range .items[*]}{.metadata.name}=\
{.status.conditions[?(@.type=='Ready')].status},{.status.conditions[?(@.type=='EtcdIsVoter')].status} {end}" 2>&1) && return 0
    printf '%s\n' "$members"
    case $members in *Forbidden*) echo 'it may not list the members of etcd: give its role the verb list for nodes and pods' ;; esac
    return 1
}

# Whether all members of etcd are ready, if this machine runs one. `kubectl drain` ignores them.
is_etcd_ready() {
    set -- /var/lib/rancher/*/server/db/etcd/member
    if [ -e /etc/kubernetes/manifests/etcd.yaml ]; then
        own=etcd-$node
        find_members -n kube-system get pods -l component=etcd || return 1
    elif has etcd=true || [ -e "$1" ]; then
        own=$node
        find_members get nodes -l node-role.kubernetes.io/etcd=true || return 1
    else
        return 0
    fi
    # kubectl may have added warnings.
    states=$(printf '%s\n' "$members" | tr ' ' '\n' | grep -xE '[a-z0-9.-]+=[A-Za-z]*,[A-Za-z]*')
    printf '%s\n' "$states" | grep -q "^$own=" || { echo "this machine has etcd, but Kubernetes lists no member $own"; return 1; }
    unready=$(printf '%s\n' "$states" | grep -vE '=True,(True)?$' | cut -d = -f 1 | tr '\n' ' ')
    [ -z "$unready" ] || { echo "members of etcd are not ready: $unready"; return 1; }
}

# Prints words such as `dra/gpu.nvidia.com=8` for the devices in the node's resource slices. There are none if the cluster lacks
# that kind, or the account may not list it.
count_slices() {
    listed=$(kubectl --request-timeout=20s get resourceslices --field-selector "spec.nodeName=$node" \
        -o jsonpath="{range .items[*]}{.spec.driver} {.spec.pool.name} {.spec.pool.generation} {.spec.devices[*].name};{end}" 2>&1) ||
        case $listed in *Forbidden* | *'have a resource type'*) return 0 ;; *) return 1 ;; esac
    # kubectl may have added warnings.
    printf '%s\n' "$listed" | tr ';' '\n' | grep -E '^[a-z0-9.-]+ ' | LC_ALL=C sort -k 1,2 -k 3,3nr |
        while read -r driver pool generation names; do
            # Only the slices with the highest generation of a pool count.
            [ "$driver $pool" = "${last-}" ] || newest=$generation
            last="$driver $pool"
            [ "$generation" != "$newest" ] || for _ in $names; do echo "$driver"; done
        done | sort | uniq -c |
        while read -r count driver; do printf 'dra/%s=%s ' "$driver" "$count"; done
}

# Sets `offers` to words such as `nvidia.com/gpu=8 taint:KEY`, and `offered` to those of the annotation.
find_offers() {
    said=$(kubectl --request-timeout=20s get node "$node" -o jsonpath="{.status.allocatable}|\
{range .spec.taints[?(@.effect!='PreferNoSchedule')]}taint:{.key} {end}|{.metadata.annotations.$before}") || return 1
    devices=$(printf '%s\n' "$said" | cut -d '|' -f 1 | tr -d '{}"' | tr ',:' '\n=' | grep '/.*=[1-9]' | sed 's/k$/000/' | tr '\n' ' ')
    slices=$(count_slices) || return 1
    offers=$devices$slices$(printf '%s\n' "$said" | cut -d '|' -f 2)
    offered=$(printf '%s\n' "$said" | cut -d '|' -f 3)
}

# Whether the scheduler would give the node the same work as before its drain. A node without its GPUs is ready too.
is_as_before() {
    find_offers || return 1
    for word in $offered; do
        case $word in taint:*) continue ;; esac
        device=$(printf %s "$word" | cut -d = -f 1)
        # Only the digits count, because a number may have another suffix than `k`.
        had=$(printf %s "$word" | cut -d = -f 2 | tr -cd 0-9)
        now=$(printf '%s\n' "$offers" | tr ' ' '\n' | sed -n "s|^$device=||p" | tr -cd 0-9)
        [ "0$now" -ge "$had" ] || { echo "the node has less $device than the $had that it had"; return 1; }
    done
    for word in $offers; do
        case $word in taint:node.kubernetes.io/unschedulable | *=*) continue ;; esac
        case " $offered " in *" $word "*) ;; *) echo "the node has the new $word"; return 1 ;; esac
    done
}

# Changes the cordon and the two annotations in one step.
mark() {
    kubectl --request-timeout=20s patch node "$node" \
        -p "{\"metadata\":{\"annotations\":{\"$ours\":$1,\"$before\":$3}},\"spec\":{\"unschedulable\":$2}}"
}

# Ends the drain. The machine counts as busy unless only a person can mend what $1 says.
give_up() {
    case $1 in *NotFound* | *[Ff]orbidden* | *Unauthorized* | *'must be logged in'* | *'x509: '*) exit 1 ;; esac
    exit 75
}

# Sets `found` to the group of the pattern $1 in the last line of `said` that has it.
says() {
    found=$(printf '%s\n' "$said" | sed -n "s|.*$1.*|\1|p" | tail -n 1 | tr -d '"')
    [ -n "$found" ]
}

# Ends the drain with the reason for which `kubectl drain` has failed.
explain_drain() {
    pod='pods/\("[^"]*" -n "[^"]*"\)'
    ! says "$pod: This pod has more than one PodDisruptionBudget" || fail "a pod has several disruption budgets, so leave only one: $found"
    ! says 'daemonsets[.a-z]* "[^"]*" not found: \([^], ]*\)' || fail "the DaemonSet of a pod is gone, so delete the pod: $found"
    ! says 'declare no controller[^:]*: \([^], ]*\)' || fail "a pod has no controller, so delete it: $found"
    # Errors that kubectl has retried may be over.
    errors=$(printf '%s\n' "$said" | grep -v 'will retry after')
    printf '%s\n' "$errors" | tail -n 1
    ! says "$pod: global timeout" || echo "a disruption budget or a webhook keeps the pod $found"
    printf '%s\n' "$errors" | grep '[Ff]orbidden' | tail -n 1
    give_up "$errors"
}

drain() {
    : >"$unchanged"
    end=$(($(date +%s) + $1))
    command -v kubectl >/dev/null || fail 'there is no kubectl: add it to the image'
    [ -n "$KUBECONFIG" ] || fail 'there is no /etc/kubernetes/rollout.conf: add it to the configuration'
    look || give_up "$shown"
    rm "$unchanged"
    is_etcd_ready || give_up "$members"
    if ! has cordoned=true; then
        find_offers || exit 75
        said=$(mark '"yes"' true "\"$offers\"" 2>&1) || { printf '%s\n' "$said"; give_up "$said"; }
    fi
    left=$((end - $(date +%s)))
    [ $left -gt 0 ] || busy 'no time was left to evict pods: raise --drain-timeout'
    # Evictions respect disruption budgets. Without --force, a pod that nothing would start again stops the drain.
    said=$(kubectl drain "$node" --ignore-daemonsets --delete-emptydir-data --timeout=$left"s" 2>&1) || explain_drain
    look || exit 75
    has cordoned=true || busy 'somebody has uncordoned the node'
}

# k3s and RKE2 let the kubelet listen on ::1 if the node has no IPv4 address.
is_kubelet_healthy() {
    for address in 127.0.0.1 '[::1]'; do
        KUBECONFIG=/dev/null kubectl --server="http://$address:10248" get --raw /healthz >/dev/null && return 0
    done
    return 1
}

ready() {
    look || return 1
    # After this machine's turn, the next one stops its member.
    ! has ours=yes || is_etcd_ready || return 1
    # For a while after a reboot, the node still has its last status. A soft reboot keeps the boot id.
    if ! { has ready=True && has "boot=$(cat /proc/sys/kernel/random/boot_id)" && is_kubelet_healthy; }; then
        echo "the node $node is not ready in Kubernetes"
        return 1
    fi
    ! has ours=yes || is_as_before
}

resume() {
    [ ! -e "$unchanged" ] || return 0
    look || case $shown in *NotFound*) return 0 ;; *) return 1 ;; esac
    ! has ours=yes || mark null null null
}
