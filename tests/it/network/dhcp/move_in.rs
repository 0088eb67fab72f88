//! Executes `docs/04-networking/03-existing-dhcp.md` and `leave.md` with the real dnsmasq, Kea and dhcpd, and checks who boots each
//! machine.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context, ensure};
use netlab::pcap::{DhcpKind, DhcpMessage};
use netlab::{Host, Mac, Process};
use serde_json::json;

use crate::network::foreign_images::script;
use testkit::TIMEOUT;
use testkit::link::{Farm, Link, PXE_CLIENT, RETRY, packet, put_image};
use testkit::operator::Operator;

const PAGES: &str = concat!(
    include_str!("../../../../docs/04-networking/03-existing-dhcp.md"),
    include_str!("../../../../docs/06-operations/16-leave.md")
);
const OLD: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 2);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 5);
/// The files of the servers, as the page names them.
const DNSMASQ: &str = "dnsmasq.conf";
const KEA: &str = "kea-dhcp4.conf";
const DHCPD: &str = "dhcpd.conf";
/// The file that `inventory` prints.
const INCLUDED: &str = "bootfabric.conf";
const BROADCAST: u8 = 0x80;

/// An offer: its server, whether it has an address, and its boot file.
type Offer<'a> = (Ipv4Addr, bool, &'a str);
const OLD_BOOTS: Offer<'_> = (OLD, true, "old.efi");
const OLD_ADDRESS: Offer<'_> = (OLD, true, "");
const NODE_FILE: Offer<'_> = (NODE, false, "snponly.efi");
const NODE_BOOTS: Offer<'_> = (NODE, true, "snponly.efi");

/// Returns the fenced blocks in this `language` of the section whose heading begins with `title`.
fn blocks(title: &str, language: &str) -> Vec<&'static str> {
    let (_, rest) = PAGES.split_once(&format!("# {title}")).unwrap();
    let section = rest.split("\n##").next().unwrap();
    let fenced = section.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns the block of a section that is about `file`.
fn block_of(file: &str, title: &str, language: &str) -> &'static str {
    blocks(title, language).into_iter().find_map(|block| block.strip_prefix(&format!("# {file}\n"))).unwrap()
}

/// Returns the commands of a section, without the program's name.
fn commands(title: &str) -> Vec<&'static str> {
    let lines =
        blocks(title, "sh").into_iter().flat_map(str::lines).filter(|line| !line.starts_with("mkdir"));
    lines.map(|line| line.strip_prefix("sudo bootfabric ").unwrap()).collect()
}

/// Returns the lines of a `diff` that do not have this `sign`.
fn without(sign: char, diff: &str) -> String {
    diff.split_inclusive('\n').filter(|line| !line.starts_with(sign)).map(|line| &line[1..]).collect()
}

/// UEFI firmware. Its host has its address already, so that replies to it alone arrive.
struct Firmware {
    farm: Farm,
    mac: Mac,
    address: Ipv4Addr,
    xid: u8,
}

impl Firmware {
    fn new(link: &Link, name: &str, last: u8) -> anyhow::Result<Self> {
        let address = Ipv4Addr::new(192, 168, 50, last);
        let mac = Mac([0x52, 0x54, 0, 0, 0, last + 6]);
        let host = link.host(name, &format!("{address}/24"))?;
        host.namespace().ip(&["link", "set", host.interface(), "address", &mac.to_string()])?;
        Ok(Self { farm: Farm::new(&host)?, mac, address, xid: 0 })
    }

    /// Sends a message, and returns the replies that arrive until a client would repeat it.
    fn ask(&self, kind: DhcpKind, flags: u8, options: &[u8]) -> anyhow::Result<Vec<DhcpMessage>> {
        let wanted = [55, 4, 1, 3, 66, 67];
        let options = [options, &wanted, &PXE_CLIENT].concat();
        let mut message = packet(self.xid, kind.into(), Ipv4Addr::UNSPECIFIED, &options);
        message[10] = flags;
        message[28..34].copy_from_slice(&self.mac.0);
        self.farm.socket.send_to(&message, "255.255.255.255:67")?;
        let is_own = |reply: &DhcpMessage| reply.xid == u32::from(self.xid) && reply.chaddr == self.mac;
        Ok(self.farm.within(RETRY).filter(is_own).collect())
    }

    /// Boots, and checks that it gets exactly these offers. It takes the address of the old server.
    fn boot(&mut self, flags: u8, expected: &[Offer<'_>]) -> anyhow::Result<()> {
        self.xid += 1;
        let expected: BTreeSet<_> = expected.iter().map(|row| (row.0, row.1, row.2.to_owned())).collect();
        let mut offers = BTreeSet::new();
        let end = Instant::now() + TIMEOUT;
        loop {
            for offer in self.ask(DhcpKind::Discover, flags, &[])? {
                let has_address = !offer.yiaddr.is_unspecified();
                ensure!(!has_address || offer.yiaddr == self.address, "{offer:?}");
                let file = offer
                    .options
                    .get(&67)
                    .map_or(offer.file.as_str().into(), |bytes| String::from_utf8_lossy(bytes));
                let file = file.trim_end_matches('\0').to_owned();
                offers.insert((offer.server_id().context("no server")?, has_address, file));
            }
            if offers.len() >= expected.len() || Instant::now() >= end {
                break;
            }
        }
        ensure!(offers == expected, "{} gets {offers:?}, not {expected:?}", self.mac);
        Ok(())
    }

    /// Takes the offer of the old server.
    fn request(&self, flags: u8) -> anyhow::Result<()> {
        let chosen = [&[54, 4][..], &OLD.octets(), &[50, 4], &self.address.octets()].concat();
        self.ask(DhcpKind::Request, flags, &chosen).map(drop)
    }
}

/// The move of two machines from an old DHCP server to the fabric, and back.
struct Migration {
    link: Link,
    operator: Operator,
    /// The name of the old server's file.
    file: &'static str,
    old: Host,
    server: Option<Process>,
    starts: usize,
    s1: Firmware,
    s2: Firmware,
}

impl Migration {
    fn stop_server(&mut self) -> anyhow::Result<()> {
        if let Some(server) = self.server.take() {
            server.kill()?;
        }
        Ok(())
    }

    /// Starts the old server with this file. The test adds only where it keeps its own data.
    fn restart_server(&mut self, text: &str) -> anyhow::Result<()> {
        self.stop_server()?;
        self.starts += 1;
        let directory = self.link.lab.directory().join(format!("server{}", self.starts));
        fs::create_dir(&directory)?;
        let path = directory.join(self.file);
        let mut text = text.to_owned();
        for place in ["/etc/kea/", "/etc/dhcp/", "/etc/"] {
            text = text
                .replace(&format!("{place}{INCLUDED}"), &self.operator.path(INCLUDED).display().to_string());
        }
        let (mut command, ready) = if self.file == DHCPD {
            fs::write(&path, text)?;
            fs::write(directory.join("leases"), "")?;
            let mut command = self.old.command("dhcpd");
            command.args(["-4", "-d", "--no-pid", "-cf"]).arg(path).arg("-lf").arg(directory.join("leases"));
            (command, "Server starting service")
        } else if self.file == DNSMASQ {
            fs::write(&path, text)?;
            let mut command = self.old.command("dnsmasq");
            command.args([
                "--keep-in-foreground",
                "--log-facility=-",
                "--pid-file=",
                "--port=0",
                "--no-ping",
            ]);
            command.arg("--leasefile-ro").arg(format!("--conf-file={}", path.display()));
            (command, "DHCP, IP range")
        } else {
            let leases = json!({ "type": "memfile", "persist": false });
            let loggers = json!([{ "name": "kea-dhcp4", "severity": "INFO", "output_options": [{ "output": "stderr" }] }]);
            let own = format!(r#""Dhcp4": {{ "lease-database": {leases}, "loggers": {loggers},"#);
            fs::write(&path, text.replace(r#""Dhcp4": {"#, &own))?;
            let mut command = self.old.command("kea-dhcp4");
            command.env("KEA_PIDFILE_DIR", &directory).env("KEA_LOCKFILE_DIR", "none").arg("-c").arg(path);
            (command, "DHCP4_STARTED")
        };
        let server = self.old.spawn(&format!("server{}", self.starts), &mut command)?;
        server.wait_for_log(ready, TIMEOUT)?;
        self.server = Some(server);
        Ok(())
    }

    /// Runs a command of the page for this server, and returns its output. The operator agrees to each change.
    fn run(&self, command: &str) -> anyhow::Result<String> {
        let (words, file) = command.split_once(" >").unwrap_or((command, "output"));
        let server = self.file.split(['.', '-']).next().unwrap();
        let words = words.replace(KEA, self.file).replace("server kea", &format!("server {server}"));
        let printed = self.operator.printed(&words.replace("config set", "config set --yes"))?;
        self.operator.write(file, &printed);
        Ok(printed)
    }

    /// Writes the configuration where each page has it, and runs the commands of a section.
    fn follow(&self, title: &str, cluster: &[&str]) -> anyhow::Result<()> {
        for file in ["cluster.toml", "cluster/nodes.toml"] {
            self.operator.write(file, cluster.concat());
        }
        commands(title).into_iter().try_for_each(|command| self.run(command).map(drop))
    }

    /// Checks that a further machine needs no edit of the server's file, and that `explain` finds its mistyped address.
    fn add_machine(&mut self, listed: &str, server_file: &str) -> anyhow::Result<()> {
        let mut s3 = Firmware::new(&self.link, "s3", 13)?;
        let list = |mac: &str| {
            let section = format!("[node.s3]\nmac = '{mac}'\naddress = '192.168.50.13'\n");
            self.operator.write("cluster/nodes.toml", [listed, &section].concat());
            self.run("config set cluster")
        };
        list("52:54:00:00:00:31")?;
        s3.ask(DhcpKind::Discover, BROADCAST, &[])?;
        let expected_cause = format!("ignored these unknown hosts: {}", s3.mac);
        self.operator.wait("explain s3", |explained| {
            explained["causes"][0]["cause"].to_string().contains(&expected_cause)
        })?;
        list(&s3.mac.to_string())?;
        self.run(commands("3.")[0])?;
        self.restart_server(server_file)?;
        s3.boot(BROADCAST, &[OLD_ADDRESS, NODE_FILE])
    }

    /// Checks the offers that both machines get.
    fn check(&mut self, step: &'static str, s1: &[Offer<'_>], s2: &[Offer<'_>]) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let other = scope.spawn(|| self.s2.boot(BROADCAST, s2));
            self.s1.boot(BROADCAST, s1).and(other.join().unwrap()).context(step)
        })
    }

    fn wait_for_proxy(&self) -> anyhow::Result<()> {
        self.operator.wait("status", |status| status["dhcp"]["gives_addresses"] == false).map(drop)
    }

    /// Checks that the node names the old server's file, although the replies go to `s1` alone, and forgets it
    /// when the server has the `corrected` file.
    fn check_old_file_is_named(&mut self, up: &Process, corrected: &str) -> anyhow::Result<()> {
        const NAMED: &str = "the boot file `old.efi` from the DHCP server 192.168.50.2";
        let explain = |operator: &Operator, gap: &str| {
            operator.wait("explain s1", |explanation| explanation["gap"] == gap)
        };
        self.s1.boot(0, &[OLD_BOOTS, NODE_FILE])?;
        explain(&self.operator, "request").context("the node sees a reply that was for the machine alone")?;
        self.s1.request(0)?;
        let causes = explain(&self.operator, "boot-file")?["causes"].take();
        ensure!(causes.as_array().is_some_and(|all| all.len() == 1), "{causes}");
        ensure!(causes[0]["cause"].to_string().contains(NAMED), "{causes}");
        ensure!(causes[0]["remedy"].to_string().contains("dhcp-boot"), "{causes}");
        ensure!(self.run("status")?.contains(NAMED));
        up.wait_for_log(NAMED, TIMEOUT)?;

        self.restart_server(corrected)?;
        self.s1.boot(0, &[OLD_ADDRESS, NODE_FILE])?;
        self.s1.request(0)?;
        explain(&self.operator, "request").map(drop).context("the server is corrected")
    }
}

fn follow_the_page(name: &'static str, file: &'static str) -> anyhow::Result<()> {
    let Some(link) = Link::new(name)? else { return Ok(()) };
    let laptop = link.host("laptop", &format!("{NODE}/24"))?;
    let mut migration = Migration {
        operator: link.operator("operator")?,
        file,
        old: link.host("old", &format!("{OLD}/24"))?,
        server: None,
        starts: 0,
        s1: Firmware::new(&link, "s1", 11)?,
        s2: Firmware::new(&link, "s2", 12)?,
        link,
    };
    let diff = block_of(file, "3.", "diff");
    let original = &without('+', diff);
    let moved = without('-', diff);
    let subnet = blocks("4.", "toml")[0];
    migration.restart_server(original)?;

    migration.follow("1.", &[])?;
    put_image(&migration.operator.path("home"))?;
    let [import, set, up] = commands("2.")[..] else { anyhow::bail!("step 2 has other commands") };
    migration.operator.write(file, original);
    let imported = migration.run(import)?;
    let (listed, _) = imported.split_once("[node.s2]").context("s2 is not imported")?;
    let (first, s1) = listed.split_at(listed.find("[node.s1]").context("s1 is not imported")?);
    let (strangers, of_site) = first.split_at(first.find("[subnet").context("no subnet is imported")?);
    migration.operator.write("cluster/nodes.toml", listed);
    migration.run(set)?;
    let up = laptop.spawn("up", &mut migration.operator.command_on(&laptop, up))?;
    up.wait_for_log("boots only the 1 machine", TIMEOUT)?;

    migration.run(commands("3.")[0])?;
    migration.check_old_file_is_named(&up, &moved)?;
    migration.check("s1 has moved", &[OLD_ADDRESS, NODE_FILE], &[OLD_BOOTS])?;
    migration.add_machine(listed, &moved)?;
    migration
        .operator
        .write(file, moved.replace("/etc/kea/", "").replace("/etc/dhcp/", "").replace("/etc/", ""));
    let again = migration.run(import)?;
    ensure!(again.starts_with(first) && again.contains("[node.s3]") && !again.contains("group"), "{again}");
    if file == DHCPD {
        // The rest concerns only the nodes.
        return Ok(());
    }

    migration.stop_server()?;
    migration.check("the old server is away", &[NODE_FILE], &[])?;
    let refused = migration.run("dhcp resume").unwrap_err().to_string();
    ensure!(refused.contains("dhcp = \"fabric\""), "{refused}");
    migration.follow("4.", &[strangers, s1, subnet])?;
    migration.check("DHCP is taken over", &[NODE_BOOTS], &[])?;

    let disks = blocks("Boot from the disks", "toml")[0];
    migration.follow("Boot from the disks", &[strangers, s1, subnet, disks])?;
    script(&migration.old, NODE, &migration.s1.mac.to_string(), "sanboot")?;
    migration.follow("Boot from the disks", &[strangers, s1, subnet])?;

    ensure!(
        blocks("Give DHCP to a server", "toml")
            == [format!("{}\n", of_site.trim_end().replace("192.168.50.0/24", "10.77.0.0/22"))]
    );
    migration.follow("Give DHCP to a server", &[first, s1])?;
    migration.restart_server(&moved)?;
    migration.wait_for_proxy()?;
    migration.check("DHCP is given back", &[OLD_ADDRESS, NODE_FILE], &[OLD_BOOTS])?;

    migration.restart_server(original)?;
    migration.follow("One machine", &[first])?;
    migration.check("s1 has gone back", &[OLD_BOOTS], &[OLD_BOOTS])?;

    migration.follow("One machine", &[of_site, s1])?;
    up.wait_for_log("Warning: boots every computer", TIMEOUT)?;
    migration.check("strangers are allowed", &[OLD_BOOTS, NODE_FILE], &[OLD_BOOTS, NODE_FILE])?;
    migration.s2.request(BROADCAST)?;
    migration
        .operator
        .wait(&format!("explain {}", migration.s2.mac), |explanation| explanation["gap"] == "boot-file")?;
    migration.follow("All machines", &[s1])?;
    migration.check("all have gone back", &[OLD_BOOTS], &[OLD_BOOTS])
}

/// All servers at once, because most of the time is spent waiting.
#[test]
fn the_guide_moves_a_machine_from_dnsmasq_and_from_kea_and_back() -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let kea = scope.spawn(|| follow_the_page("move-kea", KEA).context("Kea"));
        let dhcpd = scope.spawn(|| follow_the_page("move-dhcpd", DHCPD).context("dhcpd"));
        follow_the_page("move-dnsmasq", DNSMASQ)
            .context("dnsmasq")
            .and(kea.join().unwrap())
            .and(dhcpd.join().unwrap())
    })
}
