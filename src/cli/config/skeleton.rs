//! Writes a minimal root filesystem that stands in for an image: in `bootfabric config render`, and if the store lacks the image.

use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use config::configuration::system::{Os, System};

/// The placeholder uid and gid of accounts that the configuration expects the image to define.
pub(super) const UNKNOWN_ID: u32 = 65_533;

/// Returns the lines of `/etc/passwd` and of `/etc/group` for the owners of files that the configuration does not make.
fn accounts_of_image(system: &System, admin_group: &str) -> [String; 2] {
    let mut users = BTreeSet::new();
    let mut groups = BTreeSet::new();
    for file in system.files.values().flatten() {
        users.extend(file.owner.as_deref());
        groups.extend(file.group.as_deref());
    }
    let is_of_image = |name: &str| name != "root" && !system.users.contains_key(name);
    let mut lines = [String::new(), String::new()];
    for name in users.into_iter().filter(|name| is_of_image(name)) {
        lines[0].push_str(&format!("{name}:x:{UNKNOWN_ID}:{UNKNOWN_ID}:assumed:/:/bin/false\n"));
    }
    for name in groups {
        if is_of_image(name) && name != admin_group && !system.groups.contains_key(name) {
            lines[1].push_str(&format!("{name}:x:{UNKNOWN_ID}:\n"));
        }
    }
    lines
}

/// Writes the files that images of all distributions have, so that `system` can be rendered.
pub(super) fn write(root: &Path, system: &System, os: &Os) -> anyhow::Result<()> {
    let group = system.admin_group.as_deref().unwrap_or("wheel");
    let zone = system.timezone.as_deref().unwrap_or("UTC");
    let clock =
        if system.time_sources.is_some() { "usr/sbin/chronyd" } else { "usr/lib/systemd/systemd-timesyncd" };
    let [users, groups] = accounts_of_image(system, group);
    for (path, text) in [
        ("etc/passwd", format!("root:x:0:0:root:/root:/bin/bash\n{users}")),
        ("etc/group", format!("root:x:0:\n{group}:x:{}:\n{groups}", if group == "wheel" { 10 } else { 27 })),
        ("bin/bash", String::new()),
        ("usr/lib/systemd/systemd", String::new()),
        (clock, String::new()),
        (&format!("usr/share/zoneinfo/{zone}"), String::new()),
        ("etc/sudoers", String::new()),
        ("etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\n".to_owned()),
        ("usr/bin/cloud-init", String::new()),
    ] {
        let path = root.join(path);
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        std::fs::write(path, text)?;
    }
    if os.is("debian") {
        std::fs::write(root.join("etc/timezone"), "Etc/UTC\n")?;
    }
    // Ubuntu has systemd-resolved. In Debian it is a package that few images have.
    if os.is("ubuntu") {
        symlink("../run/systemd/resolve/stub-resolv.conf", root.join("etc/resolv.conf"))?;
    }
    // Mode 0600 keeps the passwords out of the output.
    let shadow = root.join("etc/shadow");
    std::fs::write(&shadow, "root:*:19000:0:99999:7:::\n")?;
    std::fs::set_permissions(&shadow, std::fs::Permissions::from_mode(0o600))?;
    let units = root.join("usr/lib/systemd/system");
    std::fs::create_dir_all(&units)?;
    let is_configured = |name: &str| {
        system.units.get(name).is_some_and(|unit| unit.text.is_some())
            || system
                .files
                .keys()
                .any(|path| path.contains("/systemd/") && path.ends_with(&format!("/{name}")))
    };
    // Write a stub for each unit that the configuration names, but defines neither directly nor by a template.
    for name in system.units.keys().filter(|name| !is_configured(name)) {
        let instance =
            name.split_once('@').and_then(|(prefix, rest)| Some((prefix, rest.rsplit_once('.')?.1)));
        let template = instance.map(|(prefix, kind)| format!("{prefix}@.{kind}"));
        if !template.as_deref().is_some_and(is_configured) {
            let default = if template.as_ref() == Some(name) { "DefaultInstance=x\n" } else { "" };
            std::fs::write(units.join(name), format!("[Install]\nWantedBy=multi-user.target\n{default}"))?;
        }
    }
    Ok(())
}
