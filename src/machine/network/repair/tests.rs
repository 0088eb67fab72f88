//! Repairs in a real kernel.

use std::process::Command;

use config::network::BootNetwork;
use config::network::resolve::resolve;
use model::families::Families;
use proptest::prelude::*;

use super::*;

/// Prints what the kernel has, without the indexes and the links' states.
const SETTINGS: &str = "{ ip -o link | grep -o '[a-z0-9]*[@:].* mtu [0-9]*\\( qdisc [a-z]* master br0\\)\\?' | \
    sed 's/^[0-9]*: //;s/@[^:]*//;s/NO-CARRIER,//;s/,LOWER_UP//;s/ qdisc [a-z]*//'; ip -o address show scope global | cut -d ' ' -f 2-8; \
    ip -4 route show table all; ip -6 route show table all proto boot; ip -4 rule; ip -6 rule; } | \
    sed 's/ *linkdown//' | tr -s ' ' | sed 's/ $//' | sort";
/// What Kubernetes would add.
const UNMANAGED: &str = "ip link add cni0 up type bridge; ip address add 10.244.0.1/24 dev cni0; \
    ip route add 10.245.0.0/16 dev cni0 proto bird; ip rule add from 10.244.0.1 table 7; ip link add idle type bridge";
/// Each undoes something of rail N.
const UNDOINGS: [&str; 10] = [
    "ip link set railN down",
    "ip link set railN down; ip link set railN up",
    "ip link set railN down; ip link set railN name otherN",
    "ip link set railN mtu 1400",
    "ip -4 address flush dev railN",
    "ip -6 address flush dev railN scope global",
    "ip route flush dev railN table all proto boot",
    "ip route flush dev railN",
    "ip rule delete table 10N",
    "ip link delete railN; ip link add cableN up type veth peer newN address 02:00:00:00:00:0N",
];

fn shell(script: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

/// Gives this thread a new network with a boot NIC, a bridge, and a rail for each of these fields. Configures it.
fn configure(rails: &[String]) -> State {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    let mut text = "br0 = {ports = 'eth9', bridge = true, address = '10.99.0.0/22'}\n".to_owned();
    for number in (0..=rails.len()).chain([9]) {
        shell(&format!(
            "ip link add cable{number} up type veth peer eth{number} address 02:00:00:00:00:0{number}"
        ));
    }
    for (number, fields) in (1..).zip(rails) {
        let fields = fields.replace('N', &number.to_string());
        text += &format!("rail{number} = {{ports = 'eth{number}', rename = true, mtu = 9000, {fields}}}\n");
    }
    let base = BootNetwork {
        families: Families::Ipv4,
        port: "eth0".into(),
        mac: linux::mac::Mac([2, 0, 0, 0, 0, 0]),
        vlan: None,
        address: "10.77.0.9/22".parse().unwrap(),
        gateway: Some([10, 77, 0, 1].into()),
        routes: [].into(),
        mtu: None,
    };
    let wanted = toml::from_str(&text).unwrap();
    let (mut next, mistakes) = resolve(&wanted, &base, |nic| Ok(nic.to_owned()));
    let observed = observe().unwrap();
    observed.identify(&mut next);
    assert_eq!([mistakes, config::network::nics::name_by_entries(&mut next, &wanted, &observed)], [[], []]);
    let mut state = State { links: Default::default(), ..State::new(base) };
    state.change(next).unwrap();
    state
}

fn any_rail() -> impl Strategy<Value = String> {
    let addresses = prop::sample::select(&["'10.8N.0.0/22'", "['10.8N.0.0/22', 'fd0N::/64']"]);
    let ranking = prop::sample::select(&["table = 10N", "metric = N", "table = 10N, metric = 5"]);
    (addresses, ranking).prop_map(|(addresses, ranking)| {
        format!("address = {addresses}, {ranking}, routes = {{'10.64.0.0/12' = '10.8N.0.1', 'fd00::/8' = 'fd0N::1'}}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, max_shrink_iters: 20, ..ProptestConfig::default() })]
    #[test]
    fn the_kernel_gets_back_exactly_what_was_undone(
        rails in prop::collection::vec(any_rail(), 1..4),
        undoings in prop::collection::vec((prop::sample::select(&UNDOINGS), 1..4_usize), 1..6),
        other in prop::sample::select(&["", "ip link delete br0", "ip link set eth9 nomaster", "ip link set eth0 down"]),
    ) {
        if !netlab::ready_or_skip().unwrap() {
            return Ok(());
        }
        let mut state = configure(&rails);
        shell(UNMANAGED);
        let configured = shell(SETTINGS);
        prop_assert!(configured.contains("rail1 inet 10.81.0.9/22") && configured.contains("master br0"), "{configured}");
        let mut attempts = Attempts::default();
        prop_assert_eq!(state.repair(&mut attempts, Duration::ZERO, false).unwrap().steps, []);

        shell(other);
        for (undoing, number) in undoings.iter().filter(|(_, number)| *number <= rails.len()) {
            shell(&format!("ip link show rail{number} && {{ {}; }}", undoing.replace('N', &number.to_string())));
        }
        let repaired = state.repair(&mut attempts, Duration::ZERO, false).unwrap();
        prop_assert_eq!((shell(SETTINGS), repaired.problems), (configured, vec![]), "{:?}", repaired.steps);
        prop_assert_eq!(state.repair(&mut attempts, Duration::ZERO, false).unwrap().steps, []);
    }
}

#[test]
fn a_card_gets_its_name_although_it_has_that_as_an_alternative_one() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let mut state = configure(&["address = '10.8N.0.0/22'".to_owned()]);
    shell("ip link set rail1 down; ip link set rail1 name ens1; ip link property add dev ens1 altname rail1");
    assert_eq!(state.repair(&mut Attempts::default(), Duration::ZERO, false).unwrap().problems, [""; 0]);
    assert!(shell("ip -o -4 address").contains("rail1    inet 10.81.0.9/22"));
}

#[test]
fn a_card_whose_name_is_taken_keeps_its_new_one() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let mut state = configure(&[]);
    shell("ip link set eth0 down; ip link set eth0 name eth5; ip link add eth0 type veth peer x");
    state.repair(&mut Attempts::default(), Duration::ZERO, false).unwrap();
    assert_eq!((state.interface(), state.base.port.as_str()), ("eth5", "eth5"));
    assert!(
        shell("ip route").contains("default via 10.77.0.1 dev eth5")
            && shell("ip link show up dev eth0").trim().is_empty()
    );
}

#[test]
fn the_first_stage_s_boot_card_keeps_its_address_under_a_new_name() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let mut state = State::new(configure(&[]).base);
    let wanted = toml::from_str("mgmt = {ports = 'boot', rename = true}").unwrap();
    // The service plans again.
    for _ in 0..2 {
        let (next, mistakes) = state.plan(&wanted).unwrap();
        state.change(next).unwrap();
        assert_eq!((state.interface(), state.base.port.as_str(), mistakes), ("mgmt", "mgmt", vec![]));
        assert!(shell("ip route").contains("default via 10.77.0.1 dev mgmt"));
    }
}

#[test]
fn each_rail_in_a_shared_subnet_answers_only_for_itself() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    configure(&vec!["address = '10.80.N.9/16', table = 10N".to_owned(); 2]);
    // A neighbour on the cable of rail 1 asks for both addresses.
    let ask = "ip link set cable1 netns $$; ip link set cable1 up; ip address add 10.80.0.1/16 dev cable1";
    let neighbour = format!(
        "exec 3</proc/$$/ns/net; unshare --net sh -c 'nsenter --net=/proc/self/fd/3 {ask}; \
         for n in 2 1; do busybox arping -q -f -w $((9 - 4 * n)) -I cable1 10.80.$n.9 && echo $n; done'"
    );
    assert_eq!(shell(&neighbour), "1\n");
}

#[tokio::test]
async fn only_losses_wake_the_node() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    shell("ip link set lo up");
    let changes = pxe::link_changes::LinkChanges::of_losses().unwrap();
    for (command, wakes) in [
        ("address add fd00::1/128 dev lo", false),
        ("address change fd00::1/128 dev lo valid_lft 900 preferred_lft 900", false),
        ("route add 10.1.0.0/16 dev lo proto bird", false),
        ("route delete 10.1.0.0/16", false),
        ("route add 10.2.0.0/16 dev lo", false),
        ("route replace 10.2.0.0/16 dev lo mtu 1400", true),
        ("route delete 10.2.0.0/16", true),
        ("-6 rule add from fd00::1 table 5", false),
        ("-6 rule delete table 5", true),
        ("address delete fd00::1/128 dev lo", true),
        ("link set lo mtu 9000", true),
    ] {
        assert_eq!(shell(&format!("ip {command} && echo done")), "done\n", "{command}");
        // The kernel has sent the notification when `ip` ends.
        let limit = Duration::from_millis(if wakes { 10_000 } else { 20 });
        assert_eq!(tokio::time::timeout(limit, changes.any()).await.is_ok(), wakes, "{command}");
    }
}
