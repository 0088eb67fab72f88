//! Tells the image's own network manager which interfaces to leave alone, and which need DHCP.
//!
//! Writes to `/run` only, so that the root does not change.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use config::configuration::modes::InfinibandMode;
use config::network::links::{Kind, Link, Links};

/// Prefix of all file names.
const PREFIX: &str = "10-bootfabric";
/// The comment at the top of each file.
const NOTE: &str = "# The bootfabric node manages these interfaces.\n";
/// The directories of the files, below `/run`.
const DIRECTORIES: [&str; 5] =
    ["systemd/network", "systemd/networkd.conf.d", WAIT_ONLINE, "NetworkManager/conf.d", PROFILES];
const WAIT_ONLINE: &str = "systemd/system/systemd-networkd-wait-online.service.d";
const PROFILES: &str = "NetworkManager/system-connections";

/// The command of `systemd-networkd-wait-online.service` if the configuration leaves no interface to systemd-networkd.
///
/// The service fails after two minutes unless networkd manages an interface, and only networkd knows whether the image's
/// own files give it one. Such a file may also match a port without a cable, so the wait is short and never fails.
/// networkd reports that it is ready before it has written a file for any link, even for the first one.
const WAIT_IF_MANAGED: &str = "-/bin/sh -c 'cd /run/systemd/netif/links; \
    for second in 1 2 3 4 5 6 7 8 9 10; do \
    if [ ! -e 1 ] || grep -qsxE \"ADMIN_STATE=(pending|initialized)\" *; then sleep 1; fi; done; \
    ! grep -qsx REQUIRED_FOR_ONLINE=yes * || exec /lib/systemd/systemd-networkd-wait-online --timeout=30'";

/// Returns each file below `/run` with its content.
fn files(links: &Links) -> BTreeMap<String, String> {
    let own: Vec<&str> = links.iter().filter(|(_, link)| !link.dhcp).map(|(name, _)| name.as_str()).collect();
    let mut files = BTreeMap::new();
    let mut write = |path: &str, text: String| {
        files.insert(path.to_owned(), NOTE.to_owned() + &text);
    };
    write(
        &format!("systemd/network/{PREFIX}.network"),
        format!("[Match]\nName={}\n\n[Link]\nUnmanaged=yes\n", own.join(" ")),
    );
    for (name, link) in links.iter().filter(|(_, link)| link.dhcp) {
        let fixed: String = link.addresses.iter().map(|address| format!("Address={address}\n")).collect();
        let text = format!("[Match]\nName={name}\n\n[Network]\nDHCP=yes\n{fixed}");
        write(&format!("systemd/network/{PREFIX}-{name}.network"), text);
        if link.kind == Kind::Port {
            write(&format!("{PROFILES}/{PREFIX}-{name}.nmconnection"), profile(name, link));
        }
    }
    if own.len() == links.len() {
        write(
            &format!("{WAIT_ONLINE}/{PREFIX}.conf"),
            format!("[Service]\nExecStart=\nExecStart={WAIT_IF_MANAGED}\n"),
        );
    }
    // Otherwise systemd-networkd deletes foreign settings whenever it configures one of its own interfaces.
    let keep = "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules=no\n";
    write(&format!("systemd/networkd.conf.d/{PREFIX}.conf"), keep.to_owned());
    let devices = own.iter().map(|name| format!("interface-name:{name}")).collect::<Vec<_>>().join(",");
    let mut text = format!("[device-bootfabric]\nmatch-device={devices}\nmanaged=0\n");
    // NetworkManager reads `managed` only when it first sees a NIC, which then may have udev's name.
    let renamed = links
        .iter()
        .filter(|(name, link)| !link.dhcp && link.nic.is_some() && link.entry.as_ref() == Some(name));
    let renamed: Vec<String> = renamed.map(|(name, _)| format!("interface-name:{name}")).collect();
    if !renamed.is_empty() {
        text.push_str(&format!("\n[keyfile]\nunmanaged-devices+={}\n", renamed.join(",")));
    }
    write(&format!("NetworkManager/conf.d/{PREFIX}.conf"), text);
    // udev must not rename a NIC that is in use.
    for (name, _) in links.iter().filter(|(_, link)| link.kind == Kind::Port) {
        let text = format!("[Match]\nOriginalName={name}\n\n[Link]\nName={name}\n");
        write(&format!("systemd/network/{PREFIX}-{name}.link"), text);
    }
    files
}

/// Returns NetworkManager's profile for a NIC with DHCP (nm-settings-keyfile(5)). On servers it creates no default profile.
fn profile(name: &str, link: &Link) -> String {
    let kind = if super::ports::is_infiniband(name) { "infiniband" } else { "ethernet" };
    // A profile that the image has for this NIC takes precedence.
    let mut text = format!(
        "[connection]\nid=bootfabric-{name}\ntype={kind}\ninterface-name={name}\nautoconnect-priority=-100\n"
    );
    if link.mode == Some(InfinibandMode::Connected) {
        text.push_str("\n[infiniband]\ntransport-mode=connected\n");
    }
    for (section, is_ipv4) in [("ipv4", true), ("ipv6", false)] {
        text.push_str(&format!("\n[{section}]\nmethod=auto\n"));
        let fixed = link.addresses.iter().filter(|address| address.addr().is_ipv4() == is_ipv4);
        text.extend((1..).zip(fixed).map(|(number, address)| format!("address{number}={address}\n")));
    }
    text
}

/// Writes the managers' files for `links` below `run`, the machine's `/run`, and deletes outdated ones. Safe to repeat.
pub fn write(run: &Path, links: &Links) -> io::Result<()> {
    let files = files(links);
    for directory in DIRECTORIES {
        fs::create_dir_all(run.join(directory))?;
        for entry in fs::read_dir(run.join(directory))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(PREFIX) && !files.contains_key(&format!("{directory}/{name}")) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    for (path, text) in &files {
        fs::write(run.join(path), text)?;
        if path.starts_with(PROFILES) {
            // NetworkManager ignores a profile that other users can read.
            fs::set_permissions(run.join(path), fs::Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_manager_reads_the_profile_of_a_card_with_dhcp() {
        let addresses = ["192.0.2.9/24", "fd00::9/64"].map(|address| address.parse().unwrap()).into();
        let run = tempfile::tempdir().unwrap();
        write(run.path(), &Links::from([("eth1".into(), Link { dhcp: true, addresses, ..Link::port() })]))
            .unwrap();
        let file = fs::File::open(run.path().join(PROFILES).join("10-bootfabric-eth1.nmconnection")).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let mut nmcli = std::process::Command::new("nmcli");
        let output = nmcli
            .args(["--offline", "connection", "modify", "connection.id", "x"])
            .stdin(file)
            .output()
            .unwrap();
        let read = String::from_utf8_lossy(&output.stdout);
        for part in
            ["interface-name=eth1\n", "[ipv4]\naddress1=192.0.2.9/24\nmethod=auto\n", "address1=fd00::9/64\n"]
        {
            assert!(read.contains(part), "{output:?}");
        }
    }

    #[test]
    fn network_manager_adds_a_renamed_card_to_those_that_it_never_takes() {
        let rail =
            Link { nic: Some("02:00:00:00:00:01".into()), entry: Some("rail1".into()), ..Link::port() };
        let run = tempfile::tempdir().unwrap();
        write(run.path(), &Links::from([("eth0".into(), Link::port()), ("rail1".into(), rail)])).unwrap();
        let own = run.path().join("NetworkManager/conf.d");
        fs::write(own.join("00-site.conf"), "[keyfile]\nunmanaged-devices=interface-name:cali*\n").unwrap();
        let main = run.path().join("NetworkManager.conf");
        fs::write(&main, "").unwrap();
        let mut manager = std::process::Command::new("NetworkManager");
        manager.arg("--print-config").arg("--config").arg(main).arg("--config-dir").arg(own);
        let output = manager.output().unwrap();
        let read = String::from_utf8_lossy(&output.stdout);
        assert!(read.contains("unmanaged-devices=interface-name:cali*,interface-name:rail1\n"), "{output:?}");
    }

    #[test]
    fn old_files_are_removed() {
        let run = tempfile::tempdir().unwrap();
        let mut links = Links::from([("eth0".to_owned(), Link::port()), ("eth1".to_owned(), Link::port())]);
        let outside = links.get_mut("eth1").unwrap();
        outside.dhcp = true;
        outside.addresses.insert("192.0.2.9/24".parse().unwrap());
        write(run.path(), &links).unwrap();
        let read = |path: &str| fs::read_to_string(run.path().join(path));
        let dhcp = "systemd/network/10-bootfabric-eth1.network";
        assert!(read(dhcp).unwrap().ends_with("Name=eth1\n\n[Network]\nDHCP=yes\nAddress=192.0.2.9/24\n"));
        let skips_wait = || read(&format!("{WAIT_ONLINE}/10-bootfabric.conf")).is_ok();
        assert!(!skips_wait());
        links.remove("eth1");
        write(run.path(), &links).unwrap();
        assert!(skips_wait() && fs::read_dir(run.path().join(PROFILES)).unwrap().count() == 0);
        assert!(read(dhcp).is_err() && read("systemd/network/10-bootfabric-eth1.link").is_err());
        let network = read("systemd/network/10-bootfabric.network").unwrap();
        assert!(network.contains("Name=eth0\n\n[Link]\nUnmanaged=yes"), "{network}");
        let manager = read("NetworkManager/conf.d/10-bootfabric.conf").unwrap();
        assert!(manager.contains("match-device=interface-name:eth0\nmanaged=0"), "{manager}");
    }
}
