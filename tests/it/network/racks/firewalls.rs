//! firewalld, nftables and ufw judge the rules of `agent.open-ports`.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use config::configuration::system::{Os, SystemQuery};
use config::configuration::{Configuration, one_text};
use fabric::trust::Settings;
use linux::root_dir::Node;
use machine::system::Root;
use machine::system::plan::preview;
use netlab::Host;

use testkit::link::Link;
use testkit::operator::{Operator, PARTS};
use testkit::{TIMEOUT, eventually};

const OPEN: &str = "all.agent.open-ports = true";
const PREFIX: &str = "subnet.'10.77.0.0/22'.ipv6 = 'fd09::/64'";
const NFT_RULES: &str = "flush ruleset\ntable inet filter {\n chain input {\n type filter hook input priority 0; policy drop;\n \
    ct state established,related accept\n }\n}\ntable ip filter {\n chain INPUT {\n type filter hook input priority 5;\n \
    ct state new reject\n }\n}\ntable ip6 filter {\n chain INPUT {\n type filter hook input priority 5; policy drop;\n }\n}\n";

fn write(root: &Path, path: &str, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let path = root.join(path.trim_start_matches('/'));
    fs::create_dir_all(path.parent().unwrap())?;
    Ok(fs::write(path, content)?)
}

/// Returns the directory into which `tests/setup.sh` has unpacked a package.
fn unpacked(package: &str) -> PathBuf {
    let found = Command::new("sh").args(["-c", &format!("command -v {package}")]).output().unwrap();
    Path::new(String::from_utf8(found.stdout).unwrap().trim()).ancestors().nth(2).unwrap().join(package)
}

/// Configures a root with the open ports, runs `script` with its `/etc` over this computer's, and checks which ports pass.
fn judge(
    name: &'static str,
    has_ipv6: bool,
    prepare: impl Fn(&Path) -> anyhow::Result<()>,
    script: &str,
) -> anyhow::Result<()> {
    let Some(link) = Link::new(name)? else { return Ok(()) };
    let host = link.host("machine", "10.77.0.2/22")?;
    let client = link.host("client", "10.77.0.3/22")?;
    for (host, address) in [(&host, "fd09::a4d:2/64"), (&client, "fd09::a4d:3/64")] {
        let words = ["address", "add", address, "dev", "eth0", "nodad"];
        ensure!(host.command("ip").args(words).status()?.success(), "cannot add {address}");
    }
    let root = link.lab.directory().join("root");
    write(&root, &format!("/usr/sbin/{name}"), "")?;
    prepare(&root)?;
    let text = if has_ipv6 { format!("{OPEN}\n{PREFIX}") } else { OPEN.to_owned() };
    let configuration =
        Arc::new(Configuration::read(&one_text(&text), &Settings::default_for_bare_switch("test"))?);
    let (system, _) =
        configuration.system(SystemQuery { machine: None, name: "n", address: None, os: &Os::default() });
    for (path, node) in preview(&system, &Root::with_own_run(&root)?).0 {
        if let Node::File { content, .. } = node {
            write(&root, &path, content)?;
        }
    }
    let mounts = "mount -t tmpfs tmpfs /run; mount -t overlay overlay -o \"lowerdir=$0/etc:/etc\" /etc";
    let mut firewall = host.command("unshare");
    firewall.args(["--mount", "sh", "-ec", &format!("{mounts}; {script}")]).arg(&root);
    let firewall = host.spawn(name, &mut firewall)?;
    let addresses = configuration.addresses_at([10, 77, 0, 2].into());
    let is_closed =
        |address: IpAddr| (passes(&client, &host, address, 81, 68).ok()? == [false; 2]).then_some(());
    eventually("other ports are closed", TIMEOUT, || is_closed(addresses[0]))
        .map_err(|_| anyhow::anyhow!(firewall.describe()))?;
    for address in addresses {
        let dhcp = if address.is_ipv4() { 67 } else { 547 };
        for (tcp, udp) in [(80, dhcp), (7744, 69), (80, 4011)] {
            let is_open = || (passes(&client, &host, address, tcp, udp).ok()? == [true; 2]).then_some(());
            eventually("the node's ports are open", TIMEOUT, is_open)
                .map_err(|_| anyhow::anyhow!(firewall.describe()))?;
        }
        ensure!(is_closed(address).is_some(), "all ports of {address} are open");
    }
    Ok(())
}

/// Whether a connection to the port `tcp` and a datagram to the port `udp` arrive at the host's `address`.
fn passes(client: &Host, host: &Host, address: IpAddr, tcp: u16, udp: u16) -> anyhow::Result<[bool; 2]> {
    let at = |port| SocketAddr::new(address, port);
    let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let wait = Duration::from_millis(300);
    let (_listener, socket) =
        host.run_in(|| anyhow::Ok((TcpListener::bind(at(tcp))?, UdpSocket::bind(at(udp))?)))??;
    socket.set_read_timeout(Some(wait))?;
    client.run_in(|| UdpSocket::bind(any)?.send_to(b"x", at(udp)))??;
    Ok([client.run_in(|| TcpStream::connect_timeout(&at(tcp), wait))?.is_ok(), socket.recv(&mut [0]).is_ok()])
}

#[test]
fn nftables_passes_the_ports_in_all_its_chains() -> anyhow::Result<()> {
    let script = "nft -f /etc/nftables.conf; for time in 1 2; do \
        $(sed -n 's/^ExecStartPost=//p' /etc/systemd/system/nftables.service.d/bootfabric.conf); done";
    for has_ipv6 in [false, true] {
        judge("nft", has_ipv6, |root| write(root, "/etc/nftables.conf", NFT_RULES), script)?;
    }
    Ok(())
}

#[test]
fn ufw_passes_the_ports() -> anyhow::Result<()> {
    let package = unpacked("ufw");
    let prepare = |root: &Path| {
        let copy = "cp -r \"$0/etc\" \"$1\"; cp \"$0\"/usr/share/ufw/iptables/*.rules \"$1/etc/ufw\"";
        ensure!(Command::new("sh").args(["-ec", copy]).arg(&package).arg(root).status()?.success());
        let defaults = fs::read_to_string(root.join("etc/default/ufw"))? + "IPV6=yes\nIPT_SYSCTL=\n";
        write(root, "/etc/default/ufw", defaults)?;
        write(root, "/etc/ufw/ufw.conf", "ENABLED=yes\nLOGLEVEL=off\n")
    };
    judge(
        "ufw",
        true,
        prepare,
        &format!("set +e; . {}/lib/ufw/ufw-init-functions; ufw_start", package.display()),
    )
}

#[test]
fn firewalld_passes_the_ports() -> anyhow::Result<()> {
    let package = unpacked("firewalld");
    let prepare = |root: &Path| {
        write(
            root,
            "/etc/firewalld/firewalld.conf",
            fs::read(package.join("etc/firewalld/firewalld.conf"))?,
        )?;
        ["zones", "services", "icmptypes", "ipsets", "helpers"]
            .iter()
            .try_for_each(|directory| write(root, &format!("/etc/firewalld/{directory}/.keep"), ""))
    };
    // It needs a bus, and finds its data only in /usr.
    let script = format!(
        "mount -t overlay overlay -o lowerdir={0}/usr:/usr /usr; \
         export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus PYTHONDONTWRITEBYTECODE=1; \
         dbus-daemon --session --fork --address=$DBUS_SYSTEM_BUS_ADDRESS; \
         exec /usr/bin/python3 /usr/sbin/firewalld --nofork --nopid --log-target console",
        package.display()
    );
    judge("firewalld", true, prepare, &script)
}

#[test]
fn image_build_and_config_check_notice_a_firewall_until_the_ports_are_open() -> anyhow::Result<()> {
    for (name, file, text) in [
        ("firewalld", "/etc/firewalld/firewalld.conf", ""),
        ("ufw", "/etc/ufw/ufw.conf", "ENABLED=yes\n"),
        ("nftables", "/etc/nftables.conf", NFT_RULES),
    ] {
        let operator = Operator::temporary();
        operator.make_parts()?;
        operator.done("init")?;
        let root = operator.path("root");
        let warning = format!("the firewall {name} starts with the system");
        let warns = |words: &str| operator.done(words).map(|messages| messages.contains(&warning));
        write(&root, file, text)?;
        ensure!(!warns(&format!("image build --name off --version 1 {PARTS}"))?, "it is not enabled");
        let wants = root.join("etc/systemd/system/multi-user.target.wants");
        fs::create_dir_all(&wants)?;
        symlink(format!("/usr/lib/systemd/system/{name}.service"), wants.join(format!("{name}.service")))?;
        ensure!(warns(&format!("image build --name on --version 1 {PARTS}"))?, "{name}");
        for (more, is_noticed) in [("", true), (OPEN, false)] {
            fs::write(operator.path("cluster.toml"), format!("all.image = 'on@1'\n{more}"))?;
            assert_eq!(warns("config check cluster.toml")?, is_noticed, "{name}");
        }
        operator.done("config set --yes cluster.toml")?;
        ensure!(!warns(&format!("image build --name on --version 2 {PARTS}"))?, "the ports are open");
    }
    Ok(())
}
