//! Why members do not vouch for a machine, with the remedies.

use model::identity::voucher::Refusal;

/// Returns the condition that does not hold, and the remedy.
#[must_use]
pub fn cause(refusal: Refusal) -> (&'static str, &'static str) {
    match refusal {
        Refusal::UserPort => (
            "Its request for a voucher comes from a port above 1023.",
            "Remove the NAT between the machine and the nodes, or admit it.",
        ),
        Refusal::NoPxeRequest => (
            "No node has answered a PXE request from its MAC address in the last 15 minutes.",
            "Reboot it from the network. Nodes must get its DHCP requests: behind a router, make one a target of the \
             relay. Otherwise give it a fixed `address` in a subnet with `dhcp = \"site\"`, or admit it.",
        ),
        Refusal::OtherImage => (
            "It has started a third-party image or its local disk since its last PXE request.",
            "Reboot it from the network into an image of this fabric, or admit it.",
        ),
        Refusal::OtherAddress => (
            "Nodes cannot tie its IP address to its PXE request.",
            "Give it the `address` in the configuration that the DHCP server gives it, and give its network a `[subnet]` \
             section. Otherwise admit it.",
        ),
        Refusal::Running => (
            "A running member has its MAC address or its IP address.",
            "Find the other machine with `bootfabric status`, and give one of them another address.",
        ),
        Refusal::Revoked => {
            ("An operator has revoked it.", "Admit it again only if the machine can be trusted.")
        }
        Refusal::OtherUuid => (
            "The configuration has another `uuid` for its MAC address.",
            "Correct or remove the `uuid`, and run `bootfabric config set`. The boot then continues.",
        ),
        Refusal::Unknown => (
            "It is an unknown machine, and the configuration has secrets or `strangers = \"no\"`.",
            "If the machine is yours, list it in the configuration, or admit it by name. The boot then continues.",
        ),
    }
}
