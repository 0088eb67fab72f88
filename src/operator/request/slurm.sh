#!/bin/sh
# Drains this machine in Slurm, checks it, or resumes it: `rollout start --drain slurm` signs this text with a last line
# that calls `drain SECONDS`, `ready`, `resume` or `forget`. A node that anyone else has taken out of service keeps its
# state and its reason.
#
# When Slurm refuses a node's registration, it replaces the reason. So the node's comment also says that a rollout has
# drained it. That mark has the start time of the slurmd that ran then.
#
node=$BOOTFABRIC_NODE
ours='bootfabric rollout'
# Exists if the machine has not rebooted since its last drain or resume.
same_boot=/run/bootfabric-slurm-$node
# Has `turn` in it from the moment that a rollout has returned the node to service, until the next drain.
returned=/run/bootfabric-slurm-returned-$node
turn="$BOOTFABRIC_ROLLOUT $BOOTFABRIC_FROM $BOOTFABRIC_TO"
began=$(date +%s)
export SLURM_TIME_FORMAT=%s

# Sets `state`, `reason`, `started`, `mark`, and `comment` without the mark. Unlike sinfo, scontrol also shows nodes
# without a partition.
look() {
    shown=$(scontrol --all show node "$node" 2>&1)
    case $shown in *'not found'*) find_node ;; esac
    state=$(printf '%s\n' "$shown" | sed -n 's/^ *State=\([^ ]*\).*/\1/p' | head -n 1)
    # The first line of a reason ends with [user@time], and further lines are indented.
    reason=$(printf '%s\n' "$shown" | sed -n '/^   Reason=/,/^   [^ ]/{s/^          //p;s/ \[[^][]*@[^][]*\]$//;s/^   Reason=//p;}')
    started=$(printf '%s\n' "$shown" | sed -n 's/^ *BootTime=.* SlurmdStartTime=\([0-9]*\).*/\1/p' | head -n 1)
    comment=$(printf '%s\n' "$shown" | sed -n '/^   Comment=/,/^   [A-Za-z]*=/{/^   Comment=/{s///p;d;};/^   [A-Za-z]*=/!p;}')
    mark=$(printf '%s\n' "$comment" | sed -n '1s/^\(bootfabric-drained:[0-9]*\).*/\1/p')
    comment=$(printf '%s\n' "$comment" | sed '1s/^bootfabric-drained:[0-9]* \{0,1\}//')
    [ -z "$state" ] || return 0
    printf '%s\n' "$shown"
    return 1
}

# Finds a node that has this machine as its NodeHostname, or that Slurm hides.
find_node() {
    alias=$(scontrol show aliases "$BOOTFABRIC_NODE" 2>/dev/null)
    case $alias in '' | *' '*) ;; *) node=$alias ;; esac
    shown=$(scontrol --all show node "$node" 2>&1) && return 0
    shown=$(scontrol --future show node "$node" 2>&1) && return 0
    case $shown in *'not found'* | *option*) ;; *) return 0 ;; esac
    # If slurm.conf has it, it is a FUTURE node, or a CLOUD node that is powered down. Neither takes jobs.
    if [ "$node" = "$alias" ]; then shown=State=FUTURE; else shown=State=NONE; fi
}

# Sets the node's reason, and more fields. scontrol removes the outer quotation marks.
update() {
    text=$1
    shift
    scontrol update nodename="$node" reason="\"$text\"" "$@"
}

take() {
    set_mark && update "$ours" state=drain
}

# Unlike a reason, a comment would keep quotation marks.
set_mark() {
    separator=' '
    [ -n "$comment" ] || separator=
    scontrol update nodename="$node" comment="bootfabric-drained:$started$separator$comment"
}

unmark() {
    [ -z "$mark" ] || scontrol update nodename="$node" comment="$comment"
}

# Whether the rollout has taken the node out of service, and no person since. Slurm gives the other reasons
# when it refuses a registration.
is_ours() {
    case $reason in "$ours"*) return 0 ;; esac
    [ -n "$mark" ] || return 1
    case $state in *INVALID_REG*) return 0 ;; esac
    case $reason in
        'Low socket*core*thread count'* | 'Low CPUs'* | 'Low RealMemory'* | 'Low TmpDisk'*) return 0 ;;
        gres/* | 'Bad core count'* | *'Spec differ'* | 'Could not unpack gres'* | RestrictedCores*) return 0 ;;
        'Reported active features'* | 'Failed to set topology'* | 'Failed to parse dynamic_conf'*) return 0 ;;
    esac
    return 1
}

is_out_of_service() {
    case $state in DOWN* | *DRAIN* | *FAIL* | FUTURE*) return 0 ;; esac
    return 1
}

has_jobs() {
    case $state in ALLOC* | MIXED* | *COMPLETING*) return 0 ;; FUTURE*) return 1 ;; esac
    # A node with suspended jobs is idle.
    command -v squeue >/dev/null || return 1
    jobs=$(squeue --all --noheader --nodelist="$node" --states=suspended,stopped --format=%i 2>/dev/null) || return 0
    [ -n "$jobs" ]
}

# A reboot can end the state DOWN, depending on ReturnToService. The flag DRAIN keeps the node out of service.
keep_down() {
    case $state in *DRAIN* | *FAIL*) return 0 ;; DOWN*) ;; *) return 0 ;; esac
    # Slurm itself has set it DOWN, so the rollout may resume it.
    case $reason in '' | 'Not responding') take; return ;; esac
    config=$(scontrol show config) || return 1
    printf '%s\n' "$config" | grep -q '^ReturnToService *= *2' || return 0
    update "$reason" state=drain
}

drain() {
    end=$(($(date +%s) + $1))
    touch "$same_boot"
    rm -f "$returned"
    look || case $shown in *'Unable to contact'* | *'timed out'*) exit 75 ;; *) exit 1 ;; esac
    if [ "$state" = NONE ]; then
        echo "Slurm has no node $node: leave this machine out of the group, or skip it"
        exit 1
    elif is_out_of_service; then
        keep_down || exit 1
    else
        take || exit 1
    fi
    while :; do
        if look; then
            # An administrator has resumed it.
            is_out_of_service || { echo 'somebody has resumed the node in Slurm'; exit 75; }
            if ! has_jobs; then
                # slurmd may have restarted meanwhile. A node that somebody else keeps out of service need not return to it.
                if is_ours; then set_mark; else unmark; fi
                exit
            fi
        fi
        [ "$(date +%s)" -lt "$end" ] || break
        sleep 2
    done
    why='jobs still run on the node'
    [ -n "$state" ] || why=$shown
    (release)
    printf '%s\n' "$why"
    exit 75
}

refuse() {
    printf '%s\n' "$1"
    exit 1
}

stays_in_service() {
    ! is_out_of_service || refuse "Slurm has taken the node out of service again: $reason"
}

# Checks that Slurm would give the node work, but for the rollout's own drain.
ready() {
    look || { [ -e "$same_boot" ]; return; }
    if [ -z "$mark" ]; then
        [ "$(cat "$returned" 2>/dev/null)" != "$turn" ] || stays_in_service
        return
    fi
    # Until slurmd registers, Slurm shows what it knew before the reboot.
    if [ -z "$started" ] || [ "$mark" = "bootfabric-drained:$started" ]; then
        [ -e "$same_boot" ] || refuse 'slurmd has not registered since the reboot'
    fi
    case $state in
        *INVALID_REG*) refuse "Slurm refuses the node: $reason" ;;
        *NOT_RESPONDING*) refuse 'slurmd does not answer slurmctld' ;;
    esac
    # Such as a health check of Slurm, or a person.
    is_ours || ! is_out_of_service || refuse "Slurm keeps the node out of service: $reason"
}

end_turn() {
    look && unmark && touch "$same_boot"
}

# Slurm sets a node DOWN that has rebooted, possibly just now. It also reports an error for a node that has not
# registered, and resumes it anyway. So only the node's state tells whether a command has worked.
release() {
    for how in undrain resume none; do
        look || return 1
        is_ours || { end_turn; return; }
        # After a rollback this lasts until slurmd has registered again.
        case $state in *INVALID_REG*) refuse "Slurm refuses the node: $reason" ;; DOWN* | *DRAIN*) ;; *) end_turn; return ;; esac
        # `resume` also ends the state DOWN, but it cancels a requested reboot.
        [ $how = none ] || scontrol update nodename="$node" state=$how
    done
    return 1
}

# Runs Slurm's health check for as long as Slurm allows, and the rollout. Sets `unchecked` if it does not run to its end.
run_check() {
    seconds=$(printf '%s\n' "$config" | sed -n 's/^HealthCheckTimeout *= *\([1-9][0-9]*\).*/\1/p')
    left=$((began + BOOTFABRIC_TIMEOUT - 10 - $(date +%s)))
    seconds=$((${seconds:-60} < left ? ${seconds:-60} : left))
    unchecked="Slurm's health check has not ended within $seconds s"
    end=$(($(date +%s) + seconds))
    while left=$((end - $(date +%s))) && [ "$left" -gt 0 ]; do
        # With NHC_DETACHED, NHC stays in the foreground whatever its DETACHED_MODE says.
        (unset SLURM_TIME_FORMAT; SLURMD_NODENAME=$node NHC_DETACHED=$$ timeout -k 2 "$left" "$program") </dev/null >/dev/null 2>&1
        status=$?
        # NHC ends with 145 while another one runs.
        [ "$status" = 145 ] || break
        sleep 1
    done
    [ "$(date +%s)" -lt "$end" ] || return 0
    unchecked=
    [ "$status" -lt 124 ] || unchecked="Slurm's health check $program has not run to its end (status $status)"
}

# Lets Slurm's health check judge a node that has just returned to service. NHC replaces no reason of somebody else, so it
# could not do that earlier. As for Slurm, its own exit status means nothing.
confirm() {
    printf '%s\n' "$turn" >"$returned"
    config=$(scontrol show config) || return 1
    program=$(printf '%s\n' "$config" | sed -n 's|^HealthCheckProgram *= */|/|p')
    unchecked=
    [ -z "$program" ] || run_check
    look || return 1
    # Jobs may have started meanwhile, so the machine must not reboot.
    (stays_in_service) || exit 76
    [ -z "$unchecked" ] || { printf '%s\n' "$unchecked"; exit 76; }
}

resume() {
    look || return 1
    if is_ours; then release && confirm; else end_turn; fi
}

# Follows the operator's own resume command.
forget() {
    end_turn || return 1
    [ -z "$mark" ] || is_out_of_service || confirm
}
