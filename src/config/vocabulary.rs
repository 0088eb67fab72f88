//! Maps other tools' names for fields and commands to bootfabric's, for hints in error messages.
//!
//! These tables take precedence over the search for a similar spelling, which would suggest `ntp` for `ip`.

/// The table in which a field stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Table {
    /// `[all]`, a distribution, a group, a node, or the top of the file.
    Layer,
    Subnet,
    /// An entry of the field with this name, such as `files`.
    Entry(&'static str),
}

use Table::{Entry, Layer, Subnet};

/// The fields whose entries are tables.
pub(crate) const WITH_ENTRIES: [&str; 6] = ["files", "users", "mounts", "units", "network", "bmc"];

/// For each table: other tools' field names, in lower case and with `-` for `_`, and the hint to print.
const FIELDS: &[(Table, &[&str], &str)] = &[
    (
        Layer,
        &["ip", "ipaddr", "ip-address", "ipaddress", "addr", "ansible-host", "fixed-address"],
        "write `address` in the machine's [node.NAME]",
    ),
    (
        Layer,
        &["hwaddr", "mac-address", "macaddress", "macaddr", "ether"],
        "write `mac` in the machine's [node.NAME]",
    ),
    (Layer, &["hostname", "name"], "a machine has the name of its section: write [node.NAME]"),
    (Layer, &["ipmi", "idrac", "ilo", "redfish"], "write `bmc`"),
    (
        Layer,
        &["gateway", "gateway4", "gw", "router", "routers"],
        "write `routers` in the section of your subnet, like [subnet.\"10.77.0.0/22\"]",
    ),
    (
        Layer,
        &["dns", "nameserver", "nameservers", "dns-servers"],
        "write `dns` in the section of your subnet, like [subnet.\"10.77.0.0/22\"]",
    ),
    (
        Layer,
        &["mask", "netmask", "prefix"],
        "the netmask is in the name of your subnet's section, like [subnet.\"10.77.0.0/22\"]",
    ),
    (Layer, &["mtu"], "write it for an interface, like network.boot = { ports = \"boot\", mtu = 9000 }"),
    (Layer, &["interfaces", "netdevs", "ethernets"], "write `network`"),
    (Layer, &["cmdline", "append", "kernelargs", "kargs", "kernel-options"], "write `kernel-args`"),
    (Layer, &["tz", "time-zone"], "write `timezone`"),
    (Layer, &["lang", "language"], "write `locale`"),
    (Layer, &["nfs", "fstab", "filesystems"], "write `mounts`"),
    (Layer, &["service", "services", "systemd", "unit"], "write `units`, like units.slurmd = \"enabled\""),
    (Layer, &["write-files", "overlay", "overlays", "templates"], "write `files`"),
    (
        Layer,
        &["runcmd", "bootcmd", "postscripts", "scripts"],
        "put the commands into a script, and write packages.NAME.run = \"script.sh\"",
    ),
    (
        Layer,
        &["ssh-authorized-keys", "authorized-keys", "ssh-keys"],
        "write the keys for a user, like users.root.ssh-keys",
    ),
    (Layer, &["profile", "profiles", "role", "roles"], "write `group`"),
    (Layer, &["tags", "variables"], "write `vars`"),
    (Layer, &["container", "osimage", "distro"], "write `image`"),
    (
        Layer,
        &["ca-certs", "ca-certificates"],
        "write each certificate as a file, like files.\"/usr/local/share/ca-certificates/site.crt\".source",
    ),
    (
        Layer,
        &["arch", "architecture"],
        "remove it, because each machine gets the release for its own architecture (docs/02-images/07-arm64.md)",
    ),
    (Subnet, &["gateway", "gateway4", "gw"], "write `routers`"),
    (Subnet, &["nameserver", "nameservers", "dns-servers", "domain-name-servers"], "write `dns`"),
    (Subnet, &["range", "dhcp-range"], "write `pools`"),
    (Subnet, &["mask", "netmask", "prefix"], "the netmask is in the name of the section"),
    (Entry("files"), &["content", "contents"], "write `text`"),
    (Entry("files"), &["src"], "write `source` or `template`"),
    (Entry("files"), &["permissions"], "write `mode`"),
    (Entry("files"), &["notify"], "write `restart`"),
    (Entry("users"), &["ssh-authorized-keys", "authorized-keys"], "write `ssh-keys`"),
    (Entry("users"), &["sudo"], "write `admin = true`"),
    (Entry("users"), &["passwd", "password", "hashed-passwd"], "write `password-hash`"),
    (Entry("users"), &["gecos"], "write `comment`"),
    (Entry("mounts"), &["src", "source", "device"], "write `what`"),
    (Entry("mounts"), &["fstype"], "write `type`"),
    (Entry("mounts"), &["opts"], "write `options`"),
    (Entry("units"), &["content", "contents"], "write `text`"),
    (Entry("units"), &["enable", "enabled"], "write `state = \"enabled\"`"),
    (Entry("network"), &["ip", "ipaddr", "addresses"], "write `address`"),
    (Entry("network"), &["slaves", "interfaces"], "write `ports`"),
    (Entry("bmc"), &["ip", "ipaddr", "host"], "write `address`"),
];

/// What people type, without the program's name, and our command for it.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["node list", "node ls", "node status", "nodes", "list", "ls"], "status"),
    (&["leases", "dhcp leases"], "status --long"),
    (&["node add", "node set", "node delete", "profile", "overlay", "apply", "config apply"], "config set"),
    (&["node show"], "config show"),
    (&["validate", "config validate", "config lint"], "config check"),
    (&["config plan"], "config diff"),
    (&["config repair", "repair"], "config set"),
    (&["drift", "config drift"], "config status"),
    (&["container", "images"], "image"),
    (&["image import", "image pull", "image create"], "image build"),
    (&["image exec"], "image shell"),
    (&["ssh"], "inventory"),
    (&["version"], "--version"),
    (&["logs"], "explain --log"),
];

/// Verbs of other tools, and ours in any group of commands that has it.
const VERBS: &[(&[&str], &str)] = &[(&["list"], "ls"), (&["delete", "del", "remove"], "rm")];

/// Returns what to write for the field `name`, which the `table` does not have.
pub(crate) fn for_field(table: Table, name: &str) -> Option<&'static str> {
    let name = name.to_lowercase().replace('_', "-");
    let found = FIELDS.iter().find(|(place, words, _)| *place == table && words.contains(&name.as_str()));
    found.map(|(_, _, advice)| *advice)
}

/// Returns our command for the `typed` one, such as `node list`.
#[must_use]
pub fn for_command(typed: &str) -> Option<&'static str> {
    COMMANDS.iter().find(|(words, _)| words.contains(&typed)).map(|(_, ours)| *ours)
}

/// Returns our verb for the `typed` one.
#[must_use]
pub fn for_verb(typed: &str) -> Option<&'static str> {
    VERBS.iter().find(|(words, _)| words.contains(&typed)).map(|(_, ours)| *ours)
}
