#!/bin/sh
# Imitates kubectl(1) for a cluster with the node w1. The drain follows kubectl's pkg/drain and pkg/cmd/drain.
#
# The cluster is a directory:
#   node/cordoned, node/annotated   exist while the node has that
#   devices, taints, before         the node's allocatable resources, its taints, and the annotation with both
#   slices                          `DRIVER POOL GENERATION DEVICE...;` for each resource slice
#   ready, boot-id                  the node's status
#   pods/NAME                       `plain`, `empty-dir`, `daemon-set`, `budget`, `two-budgets`, `orphan` or `no-controller`
#   etcd                            the status of the last of three members
#   etcd-label                      the node's label node-role.kubernetes.io/etcd
#   servers                         the nodes with that label; without this file the account may not list nodes
#   token                           what a kubeconfig must contain
#   silent, silent-kubelet          exist while the API server or the kubelet does not answer
#   kubelet                         the address of the kubelet's health port, if that is not 127.0.0.1
#   uncordons                       exists if an administrator uncordons the node during a drain
cd /cluster || exit 1
echo "$*" >>calls

fail() {
    echo "$1" >&2
    exit 1
}

case $* in
    --server=http://*':10248 get --raw /healthz')
        [ "$1" = "--server=http://$(cat kubelet 2>/dev/null || echo 127.0.0.1):10248" ] || fail 'The connection was refused'
        [ ! -e silent-kubelet ] || fail 'The connection to the server 127.0.0.1:10248 was refused - did you specify the right host or port?'
        printf ok
        exit ;;
    --request-timeout=*) shift ;;
esac
[ ! -e silent ] || fail 'The connection to the server 10.77.0.3:6443 was refused - did you specify the right host or port?'
[ "$(cat "$KUBECONFIG")" = "$(cat token)" ] || fail 'error: You must be logged in to the server (Unauthorized)'

find_node() {
    [ "$1" = w1 ] || fail "Error from server (NotFound): nodes \"$1\" not found"
}

# Fills the JSONPath template $1. A missing field gives nothing.
show_node() {
    case $1 in *allocatable*)
        printf '%s|%s|%s' "$(cat devices 2>/dev/null)" "$(cat taints 2>/dev/null)" "$(cat before 2>/dev/null)"
        return ;;
    esac
    printf %s "${1#jsonpath=}" | sed "
        s|{.spec.unschedulable}|$(cat node/cordoned 2>/dev/null)|
        s|{.metadata.annotations.bootfabric/rollout}|$(cat node/annotated 2>/dev/null)|
        s|{.status.conditions\[?(@.type=='Ready')\].status}|$(cat ready)|
        s|{.metadata.labels.node-role..kubernetes..io/etcd}|$(cat etcd-label 2>/dev/null)|
        s|{.status.nodeInfo.bootID}|$(cat boot-id)|
        s|{[^}]*}||g"
}

patch_node() {
    echo "$1" | sed -n 's|.*"bootfabric/before":"\([^"]*\)".*|\1|p' >before
    case $1 in
        *'"bootfabric/rollout":"yes"'*) echo yes >node/annotated ;;
        *'"bootfabric/rollout":null'*) rm -f node/annotated ;;
    esac
    case $1 in
        *'"unschedulable":true'*) echo true >node/cordoned ;;
        *'"unschedulable":null'* | *'"unschedulable":false'*) rm -f node/cordoned ;;
    esac
    echo node/w1 patched
}

has_option() {
    case $options in *" $1"*) return 0 ;; esac
    return 1
}

# Ends the drain if a pod has the kind $1, and the option $2 is missing. $3 describes such pods.
refuse() {
    if grep -qx "$1" pods/* && ! has_option "$2"; then
        fail "error: unable to drain node \"w1\" due to error: cannot delete $3: default/$(grep -lx "$1" pods/* | cut -d / -f 2), continuing command..."
    fi
}

drain() {
    echo true >node/cordoned
    refuse no-controller --force 'Pods that declare no controller (use --force to override)'
    refuse orphan --force 'daemonsets.apps "gone" not found'
    refuse daemon-set --ignore-daemonsets 'DaemonSet-managed Pods (use --ignore-daemonsets to ignore)'
    refuse empty-dir --delete-emptydir-data 'Pods with local storage (use --delete-emptydir-data to override)'
    pending=
    for pod in pods/*; do
        case $(cat "$pod") in
            daemon-set) ;;
            budget) if has_option --disable-eviction; then rm "$pod"; else pending=${pod#pods/}; fi ;;
            two-budgets) pending=${pod#pods/} ;;
            *) rm "$pod" ;;
        esac
    done
    [ ! -e uncordons ] || rm node/cordoned
    if [ -n "$pending" ]; then
        evicting="error when evicting pods/\"$pending\" -n \"default\""
        [ "$(cat "pods/$pending")" != two-budgets ] ||
            fail "$evicting: This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
        echo "$evicting (will retry after 5s): Cannot evict pod as it would violate the pod's disruption budget." >&2
        # The real program would wait for the timeout now.
        echo "${options##*--timeout=}" >waited
        fail "$evicting: global timeout reached"
    fi
    echo node/w1 drained
}

case $* in
    'get node '*) find_node "$3"; show_node "$5" ;;
    'get resourceslices --field-selector spec.nodeName=w1 '*) cat slices 2>/dev/null || fail 'Error from server (Forbidden)' ;;
    'patch node '*) find_node "$3"; patch_node "$5" ;;
    '-n kube-system get pods -l component=etcd '*) printf 'etcd-w1=True, etcd-b=True, etcd-c=%s, ' "$(cat etcd)" ;;
    'get nodes -l node-role.kubernetes.io/etcd=true '*) cat servers || fail 'Error from server (Forbidden): nodes is forbidden' ;;
    'drain '*) find_node "$2"; options=$*; drain ;;
    *) fail "error: unknown command \"$1\" for \"kubectl\"" ;;
esac
