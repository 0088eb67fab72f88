//! Tells the image's own network manager which interfaces to leave alone, and which need DHCP.
//!
//! Writes to `/run` only, so that the root does not change.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use super::links::{Kind, Links};

/// Prefix of all file names.
const PREFIX: &str = "10-bootfabric";
/// The comment at the top of each file.
const NOTE: &str = "# The bootfabric node manages these interfaces.\n";

/// Returns each file below `/run` with its content.
fn files(links: &Links) -> BTreeMap<String, String> {
    let own: Vec<&str> = links.iter().filter(|(_, link)| !link.dhcp).map(|(name, _)| name.as_str()).collect();
    let mut files = BTreeMap::new();
    let mut write = |path: &str, text: String| drop(files.insert(path.to_owned(), NOTE.to_owned() + &text));
    write(
        &format!("systemd/network/{PREFIX}.network"),
        format!("[Match]\nName={}\n\n[Link]\nUnmanaged=yes\n", own.join(" ")),
    );
    for (name, link) in links.iter().filter(|(_, link)| link.dhcp) {
        let fixed: String = link.addresses.iter().map(|address| format!("Address={address}\n")).collect();
        let text = format!("[Match]\nName={name}\n\n[Network]\nDHCP=yes\n{fixed}");
        write(&format!("systemd/network/{PREFIX}-{name}.network"), text);
    }
    // Otherwise systemd-networkd deletes foreign settings whenever it configures one of its own interfaces.
    let keep = "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules=no\n";
    write(&format!("systemd/networkd.conf.d/{PREFIX}.conf"), keep.to_owned());
    let devices = own.iter().map(|name| format!("interface-name:{name}")).collect::<Vec<_>>().join(",");
    let text = format!("[device-bootfabric]\nmatch-device={devices}\nmanaged=0\n");
    write(&format!("NetworkManager/conf.d/{PREFIX}.conf"), text);
    // udev must not rename a card that is in use.
    for (name, _) in links.iter().filter(|(_, link)| link.kind == Kind::Port) {
        let text = format!("[Match]\nOriginalName={name}\n\n[Link]\nName={name}\n");
        write(&format!("systemd/network/{PREFIX}-{name}.link"), text);
    }
    files
}

/// Writes these files below `run`, the machine's `/run`, and deletes older ones. Safe to repeat.
pub(crate) fn write(run: &Path, links: &Links) -> io::Result<()> {
    let files = files(links);
    for directory in ["systemd/network", "systemd/networkd.conf.d", "NetworkManager/conf.d"] {
        fs::create_dir_all(run.join(directory))?;
        for entry in fs::read_dir(run.join(directory))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(PREFIX) && !files.contains_key(&format!("{directory}/{name}")) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    files.iter().try_for_each(|(path, text)| fs::write(run.join(path), text))
}

#[cfg(test)]
mod tests {
    use super::super::links::Link;
    use super::*;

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
        links.remove("eth1");
        write(run.path(), &links).unwrap();
        assert!(read(dhcp).is_err() && read("systemd/network/10-bootfabric-eth1.link").is_err());
        let network = read("systemd/network/10-bootfabric.network").unwrap();
        assert!(network.contains("Name=eth0\n\n[Link]\nUnmanaged=yes"), "{network}");
        let manager = read("NetworkManager/conf.d/10-bootfabric.conf").unwrap();
        assert!(manager.contains("match-device=interface-name:eth0\nmanaged=0"), "{manager}");
    }
}
