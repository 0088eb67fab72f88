//! Renders the iPXE boot script from plain values.
//!
//! The script names several peers and tries them in turn until one boots the machine. It puts all that the first stage
//! needs on the kernel command line, so that Linux need not wait for DHCP.
//!
//! - Round 0: a busy peer answers 503 at once, and the script goes on to the next peer.
//! - Round 1: the client waits briefly for a download slot (`?wait=`) at one of the peers. Then it requests a new script:
//!   when many machines boot at once, those that booted meanwhile serve as well, and a long wait would leave them idle.
//! - Further rounds follow with long waits and growing pauses, which differ between scripts, and end with a new script
//!   too: there may be a newer release.
//!
//! The kernel keeps the first stage in memory, and under UEFI gets a copy of itself, so that the machine can serve both.
//!
//! A client with mates (peers in its own rack) leaves out the other racks in round 0, and waits longer for a mate in round 1.

mod grub;
pub(crate) mod peers;
pub(super) mod referral;

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use config::racks;
use fabric::id::ObjectId;
use fabric::trust::Arch;
use linux::initrd::RETAIN;
use model::crowd::script::{MAX_SCRIPT_PEERS, RACK_WAIT, WAITING_ROUND, pause_after, wait_at};
use model::families::Families;
use model::kernel_cmdline::{ALWAYS, appendable, network_arguments, sets, unknown};
use model::secure_boot::SHIM;
use pxe::http::{LONGEST_WAIT, NO_PROGRESS};

/// Rounds over all peers. The pauses after them are 0, 1, 2, 4 and 8 s, or up to twice as long.
const ROUNDS: u32 = 5;
/// The round without `--timeout`, which iPXE before 2013 does not know: it continues here after [`WAITING_ROUND`].
/// In this round, a peer that dies in the middle of a file stops the machine until somebody resets it.
const PLAIN_ROUND: u32 = 2;

/// How long the script waits for a byte of the kernel in round 0.
/// Peers answer at once there, so a machine soon leaves a dead peer for the next one.
const FIRST_TIMEOUT: Duration = Duration::from_secs(10);

/// The iPXE setting with the kernel argument for the router of the loader's lease; unset if the lease names none.
const LEASED_GATEWAY: &str = "${via}";

/// The setting with the kernel argument for the address, if the loader's lease has another netmask than expected.
const LEASED_ADDRESS: &str = "${net}";

/// The name of [`machine::carry::kernel_header`], beside the kernel.
pub(super) const KERNEL_HEADER: &str = "kernel-header";
/// The first kernel version that asks a recent iPXE for its initramfs, and then ignores `initrd=`.
///
/// An older kernel would not start if its line named the file `kernel` and iPXE did not offer that file.
const ASKS_LOADER: [u32; 2] = [5, 8];
/// The first kernel that shows a retained initramfs on every architecture.
const SHOWS_INITRD: [u32; 2] = [6, 8];

/// A longer kernel command line gets no optional arguments: with them and iPXE's settings it might exceed the kernel's 2048 bytes.
const LONG_LINE: usize = 1900;

/// The values in a script.
#[derive(Debug, Clone)]
pub(crate) struct Script<'a> {
    /// The release to boot.
    pub release: ObjectId,
    /// The release's architecture.
    pub arch: Arch,
    /// Epoch of the signed heads. The machine boots no others until its own heads have reached it.
    pub epoch: u64,
    /// Name and version, for the operator.
    pub title: String,
    /// Kernel arguments of the release.
    pub cmdline: &'a str,
    /// Version of the release's kernel.
    pub kernel_version: &'a str,
    /// Whether the release has a shim.
    pub has_shim: bool,
    /// Kernel arguments of the configuration for this machine.
    pub more_args: &'a str,
    /// Whether the machine is [known](config::known). The kernel command line of an unknown one neither installs nor erases.
    pub is_known: bool,
    /// The machine's name in the configuration.
    pub name: Option<&'a str>,
    /// The client's IPv4 address, or without IPv4 its number.
    pub client: Ipv4Addr,
    /// The kinds of addresses that it gets.
    pub families: Families,
    /// Length of the subnet prefix, unless the loader's lease has another.
    pub prefix: u8,
    /// The router of its network, if the configuration names one. Otherwise the lease's router is used.
    pub gateway: Option<Ipv4Addr>,
    /// HTTP services to load from, in the family that the client boots over, best first; at most [`MAX_SCRIPT_PEERS`] are used.
    pub peers: Vec<SocketAddr>,
    /// How many of the first peers are in the client's rack.
    pub mates: usize,
    /// The client's rack; empty if it has none.
    pub rack: &'a str,
    /// A random number that chooses the pauses, and the peer at which the client waits first. It must differ between the
    /// scripts of one client: that peer may be dead, while the others refuse requests that do not wait.
    pub draw: usize,
    /// Port of the swarm.
    pub swarm_port: u16,
}

impl Script<'_> {
    /// Renders the script.
    pub(crate) fn render(&self) -> String {
        let peers: Vec<_> = self.peers.iter().take(MAX_SCRIPT_PEERS).collect();
        let mut text = format!("#!ipxe\n# bootfabric: {}\n", printable(&self.title));
        if self.gateway.is_none() {
            // The site's DHCP server may have named one. `clear` fails where there is nothing to clear.
            text.push_str("clear via ||\n");
            text.push_str("isset ${netX/gateway} && set via bootfabric.gateway=${netX/gateway} ||\n");
        }
        self.read_netmask(&mut text);
        for round in 0..ROUNDS {
            self.round(&mut text, round, &peers);
        }
        request_script(&mut text, &peers);
        let _ = writeln!(text, "goto r{}p0", ROUNDS - 1);
        let wait = LONGEST_WAIT.as_secs();
        let line = format!("{} {LEASED_ADDRESS}", self.kernel_cmdline("${netX/mac}", LEASED_GATEWAY));
        let has_room = line.len() <= LONG_LINE;
        let line = self.retaining(line);
        let _ = writeln!(text, ":load\nimgfree");
        let _ = writeln!(
            text,
            // UEFI kernels find their initrd by this name; it must be that of the `initrd` line.
            "kernel ${{opts}} ${{base}}/kernel?part=1&wait=${{wait}} initrd=first-stage {line} || goto ${{next}}"
        );
        // A client that has the kernel is among the next to be served by this peer, so waiting costs little.
        let _ = writeln!(
            text,
            "initrd ${{more}} --name first-stage ${{base}}/first-stage?part=2&wait={wait} || goto ${{next}}"
        );
        if has_room && self.has_kernel(ASKS_LOADER) {
            // A loader that joins the files itself makes it `/kernel-header`.
            let _ = writeln!(
                text,
                "iseq ${{platform}} efi && initrd --timeout={} ${{base}}/{KERNEL_HEADER} /{KERNEL_HEADER} && \
                 imgargs kernel initrd=first-stage initrd={KERNEL_HEADER} initrd=kernel {line} ||",
                FIRST_TIMEOUT.as_millis()
            );
        }
        if self.has_shim {
            // A signed iPXE needs it for a kernel that the firmware refuses. Any other skips it, or lacks the command.
            let _ = writeln!(
                text,
                "iseq ${{platform}} efi && shim --timeout={} ${{base}}/{SHIM} ||",
                NO_PROGRESS.as_millis()
            );
        }
        let _ = writeln!(text, "boot || goto ${{next}}");
        text
    }

    /// Renders the lines that set [`LEASED_ADDRESS`]. iPXE cannot count bits, and older first stages read only a prefix.
    fn read_netmask(&self, text: &mut String) {
        text.push_str("clear bits ||\nclear net ||\n");
        for prefix in (8..=32).filter(|prefix| *prefix != self.prefix) {
            let mask = Ipv4Addr::from_bits(u32::MAX << (32 - prefix));
            let _ = writeln!(text, "iseq ${{netX/netmask}} {mask} && set bits {prefix} ||");
        }
        let _ = writeln!(text, "isset ${{bits}} && set net bootfabric.address={}/${{bits}} ||", self.client);
    }

    /// Adds the argument that keeps the first stage in memory, if the kernel can expose it and `line` has room.
    fn retaining(&self, line: String) -> String {
        let is_shown = self.arch == Arch::X86_64 || self.has_kernel(SHOWS_INITRD);
        if is_shown && line.len() <= LONG_LINE { format!("{RETAIN} {line}") } else { line }
    }

    /// Whether the release's kernel has at least the version `least` (major, minor).
    fn has_kernel(&self, least: [u32; 2]) -> bool {
        let numbers = self.kernel_version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
        numbers.ge(least)
    }

    /// Renders one round over all peers and the pause after it.
    fn round(&self, text: &mut String, round: u32, peers: &[&SocketAddr]) {
        let timeout = |time: Duration| format!("--timeout={}", time.as_millis());
        // iPXE splits a line into words before it expands them: a setting is one word, and an empty one is still a
        // word.
        let (kernel, initrd) = match round {
            0 => (timeout(FIRST_TIMEOUT), timeout(NO_PROGRESS)),
            PLAIN_ROUND => ("--name=kernel".to_owned(), "--name=first-stage".to_owned()),
            _ => (timeout(NO_PROGRESS), timeout(NO_PROGRESS)),
        };
        let _ = writeln!(text, "set opts {kernel}\nset more {initrd}");
        // Rack mates matter only if some peers are mates, and others are not.
        let prefers_mates = self.mates > 0 && self.mates < peers.len();
        let preferred = if prefers_mates { self.mates } else { peers.len() };
        let waits_at = self.draw % preferred.max(1);
        let peers = if round == 0 { &peers[..preferred] } else { peers };
        for (n, peer) in peers.iter().enumerate() {
            let next =
                if n + 1 < peers.len() { format!("r{round}p{}", n + 1) } else { format!("r{round}end") };
            let _ = writeln!(text, ":r{round}p{n}\nset base http://{peer}/boot/{}", self.release);
            let waits_for_rack = prefers_mates && round == WAITING_ROUND && n == waits_at;
            let wait = if waits_for_rack { RACK_WAIT } else { wait_at(round, n == waits_at) };
            let _ = writeln!(text, "set wait {}\nset next {next}\ngoto load", wait.as_secs());
        }
        let _ = writeln!(text, ":r{round}end");
        if let Some(pause) = pause_after(round, self.draw) {
            let _ = writeln!(text, "echo No peer answered, trying again in {pause} s\nsleep {pause}");
        }
        if round == WAITING_ROUND {
            request_script(text, peers);
        }
    }

    /// Renders the kernel command line of the machine with MAC address `mac`, without `initrd=`.
    ///
    /// `leased` is the argument that names the router where the configuration does not: `bootfabric.gateway=10.77.0.1`,
    /// or empty.
    pub(crate) fn kernel_cmdline(&self, mac: &str, leased: &str) -> String {
        let peers = self.peers.iter().take(MAX_SCRIPT_PEERS);
        let hosts: Vec<_> = peers.map(SocketAddr::ip).collect();
        let http_port = self.peers.first().map_or(80, SocketAddr::port);
        let more = if self.more_args.is_empty() { String::new() } else { format!(" {}", self.more_args) };
        let mut chosen = format!("{}{more}", appendable(self.cmdline));
        if !self.is_known && unknown::installs(&chosen) {
            chosen = unknown::harmless(&chosen);
        }
        let mut line = format!(
            "{ALWAYS} {chosen} bootfabric.release={} bootfabric.epoch={} bootfabric.address={}/{} bootfabric.mac={mac} {}",
            self.release,
            self.epoch,
            self.client,
            self.prefix,
            network_arguments(self.families, &hosts)
        );
        if self.families.has_ipv4() && !sets(self.more_args, "bootfabric.gateway") {
            let _ = match self.gateway {
                Some(gateway) => write!(line, " bootfabric.gateway={gateway}"),
                None if leased.is_empty() => Ok(()),
                None => write!(line, " {leased}"),
            };
        }
        if let Some(name) = self.name
            && !sets(self.more_args, "bootfabric.name")
        {
            let _ = write!(line, " bootfabric.name={name}");
        }
        if !self.rack.is_empty() && !sets(&line, racks::ARGUMENT) {
            let _ = write!(line, " {}={}", racks::ARGUMENT, self.rack);
        }
        if http_port != 80 {
            let _ = write!(line, " bootfabric.http-port={http_port}");
        }
        if self.swarm_port != 7744 {
            let _ = write!(line, " bootfabric.swarm-port={}", self.swarm_port);
        }
        line
    }
}

/// Renders the lines that request a new script from each peer in turn.
fn request_script(text: &mut String, peers: &[&SocketAddr]) {
    for peer in peers {
        let _ = writeln!(text, "chain --replace ${{more}} http://{peer}/boot.ipxe ||");
    }
}

pub(super) fn printable(text: &str) -> String {
    text.chars().filter(|c| c.is_ascii_graphic() || *c == ' ').take(120).collect()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use fabric::id::Hash;

    use super::*;

    fn script(peers: usize) -> String {
        make(peers).render()
    }

    pub(super) fn make(peers: usize) -> Script<'static> {
        let peers = (1..=peers).map(|n| SocketAddr::new([10, 77, 0, u8::try_from(n).unwrap()].into(), 80));
        Script {
            release: ObjectId(Hash::of(b"release")),
            epoch: 12,
            title: "debian 12\nboot".into(),
            cmdline: "console=ttyS0",
            arch: Arch::X86_64,
            kernel_version: "6.1.0-9-amd64",
            more_args: "bootfabric.root=zram",
            is_known: true,
            name: Some("n1"),
            client: [10, 77, 0, 30].into(),
            families: Families::Ipv4,
            prefix: 24,
            gateway: None,
            peers: peers.collect(),
            mates: 0,
            has_shim: false,
            rack: "",
            draw: 0,
            swarm_port: 7744,
        }
    }

    #[test]
    fn the_longest_arguments_leave_room_for_the_fabric_s_own() {
        let more_args = "x".repeat(config::configuration::words::MAX_KERNEL_ARGS);
        let name = "n".repeat(63);
        let rack = "r".repeat(32);
        let peer = "[fd77:1111:2222:3333:4444:5555:6666:7777]:65535".parse().unwrap();
        let prefix = "fd77:1111:2222:3333::/64".parse().unwrap();
        for families in [Families::Ipv4, Families::Both(prefix), Families::Ipv6(prefix)] {
            let script = Script {
                cmdline: "",
                more_args: &more_args,
                name: Some(&name),
                rack: &rack,
                families,
                peers: vec![peer; MAX_SCRIPT_PEERS],
                client: [192, 168, 100, 100].into(),
                gateway: Some([192, 168, 100, 254].into()),
                epoch: u32::MAX.into(),
                swarm_port: 65_535,
                ..make(0)
            };
            let own = script.kernel_cmdline("52:54:00:00:00:01", "");
            let line = format!("kernel initrd=first-stage {own} bootfabric.address=192.168.100.100/22");
            assert!(line.len() <= 2047, "{families}: {}", line.len());
        }
    }

    /// What a script did while every load failed.
    struct Run {
        /// The options and URLs of the loads.
        tried: Vec<String>,
        /// Pauses, and after how many loads.
        pauses: Vec<(usize, u32)>,
        /// Requests for a new script, and after how many loads.
        chained: Vec<(usize, String)>,
    }

    /// Runs the script's jumps and settings with every load failing, for `loads` loads.
    fn run(text: &str, loads: usize) -> Run {
        let lines: Vec<_> = text.lines().collect();
        let label = |name: &str| lines.iter().position(|line| *line == format!(":{name}")).expect(name);
        let mut set = std::collections::BTreeMap::new();
        let mut run = Run { tried: Vec::new(), pauses: Vec::new(), chained: Vec::new() };
        let mut at = 0;
        while run.tried.len() < loads {
            let line = lines[at];
            at += 1;
            let expand = |text: &str| {
                set.iter().fold(text.to_owned(), |text, (name, value): (&String, &String)| {
                    text.replace(&format!("${{{name}}}"), value)
                })
            };
            match line.split_once(' ').unwrap_or((line, "")) {
                ("set", rest) => {
                    let (name, value) = rest.split_once(' ').unwrap();
                    set.insert(name.to_owned(), value.to_owned());
                }
                ("clear", name) => {
                    set.remove(name);
                }
                ("goto", target) => at = label(target),
                ("sleep", seconds) => run.pauses.push((run.tried.len(), seconds.parse().unwrap())),
                ("chain", rest) => run.chained.push((run.tried.len(), expand(rest))),
                ("kernel", rest) => {
                    // iPXE splits before it expands, so a word stays one word.
                    assert!(set["opts"].split(' ').count() == 1 && !set["opts"].is_empty(), "{set:?}");
                    let rest = expand(rest);
                    run.tried.push(rest.split(" initrd=").next().unwrap().trim().to_owned());
                    at = label(&set["next"]);
                }
                _ => {}
            }
        }
        run
    }

    #[test]
    fn only_a_kernel_that_starts_with_any_ipxe_is_asked_to_load_itself() {
        for (kernel_version, is_asked) in [
            ("6.1.0-9", true),
            ("5.14.0-70.el9", true),
            ("5.8", true),
            ("5.4.0", false),
            ("4.18.0", false),
            ("", false),
        ] {
            let text = Script { kernel_version, ..make(1) }.render();
            assert_eq!(text.contains("initrd=kernel "), is_asked, "{kernel_version}");
        }
    }

    #[test]
    fn a_client_waits_for_a_rack_mate_before_it_asks_another_rack() {
        let ran = run(&Script { mates: 1, ..make(2) }.render(), 3);
        for (tried, (peer, wait)) in ran.tried.iter().zip([(1, 0), (1, 10), (2, 0)]) {
            assert!(
                tried.contains(&format!("10.77.0.{peer}:")) && tried.ends_with(&format!("wait={wait}")),
                "{tried}"
            );
        }
    }

    #[test]
    fn x4_every_peer_is_tried_in_turn_without_end() {
        let ran = run(&script(3), 40);
        for (n, tried) in ran.tried.iter().enumerate() {
            assert!(tried.contains(&format!("http://10.77.0.{}:80/boot/", n % 3 + 1)), "{n}: {tried}");
        }
        assert_eq!(run(&script(1), 19).tried.len(), 19);
    }

    #[test]
    fn all_peers_are_tried_before_the_client_waits_at_one() {
        let ran = run(&script(3), 12);
        let waits: Vec<_> =
            ran.tried.iter().map(|url| url.split_once("/kernel?part=1&wait=").unwrap().1).collect();
        assert_eq!((&waits[..3], &waits[6..]), (&["0"; 3][..], &["25"; 6][..]));
        let at = |draw| {
            let ran = run(&Script { draw, ..make(3) }.render(), 6);
            assert_eq!(ran.tried.iter().filter(|url| url.ends_with("wait=0")).count(), 5);
            ran.tried.iter().position(|url| url.ends_with("wait=2")).unwrap()
        };
        assert_eq!(
            (0..50).map(at).collect::<std::collections::BTreeSet<_>>(),
            [3, 4, 5].into(),
            "they spread"
        );
        assert_eq!(ran.pauses[0].0, 6, "no pause between the first two rounds");
    }

    #[test]
    fn silent_peers_time_out_and_old_loaders_have_a_round_of_their_own() {
        let ran = run(&script(1), 5);
        let timeouts = ran.tried.iter().map(|tried| tried.starts_with("--timeout=40000 http"));
        assert_eq!(timeouts.collect::<Vec<_>>(), [false, true, false, true, true]);
        assert!(ran.tried[0].starts_with("--timeout=10000 http"), "{:?}", ran.tried);
        assert!(ran.tried[2].starts_with("--name=kernel http"), "{:?}", ran.tried);
    }

    #[test]
    fn e9_pauses_grow_differ_and_end_with_a_new_script() {
        let ran = run(&script(2), 14);
        let lengths: Vec<_> = ran.pauses.iter().map(|(_, pause)| *pause).collect();
        for (length, least) in lengths.iter().zip([1, 2, 4, 8, 8]) {
            assert!((least..=2 * least).contains(length), "{lengths:?}");
        }
        let again = |n| format!("--replace --timeout=40000 http://10.77.0.{n}:80/boot.ipxe ||");
        // After the round in which the client waits, and after the last.
        let asked = [(4, again(1)), (4, again(2)), (10, again(1)), (10, again(2))];
        assert_eq!(ran.chained[..4], asked, "a newer release and newer peers are found");
        let pauses: std::collections::BTreeSet<_> =
            (0..100).map(|draw| pause_after(4, draw).unwrap()).collect();
        assert_eq!(pauses.into_iter().collect::<Vec<_>>(), (8..=16).collect::<Vec<_>>());
    }

    #[test]
    fn over_ipv6_the_kernel_line_names_the_peers_in_the_family_of_the_swarm() {
        let prefix = "2001:db8:5::/64".parse().unwrap();
        let peers =
            vec!["[2001:db8:5::a4d:1]:80".parse().unwrap(), "[2001:db8:6::a4e:2]:80".parse().unwrap()];
        let line = |families| {
            let script =
                Script { families, peers: peers.clone(), gateway: Some([10, 77, 0, 9].into()), ..make(0) };
            assert!(script.render().contains("set base http://[2001:db8:6::a4e:2]:80/boot/"));
            let parsed = model::kernel_cmdline::Parsed::read(&script.kernel_cmdline("52:54:00:00:00:01", ""));
            assert_eq!((parsed.errors, parsed.unknown, parsed.line.families()), (vec![], vec![], families));
            parsed.line
        };
        let both = line(Families::Both(prefix));
        assert_eq!(both.first_peers(), [IpAddr::from([10, 77, 0, 1]), [10, 78, 0, 2].into()]);
        assert!(both.gateway.is_some());
        let only = line(Families::Ipv6(prefix));
        assert_eq!(only.first_peers(), [peers[0].ip(), peers[1].ip()]);
        assert!(only.gateway.is_none() && only.peers.is_empty());
    }

    #[test]
    fn router_precedence_is_kernel_arguments_then_machines_file_then_lease() {
        let line_of = |script: &Script<'_>| {
            let text = script.render();
            let line = text.lines().find(|line| line.starts_with("kernel ")).unwrap().to_owned();
            (line, text.contains("set via bootfabric.gateway=${netX/gateway} ||\n"))
        };
        let mut script = make(1);
        let (line, asked) = line_of(&script);
        assert!(asked && line.contains("bootfabric.peers=10.77.0.1 ${via} bootfabric.name=n1"), "{line}");
        assert!(!script.kernel_cmdline("", "").contains("gateway"));
        let kept = script.kernel_cmdline("", "bootfabric.gateway=10.77.0.8");
        assert!(kept.contains(" bootfabric.gateway=10.77.0.8 "), "{kept}");

        script.gateway = Some([10, 77, 0, 9].into());
        let (line, asked) = line_of(&script);
        assert!(!asked && line.contains(" bootfabric.gateway=10.77.0.9 ") && !line.contains("via"), "{line}");

        script.more_args = "bootfabric.gateway=0.0.0.0";
        assert_eq!(line_of(&script).0.matches("gateway").count(), 1);
    }

    #[test]
    fn the_first_stage_reads_its_arguments_behind_any_of_the_release() {
        for cmdline in ["quiet -- single", "quiet a=\"b"] {
            let line = Script { cmdline, ..make(1) }.kernel_cmdline("52:54:00:00:00:01", "");
            assert_eq!(
                model::kernel_cmdline::Parsed::read(&line).line.release,
                Some(make(1).release),
                "{line}"
            );
        }
    }

    #[test]
    fn a_panic_reboots_the_machine_unless_the_operator_wants_otherwise() {
        let line = Script { cmdline: "panic=0", ..make(1) }.kernel_cmdline("", "");
        let last = line.split(' ').rfind(|word| word.starts_with("panic="));
        assert!(line.starts_with("panic=30 ") && last == Some("panic=0"), "{line}");
    }

    #[test]
    fn the_kernel_line_fits_and_holds_what_the_first_stage_needs() {
        let text = script(9);
        let line = text.lines().find(|line| line.starts_with("kernel ")).unwrap();
        assert!(line.len() < 1024);
        assert!(line.contains("bootfabric.address=10.77.0.30/24"));
        assert!(line.contains(" console=ttyS0 bootfabric.root=zram bootfabric.release="), "{line}");
        assert!(line.contains(" bootfabric.name=n1"), "{line}");
        assert!(line.contains("bootfabric.mac=${netX/mac}"), "the NIC that loaded it");
        assert!(
            line.contains("bootfabric.peers=10.77.0.1,10.77.0.2,10.77.0.3,10.77.0.4,10.77.0.5 "),
            "{line}"
        );
        assert!(text.contains("--name first-stage ") && line.contains(" initrd=first-stage "));
        assert!(text.lines().nth(1).unwrap().ends_with("debian 12boot"));
    }

    #[test]
    fn neither_the_image_nor_the_configuration_installs_an_unknown_machine() {
        let known =
            Script { cmdline: "bootfabric.disk=serial:A", more_args: "bootfabric.disk-wipe=yes", ..make(1) };
        let unknown = Script { is_known: false, ..known.clone() };
        assert!(known.render().contains(" bootfabric.disk=serial:A bootfabric.disk-wipe=yes "));
        for text in [unknown.render(), unknown.render_for_grub(), unknown.kernel_cmdline("", "")] {
            assert!(!text.contains("bootfabric.disk"), "{text}");
        }
    }

    #[test]
    fn a_key_inside_another_argument_does_not_replace_the_name() {
        let script = Script { name: Some("n1"), more_args: "old-bootfabric.name=n2", ..make(1) };
        assert!(script.kernel_cmdline("", "").contains(" bootfabric.name=n1"));
    }
}
