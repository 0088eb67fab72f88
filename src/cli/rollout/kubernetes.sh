#!/bin/sh
# Drains this machine in Kubernetes, checks it, or resumes it: `rollout start --drain kubernetes` signs this text with a
# last line that calls `drain SECONDS`, `ready` or `resume`. A node that anyone else has cordoned stays cordoned.
#
# Variables have no braces, because older nodes let systemd expand those.
node=$(printf %s "$BOOTFABRIC_NODE" | tr '[:upper:]' '[:lower:]')
# The annotation that says that a rollout has cordoned the node.
ours=bootfabric/rollout
# Exists while the last drain has changed nothing, so that the machine needs no API server to resume.
unchanged=/run/bootfabric-unchanged-$node
for file in /etc/kubernetes/admin.conf /etc/kubernetes/rollout.conf; do
    [ ! -e $file ] || export KUBECONFIG=$file
done

# Sets `shown` to words such as `cordoned=true ours=yes ready=True boot=ID`, or to the error.
look() {
    shown=$(kubectl --request-timeout=20s get node "$node" -o jsonpath="cordoned={.spec.unschedulable} \
ours={.metadata.annotations.$ours} ready={.status.conditions[?(@.type=='Ready')].status} boot={.status.nodeInfo.bootID} " 2>&1) && return 0
    printf '%s\n' "$shown"
    return 1
}

has() {
    case $shown in *"$1 "*) return 0 ;; esac
    return 1
}

# Whether all members of etcd are ready, if this machine runs one as kubeadm sets it up. A drain ignores such pods.
is_etcd_ready() {
    [ -e /etc/kubernetes/manifests/etcd.yaml ] || return 0
    members=$(kubectl --request-timeout=20s -n kube-system get pods -l component=etcd -o jsonpath="{range .items[*]}\
{.metadata.name}={.status.conditions[?(@.type=='Ready')].status} {end}") || return 1
    case $members in *'= '* | *=False* | *=Unknown*) echo "etcd is not ready: $members"; return 1 ;; esac
}

# Changes the cordon and the annotation in one step.
mark() {
    kubectl --request-timeout=20s patch node "$node" -p "{\"metadata\":{\"annotations\":{\"$ours\":$1}},\"spec\":{\"unschedulable\":$2}}"
}

# Ends the drain. The machine counts as busy unless only a person can mend what $1 says.
give_up() {
    case $1 in *NotFound* | *[Ff]orbidden* | *Unauthorized* | *'must be logged in'* | *'declare no controller'*) exit 1 ;; esac
    exit 75
}

drain() {
    : >"$unchanged"
    end=$(($(date +%s) + $1))
    command -v kubectl >/dev/null || { echo 'there is no kubectl: add it to the image'; exit 1; }
    [ -n "$KUBECONFIG" ] || { echo 'there is no /etc/kubernetes/rollout.conf: add it to the configuration'; exit 1; }
    look || give_up "$shown"
    rm "$unchanged"
    is_etcd_ready || exit 75
    if ! has cordoned=true; then
        said=$(mark '"yes"' true 2>&1) || { printf '%s\n' "$said"; give_up "$said"; }
    fi
    left=$((end - $(date +%s)))
    [ $left -gt 0 ] || exit 75
    # Evictions respect disruption budgets. Without --force, a pod that nothing would start again stops the drain.
    said=$(kubectl drain "$node" --ignore-daemonsets --delete-emptydir-data --timeout=$left"s" 2>&1) ||
        { printf '%s\n' "$said" | tail -n 3; give_up "$said"; }
    look || exit 75
    # An administrator has uncordoned it.
    has cordoned=true || exit 75
}

ready() {
    look || return 1
    # After this machine's turn, the next one stops its member.
    ! has ours=yes || is_etcd_ready || return 1
    # For a while after a reboot, the node still has its last status. A soft reboot keeps the boot id.
    has ready=True && has "boot=$(cat /proc/sys/kernel/random/boot_id)" &&
        KUBECONFIG=/dev/null kubectl --server=http://127.0.0.1:10248 get --raw /healthz >/dev/null && return 0
    echo "the node $node is not ready in Kubernetes"
    return 1
}

resume() {
    [ ! -e "$unchanged" ] || return 0
    look || case $shown in *NotFound*) return 0 ;; *) return 1 ;; esac
    ! has ours=yes || mark null null
}
