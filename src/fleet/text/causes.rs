//! The likely causes and remedies that `explain` prints for each `Finding`, the assessment of a machine.
//!
//! `docs/09-troubleshooting/` has the long form.

use super::faults;
use crate::advice::Cause;
use crate::assess::{Finding, MissingStep, Pace};
use crate::facts::{
    BootStage, Condition, DhcpFacts, Failure, FailureKind, FaultKind, LastStep, MachineStatus, Obstacle,
    ProblemKind,
};

/// A cause and its remedy.
type Text = (&'static str, &'static str);

/// Most seconds from a change until a machine that it has cut off is known to be gone.
const SOON_AFTER: u64 = 120;
/// Seconds in which a machine that a change has cut off undoes that, and answers again.
const UNDO_TIME: u64 = 180;

const NO_RESPONDER: Text = (
    "No node boots machines.",
    "Run `bootfabric up` with an image on its switch; `bootfabric status` there says what is missing.",
);
const STOPPED: Text = (
    "An operator has stopped DHCP on all nodes.",
    "Run `bootfabric dhcp resume` if they are to boot machines again.",
);
const LISTED_ONLY: Text = (
    "The configuration does not list it, and has `strangers = \"no\"`. Nodes ignore the requests of such a host.",
    "Add a [node] section with its MAC address.",
);
const DEFERS_TO_FABRIC: Text = (
    "The configuration does not list it, and another fabric was on this switch first. Nodes leave such a host to that fabric.",
    "Add a [node] section with its MAC address, use another switch, or set `strangers = \"yes\"`.",
);
const NO_MAC: Text = (
    "The configuration gives it no `mac`. Unless it has a `uuid` or a `client-id`, no node can recognise it.",
    "Add its MAC address; `bootfabric config name` finds that.",
);
const POOL_FULL: Text =
    ("Every address of the pool is in use.", "Widen the pool, or give the machine a fixed address.");
const NO_DISCOVER: [Text; 3] = [
    (
        "It is off, or does not boot from the network.",
        "Power it on, and put this NIC first in the firmware's boot order, with PXE over IPv4 enabled.",
    ),
    ("The cable or the VLAN is wrong.", "Connect it to the network of a node, or set up a DHCP relay."),
    ("Spanning tree blocks the port until the firmware gives up.", "Make the port an edge port (PortFast)."),
];
const OFF_WITHOUT_IPV4: Text = (
    NO_DISCOVER[0].0,
    "Power it on, and put this NIC first in the firmware's boot order, with PXE or HTTP boot over IPv6 enabled.",
);
const OVER_IPV6: [Text; 4] = [
    (
        "An IPv6 router on its link advertises without the flag M (managed), so iPXE asks for no address.",
        "Set that flag for this link on the router (docs/04-networking/06-ipv6.md).",
    ),
    (
        "It takes the offer of another DHCPv6 server.",
        "Make that server ignore clients that boot from the network (docs/04-networking/06-ipv6.md).",
    ),
    (
        "RA guard or DHCPv6 guard on the switch drops the answers of nodes.",
        "Let both trust the ports of two nodes in each rack.",
    ),
    (
        "Its firmware tries IPv4 first, or only IPv4.",
        "To boot over IPv6, put that first in the boot order. An unanswered attempt over IPv4 takes about a minute.",
    ),
];
const ONLY_LEASE: [Text; 2] = [
    (
        "It is no machine, but a switch, a PDU or a BMC.",
        "List it in a [device] section, or as a machine's `bmc.mac`.",
    ),
    (
        "It has started a system from its disk.",
        "Put this NIC first in the firmware's boot order, with PXE over IPv4 enabled.",
    ),
];
const NO_OFFER: [Text; 2] = [
    (
        "It is behind a relay for which the configuration has no subnet.",
        "Add a [subnet] section for its network, or name the relay in `relays` (docs/04-networking/04-racks.md).",
    ),
    ("It speaks only BOOTP, which nodes do not serve.", "Switch its firmware to DHCP."),
];
const DOWN: [Text; 3] = [
    ("It is off, hangs, or is still rebooting.", "Look at its console, and reset it if it hangs."),
    ("Its link is down.", "Check the cable and the switch port."),
    ("Its node has stopped.", "Run `systemctl status bootfabric` on the machine."),
];
const FOREIGN: [Text; 2] = [
    (
        "The image, or the system on the disk, is for another kind of firmware.",
        "Compare the machine's boot mode with `bootfabric image show`, or with the installation.",
    ),
    (
        "The program has failed, or its script could not load a file.",
        "Read its console, or try the image with `bootfabric lab try --expect`.",
    ),
];
const ADDRESS_TAKEN: Text =
    ("Another host uses its address.", "Find that host, or take the address out of the pool.");
const NO_REQUEST: [Text; 3] = [
    (
        "The switch drops the offer.",
        "Let DHCP snooping trust the port of a running node, or the uplink to one.",
    ),
    (
        "It took the offer of another DHCP server.",
        "Remove that server, or leave the addresses to it: set `dhcp = \"site\"` for the subnet.",
    ),
    (
        "The offer names no loader for its firmware.",
        "Check the loaders of the image and of the configuration. A file of `up --files` needs its node.",
    ),
];
const PROXY: [Text; 4] = [
    (
        "The other DHCP server gives it no address.",
        "Start that server and reset the machine, or look for the MAC address in the server's log. If you have \
         removed the server, set `dhcp = \"fabric\"` for the subnet (docs/04-networking/03-existing-dhcp.md).",
    ),
    ("Its firmware ignores the proxy's offer.", "Start the node with `up --dhcp proxy-4011`."),
    NO_LOADER[0],
    (
        "It failed later: nodes cannot follow a machine whose address they do not know.",
        "Look at its console.",
    ),
];
const OTHER_FILE_REMEDY: &str = "Make that server name no boot file for this machine: `dhcp-boot` and `pxe-service` \
    in dnsmasq, `boot-file-name` in Kea, `filename` in dhcpd (docs/04-networking/03-existing-dhcp.md). Then reboot the machine.";
const U_BOOT: Text = (
    "Its firmware is U-Boot, which is not supported: iPXE starts there, and then waits for ever.",
    "Install UEFI firmware such as EDK2, if the board has one (docs/02-images/07-arm64.md).",
);
const NO_LOADER: [Text; 2] = [
    ("A firewall blocks TFTP or HTTP.", "Open the ports 69/udp and 80/tcp on the nodes."),
    ("It has no route to the node.", "Check the netmask and the router of its subnet."),
];
const MISSING_LOADER: Text = (
    "The image has no loader of the name that the machine requested.",
    "Add it with `image build --loader`, or correct the name in the configuration.",
);
const SECURE_BOOT: Text = (
    "Secure Boot refused the file: it is not signed, signed with other keys, or revoked.",
    "The console then says \"Access Denied\". Switch Secure Boot off, or with the factory's keys build the image with `--shim`. With your own keys, check `bootfabric secure-boot status` (docs/07-security/05-secure-boot.md).",
);
const SECURE_BOOT_BESIDE_SERVER: Text = (
    SECURE_BOOT.0,
    "The console then says \"Access Denied\". Switch Secure Boot off. The factory's keys need an image with `--shim`, and the other DHCP server must then name the boot file (docs/07-security/06-factory-keys.md). With your own keys, check `bootfabric secure-boot status`.",
);
const LOADER_HANGS: Text = (
    "The loader hangs, or cannot drive the NIC.",
    "Look at its console. Update the firmware, or serve another iPXE build with `up --files`.",
);
const HTTP_BLOCKED: Text =
    ("A firewall blocks HTTP.", "Open the port 80/tcp on all nodes, also in the image.");
const BUSY: Text = ("All nodes are busy with other machines.", "Wait: it is served in its turn.");
const NO_KERNEL: Text = (
    "No node has the kernel of its image.",
    "Start a node that has the image; `bootfabric status` lists the images.",
);
const BAD_LINK: Text = (
    "The link loses packets, or drops large ones.",
    "Check the cable, and the error counters and the MTU of the switch port.",
);
const NO_MEMORY_TO_LOAD: Text = (
    "The first stage does not fit into the memory that the loader can use.",
    "Give the machine more memory, or build the image with fewer modules.",
);
const NO_FIRST_STAGE: [Text; 4] = [
    (
        "The first stage has no driver or no firmware for the NIC.",
        "Its console names the NIC. Build the image with `--modules pc`, or add the module (docs/02-images/04-drivers.md).",
    ),
    ("The link does not come up again under Linux.", "Check the cable, and make the port an edge port."),
    (
        "The kernel panics or hangs, often for lack of memory.",
        "Look at its console; the kernel arguments must name the right one with `console=`.",
    ),
    (
        "A phase fails before the network is up: wrong kernel arguments, or the disk.",
        "Its console shows the phase and the remedy.",
    ),
];
const SWARM_BLOCKED: Text =
    ("It cannot reach the swarm of other nodes.", "Open the port 7744/tcp on all nodes.");
const CRASHED: Text = (
    "It ran out of memory, was reset, or lost its link.",
    "Look at its console. `bootfabric.root-cache` needs the least memory (docs/05-storage/02-roots.md).",
);
const SLOW_ROOT: Text = (
    "The root is large, or the link is slow.",
    "Wait: it reports a failure if no data arrives for a minute.",
);
const LOOPING: Text = (
    "Its kernel panics or its firmware gives up, and it starts again.",
    "Watch its console during one attempt.",
);
const REBOOTING: [Text; 3] = [
    (
        "Its kernel panics, or a watchdog resets it.",
        "Read the log of the crash, if the firmware has kept one. Otherwise watch its console.",
    ),
    ("Its power supply, its memory or its cooling fails.", "Read the event log of its BMC."),
    (
        "A program or a person reboots it.",
        "Look for that in its journal. This report ends when the machine has run for an hour.",
    ),
];
const ADMISSION: Text = (
    "No operator has admitted it, and no member has vouched for it.",
    "Compare the id with the one on its console, and admit it. The boot then continues.",
);
const REVOKED: Text =
    ("An operator has revoked its membership.", "Admit it again only if the machine can be trusted.");
const CONFIGURATION: Text = (
    "An entry of the configuration is wrong for this machine, or something that it needs is missing.",
    "Correct the entry and run `bootfabric config set`. The machine has applied all other entries.",
);
const DRIFT: [Text; 2] = [
    (
        "A person has made the change.",
        "To keep it, put it into the configuration. To undo it, run `bootfabric config set` with the same files.",
    ),
    (
        "Another program is meant to make such changes.",
        "Name the entry in `may-differ` (docs/03-configuration/11-drift.md).",
    ),
];
const NO_SPACE: Text = (
    "Its root filesystem or /run is full.",
    "Free space there. Then run `bootfabric config set` with the same files.",
);
const STORE_FULL: Text = (
    "The filesystem of its store is full, so it keeps the configuration that it has.",
    "Free space in /run/bootfabric/store. The machine takes the change within a minute.",
);
const NOT_TAKEN: Text = (
    "Its node cannot fetch or read the new configuration, so it keeps the one that it has.",
    "If its program is older than yours, run `bootfabric upgrade`. Otherwise read its log.",
);
const UNDONE: Text = (
    "It lost the other nodes after a change of the configuration, and returned to the entries before.",
    "Correct these entries and run `bootfabric config set`, or run `bootfabric config undo --to` with the configuration before. If they are right, run `config set` with the same files.",
);
const ROOT_MISSING: [Text; 2] = [
    (
        "No node with the whole image runs.",
        "Run `bootfabric up` on the computer that built the image. The reads then continue.",
    ),
    ("It cannot reach those nodes.", "Check its link, and that no firewall blocks their HTTP port."),
];
const FEW_HOLDERS: Text = (
    "It has `bootfabric.root-cache`, and its programs stop when no node with the whole image runs.",
    "Boot two machines of this image without that argument, or keep `bootfabric up` running on two computers.",
);
const FIREWALL: Text = (
    "A firewall on the machine blocks the node's ports.",
    "Set `agent.open-ports = true` in [all] of the configuration, and run `bootfabric config set`.",
);
const OWN_FIREWALL: Text = (
    "A firewall on this computer blocks the node's ports.",
    "Open them (docs/04-networking/07-firewalls.md lists them).",
);
const BRIDGE_FILTER: Text = (
    "It is a virtual machine, and its hypervisor filters bridged traffic, as it does once Docker runs there.",
    "On the hypervisor, run `iptables -I FORWARD -i BRIDGE -o BRIDGE -j ACCEPT`.",
);
const ISOLATION: Text = (
    "The switch isolates the ports of machines from each other (protected ports, private VLAN).",
    "Turn that off for the boot network (docs/04-networking/07-firewalls.md).",
);
const MTU: Text = (
    "The port of one of the two machines drops frames of their MTU.",
    "Allow jumbo frames on the switch, or lower `mtu` in the configuration.",
);
const ROLLOUT: Text = (
    "The new version does not work on this machine, or a command of the rollout fails.",
    "Read its log or its console. Then repair it, continue without it, or go back.",
);

const DAMAGED_IMAGE: Text = (
    "The kernel and the modules of the first stage do not fit together.",
    "Build the image again, with one kernel version.",
);
const NO_HOLDER: Text = (
    "No node that is online has this image.",
    "Start a node that has it, such as the operator's `bootfabric up`.",
);
const NO_MEMORY: Text = (
    "The machine has too little memory for this root.",
    "Add memory, build a smaller image, boot with `bootfabric.root=overlay`, or install on a disk.",
);
const NO_MEMORY_FOR_ROOT: Text = (
    NO_MEMORY.0,
    "Add memory, build a smaller image, or install on a disk. Or put `bootfabric.root-cache=SIZE` into its `kernel-args`: an overlay root then keeps only that much in memory, so choose less than the root's size by what is missing (docs/05-storage/02-roots.md).",
);
const DISK: Text = (
    "The disk is missing, too small, in use or faulty, or holds other data.",
    "Check `bootfabric.disk` on its kernel command line (docs/05-storage/05-disks.md).",
);

/// Returns the likely causes of a failure in a phase of the first stage.
pub(crate) fn of_phase(phase: &str) -> &'static [Text] {
    match phase {
        "mounts" => {
            &[("The kernel lacks devtmpfs, proc, sysfs or tmpfs.", "Build the image with another kernel.")]
        }
        "kernel-line" | "address" => &[(
            "A `bootfabric.*` kernel argument is wrong.",
            "Correct the kernel arguments of the image (`bootfabric image set`) or of the configuration.",
        )],
        "modules" | "drivers" => &[DAMAGED_IMAGE],
        "firmware" => {
            &[("A setting of the firmware is wrong.", "Check them (docs/07-security/05-secure-boot.md).")]
        }
        "disk" | "partition" | "install" => &[DISK],
        "link" => NO_FIRST_STAGE.split_at(2).0,
        "identity" | "agent" => {
            &[("The first stage lacks the fabric's trust root, or a release.", "Build the image again.")]
        }
        "release" => &[
            NO_HOLDER,
            SWARM_BLOCKED,
            (
                "A key that is revoked has signed the release.",
                "Release a version that a valid key has signed.",
            ),
        ],
        "boot-blobs" | "root" | "whole-root" => &[NO_HOLDER, SWARM_BLOCKED, BAD_LINK],
        "memory" => &[NO_MEMORY_FOR_ROOT],
        "empty-root" | "unpack" => &[NO_MEMORY],
        "mount" => &[(
            "The root has no init, or the kernel lacks loop, squashfs or overlay.",
            "Build the image again with them; `bootfabric lab try` checks it.",
        )],
        "hash" => {
            &[("The root was damaged after it arrived.", "Test the memory and the disk of the machine.")]
        }
        "adapt" => {
            &[("The root cannot start a machine.", "Check it with `bootfabric lab try`, and build it again.")]
        }
        "configure" => &[CONFIGURATION],
        "label" => &[(
            "The root's SELinux labels cannot be set.",
            "Build the image again, or boot with `enforcing=0` (docs/02-images/06-enterprise-linux.md).",
        )],
        "hand-over" => &[(
            "Its node could not move into the root.",
            "Boot with `bootfabric.shell=yes`, and read /run/bootfabric/agent.log there.",
        )],
        _ => &[],
    }
}

/// Returns the likely causes of a finding, the most likely first.
/// `is_found` says that a firewall was found on the node that has answered the machine: guesses at one are then left out.
pub(crate) fn of(
    finding: &Finding<'_>,
    machine: &MachineStatus,
    dhcp: DhcpFacts,
    is_found: bool,
) -> Vec<Cause> {
    if let Some(cause) = observed(finding, machine) {
        return vec![cause];
    }
    let mut texts = match *finding {
        Finding::Operator
        | Finding::Marked(_)
        | Finding::Foreign
        | Finding::OtherAddress(_)
        | Finding::OtherArch
        | Finding::Running { .. }
        | Finding::Upgrading(..) => Vec::new(),
        Finding::Unseen if dhcp.ipv6_only => {
            let [_, others @ ..] = NO_DISCOVER;
            [unanswered(machine, dhcp), vec![OFF_WITHOUT_IPV4], others.to_vec()].concat()
        }
        Finding::Unseen => [unanswered(machine, dhcp).as_slice(), &NO_DISCOVER].concat(),
        Finding::Down => [unanswered(machine, dhcp).as_slice(), &DOWN].concat(),
        Finding::Misconfigured(problem) => vec![match problem.kind {
            ProblemKind::UndoneEntries | ProblemKind::UndoneNetwork => UNDONE,
            ProblemKind::NoSpace => NO_SPACE,
            ProblemKind::NotTaken { lacks_space: true } => STORE_FULL,
            ProblemKind::NotTaken { lacks_space: false } => NOT_TAKEN,
            ProblemKind::Other | ProblemKind::Retrying(_) => CONFIGURATION,
        }],
        Finding::Differs(_) => DRIFT.to_vec(),
        Finding::RootMissing => ROOT_MISSING.to_vec(),
        Finding::FewHolders => vec![FEW_HOLDERS],
        Finding::Unreachable { obstacle, is_operator, .. } => match obstacle {
            Obstacle::Firewall { .. } => {
                vec![
                    if is_operator { OWN_FIREWALL } else { FIREWALL },
                    faults::cause(FaultKind::Blocked),
                    BRIDGE_FILTER,
                ]
            }
            Obstacle::Isolation => vec![ISOLATION],
            Obstacle::Mtu(_) => vec![MTU],
            Obstacle::PortTaken(_) => vec![faults::cause(FaultKind::PortTaken)],
        },
        // The node has found the exact cause.
        Finding::Sick { symptom, .. } if symptom.remedy.is_some() => Vec::new(),
        Finding::Sick { symptom, .. } => vec![faults::cause(symptom.kind)],
        Finding::Waiting { .. } if machine.has_run_since_revoked() => vec![faults::cause(FaultKind::Revoked)],
        Finding::Waiting { is_revoked: true, .. } => vec![REVOKED],
        Finding::Waiting { .. } => vec![machine.refusal().map_or(ADMISSION, super::refusals::cause)],
        Finding::StuckInRollout(..) => vec![ROLLOUT],
        Finding::Rebooting => REBOOTING.to_vec(),
        Finding::Failed(failure) => of_failure(failure),
        Finding::Booting(MissingStep::Script, _) if dhcp.ipv6_only => {
            [ignored(machine, dhcp), OVER_IPV6.to_vec(), of_gap(MissingStep::Script, machine)].concat()
        }
        Finding::Booting(gap, _) => [ignored(machine, dhcp), of_gap(gap, machine)].concat(),
    };
    if dhcp.has_ipv6 && may_lack_address(finding) && !texts.contains(&OVER_IPV6[0]) {
        texts.extend(OVER_IPV6);
    }
    // The finding names one fault at most. A revoked or blocked node has its causes already.
    for fault in
        machine.faults().filter(|fault| !matches!(fault.kind, FaultKind::Revoked | FaultKind::Blocked))
    {
        let text = faults::cause(fault.kind);
        if fault.remedy.is_none() && !texts.contains(&text) {
            texts.push(text);
        }
    }
    if matches!(finding, Finding::Booting(_, Pace::Looping)) {
        // The machine repeats its steps, so the last one does not show where it fails.
        let is_uefi = machine.has_class("uefi-") && !texts.contains(&SECURE_BOOT);
        let restarts = [LOOPING].into_iter().chain(is_uefi.then_some(SECURE_BOOT));
        // The boot script also repeats its steps until a node sends the kernel. A restart is then the less likely cause.
        let may_queue =
            matches!(finding, Finding::Booting(MissingStep::Kernel | MissingStep::FirstStageFile, _));
        texts = if may_queue {
            texts.into_iter().chain(restarts).collect()
        } else {
            restarts.chain(texts).collect()
        };
    }
    texts.retain(|text| !is_found || ![HTTP_BLOCKED, NO_LOADER[0]].contains(text));
    if dhcp.proxy
        && let Some(text) = texts.iter_mut().find(|text| **text == SECURE_BOOT)
    {
        *text = SECURE_BOOT_BESIDE_SERVER;
    }
    let no_release = machine.no_release().map(|why| Cause {
        cause: format!("There is no image for it: {why}."),
        remedy: match machine.arch.filter(|_| machine.has(&Condition::OtherArch)).map(model::arch::debian) {
            Some(arch) => {
                format!("Build the image with `--arch {arch}` and release it (docs/02-images/07-arm64.md).")
            }
            None => "Build or release the image, or name another one in the configuration.".to_owned(),
        },
    });
    let causes =
        texts.into_iter().map(|(cause, remedy)| Cause { cause: cause.into(), remedy: remedy.into() });
    no_release.into_iter().chain(missing_file(finding, machine)).chain(causes).collect()
}

/// Returns a cause that blames a change of the configuration, if the machine was lost soon after it.
/// Each change is the generation of a configuration and its age in seconds, the oldest first.
pub(crate) fn recent_change(
    finding: &Finding<'_>,
    machine: &MachineStatus,
    changes: &[(u64, u64)],
) -> Option<Cause> {
    let lost_for = match finding {
        Finding::Down => machine.offline_for?,
        Finding::Unreachable { is_operator: false, .. } => 0,
        _ => return None,
    };
    let (generation, age) = changes.iter().rfind(|(_, age)| *age >= lost_for)?;
    let delay = age - lost_for;
    let remedy = if lost_for < UNDO_TIME {
        "Wait two minutes: a machine undoes such a change by itself. Then run `bootfabric config undo`, or correct it."
    } else {
        "It has not undone the change by itself. Look at its console, and run `bootfabric config undo` if the change is the cause."
    };
    (delay <= SOON_AFTER).then(|| Cause {
        cause: format!(
            "Configuration {generation} may have cut it off: it was lost within {delay} s of that change."
        ),
        remedy: remedy.to_owned(),
    })
}

/// Returns a cause that blames the configuration, if a machine was lost just after its system started.
///
/// The cause is given only for `UNDO_TIME`, in which the machine may still undo the entries that cut it off.
pub(crate) fn recent_boot(finding: &Finding<'_>, machine: &MachineStatus) -> Option<Cause> {
    let offline_for = machine.offline_for.filter(|seconds| *seconds < UNDO_TIME)?;
    let ran_for = machine.uptime?.checked_sub(offline_for)?.saturating_sub(machine.booting_for);
    let is_suspect = matches!(finding, Finding::Down) && machine.has_risky_entries && ran_for <= SOON_AFTER;
    machine.configured.filter(|_| is_suspect).map(|generation| Cause {
        cause: format!("Configuration {generation} may have cut it off: it was lost just after its system had started."),
        remedy: "Wait two minutes: a machine undoes such entries by itself. `bootfabric config status` then names them."
            .to_owned(),
    })
}

/// Whether the firmware or iPXE may have got no address.
fn may_lack_address(finding: &Finding<'_>) -> bool {
    match finding {
        Finding::Unseen | Finding::Booting(MissingStep::Request | MissingStep::Script, _) => true,
        Finding::Failed(failure) => failure.stage() == Some(BootStage::Dhcp),
        _ => false,
    }
}

/// Returns a cause that a node has observed directly. Such a cause is certain, and replaces the likely ones.
fn observed(finding: &Finding<'_>, machine: &MachineStatus) -> Option<Cause> {
    if !matches!(finding, Finding::Booting(..) | Finding::Failed(_) | Finding::OtherArch) {
        return None;
    }
    // An iPXE that asks for an address has not hung.
    let is_before_ipxe =
        matches!(machine.stage, Some(BootStage::Dhcp | BootStage::Loader)) && !machine.runs_ipxe();
    if machine.is_u_boot && is_before_ipxe {
        return Some(Cause { cause: U_BOOT.0.into(), remedy: U_BOOT.1.into() });
    }
    let file = machine.other_file.as_ref()?;
    let cause = format!("It gets {file}, and starts that instead of the fabric's.");
    Some(Cause { cause, remedy: OTHER_FILE_REMEDY.into() })
}

/// Returns a cause that names the last file that the machine requested in vain during this boot.
fn missing_file(finding: &Finding<'_>, machine: &MachineStatus) -> Option<Cause> {
    let is_booting = matches!(finding, Finding::Foreign | Finding::Failed(_) | Finding::Booting(..));
    machine.missing_file.as_ref().filter(|_| is_booting).map(|file| Cause {
        cause: format!("It requested `{file}`, and the node has no such file."),
        remedy: "If it needs that file, correct the name, or add it to the image or to `up --files`."
            .to_owned(),
    })
}

/// Returns the likely causes for a client that has a lease, and has not booted.
pub(crate) fn of_lease_without_boot(dhcp: DhcpFacts) -> Vec<Cause> {
    let [device, mut disk] = ONLY_LEASE;
    if dhcp.ipv6_only {
        disk.1 = "Put this NIC first in the firmware's boot order, with PXE or HTTP boot over IPv6 enabled.";
    }
    [device, disk].map(|(cause, remedy)| Cause { cause: cause.into(), remedy: remedy.into() }).to_vec()
}

/// Returns the known reasons why nodes would leave a DISCOVER of this machine unanswered.
fn unanswered(machine: &MachineStatus, dhcp: DhcpFacts) -> Vec<Text> {
    let mut texts = Vec::new();
    // A machine's id is its name only if its MAC address is unknown.
    if machine.listed && machine.has_name(&machine.id) {
        texts.push(NO_MAC);
    }
    if dhcp.no_responder && !dhcp.is_stopped {
        texts.push(NO_RESPONDER);
    }
    texts.extend(ignored(machine, dhcp));
    if dhcp.pool_full && !dhcp.proxy {
        texts.push(POOL_FULL);
    }
    texts
}

/// Returns the operator's decisions that keep nodes from answering this machine, even in the middle of a boot.
fn ignored(machine: &MachineStatus, dhcp: DhcpFacts) -> Vec<Text> {
    let is_ignored = dhcp.listed_only && !machine.listed;
    let listed_only = if dhcp.defers_to_fabric { DEFERS_TO_FABRIC } else { LISTED_ONLY };
    dhcp.is_stopped.then_some(STOPPED).into_iter().chain(is_ignored.then_some(listed_only)).collect()
}

fn of_failure(failure: &Failure) -> Vec<Text> {
    let is_missing = failure.kind == FailureKind::Refused;
    match failure.stage() {
        Some(BootStage::Foreign) => FOREIGN.to_vec(),
        Some(BootStage::Dhcp) => NO_OFFER.to_vec(),
        Some(BootStage::Loader) if is_missing => vec![MISSING_LOADER],
        Some(BootStage::Kernel | BootStage::FirstStage) if is_missing => vec![NO_KERNEL],
        Some(BootStage::FirstStage) => vec![NO_MEMORY_TO_LOAD, BAD_LINK],
        Some(BootStage::Loader) => [&[BAD_LINK][..], &NO_LOADER].concat(),
        Some(_) => vec![BAD_LINK],
        None => match of_phase(&failure.step) {
            [] => vec![("This node does not know that phase.", "Its console shows the remedy.")],
            known => known.to_vec(),
        },
    }
}

fn of_gap(gap: MissingStep, machine: &MachineStatus) -> Vec<Text> {
    // The firmware's DHCP class may be unknown, so every machine that is not known to have a BIOS may have UEFI.
    let if_uefi = (!machine.has_class("bios-")).then_some(SECURE_BOOT);
    match gap {
        MissingStep::Address if machine.last == Some(LastStep::PoolFull) => vec![POOL_FULL],
        MissingStep::Address => vec![ADDRESS_TAKEN],
        MissingStep::Request => NO_REQUEST.to_vec(),
        MissingStep::Proxy | MissingStep::OtherFile => PROXY.to_vec(),
        MissingStep::Loader => NO_LOADER.to_vec(),
        MissingStep::Script if machine.stage != Some(BootStage::Loader) => vec![HTTP_BLOCKED],
        MissingStep::Script => if_uefi.into_iter().chain([LOADER_HANGS]).collect(),
        MissingStep::Kernel => vec![BUSY, NO_KERNEL, HTTP_BLOCKED],
        MissingStep::FirstStageFile => {
            [NO_MEMORY_TO_LOAD, BAD_LINK, BUSY].into_iter().chain(if_uefi).collect()
        }
        MissingStep::FirstStage if machine.has_signed_file() => {
            [&[SECURE_BOOT][..], &NO_FIRST_STAGE].concat()
        }
        MissingStep::FirstStage => NO_FIRST_STAGE.into_iter().chain(if_uefi).collect(),
        MissingStep::Node => vec![SWARM_BLOCKED, CRASHED],
        MissingStep::Root if machine.online && machine.has(&Condition::ImageLost) => vec![NO_HOLDER],
        MissingStep::Root if machine.online => vec![SLOW_ROOT],
        MissingStep::Root => vec![CRASHED],
    }
}
