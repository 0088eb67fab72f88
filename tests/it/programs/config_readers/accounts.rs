//! `sshd`, `visudo`, `pwck` and `grpck` as judges.

use std::process::Command;

use super::machine::{Machine, printed, put};

const INCLUDE: &str = "Include /etc/ssh/sshd_config.d/*.conf\n";
const OURS: &str = "/etc/ssh/authorized_keys.d/%u";

#[test]
fn sshd_reads_configured_keys_and_keeps_the_places_of_the_site() -> anyhow::Result<()> {
    let image =
        [("/run/sshd/.keep", ""), ("/etc/ssh/sshd_config", ""), ("/etc/ssh/sshd_config.d/50-site.conf", "")];
    let Some(machine) = Machine::boot("sshd", &image)? else { return Ok(()) };
    let host_key = "/etc/ssh/ssh_host_ed25519_key";
    printed(
        Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(machine.path(host_key)),
    )?;
    let key = machine.read(&format!("{host_key}.pub"));
    let places = |user: &str| -> anyhow::Result<Vec<String>> {
        let connection = format!("user={user},host=a,addr=10.77.0.9");
        let shown = printed(&mut machine.judge(&["sshd", "-T", "-h", host_key, "-C", &connection]))?;
        let line =
            shown.lines().find_map(|line| line.strip_prefix("authorizedkeysfile ")).unwrap_or_default();
        Ok(line.split(' ').filter(|place| *place != "none").map(str::to_owned).collect())
    };
    let site = "AuthorizedKeysFile /etc/ssh/keys/%u\n";
    // The main file, a drop-in, and whether the configured keys can take effect.
    let sites = [
        (INCLUDE.to_owned(), "", true),
        (format!("{INCLUDE}{site}"), "", true),
        (format!("{INCLUDE}AuthorizedKeysFile none\n"), "", true),
        (
            format!("include\tsshd_config.d/*\n{site}"),
            "  authorizedkeysfile=\"/a/%u\" /b/%u # ours\r\n",
            true,
        ),
        (format!("{INCLUDE}Match User git,!ann\n{site}"), "", true),
        (format!("AuthorizedKeysFile .ssh/authorized_keys\n{INCLUDE}"), "", false),
        (format!("#{INCLUDE}"), "", true),
        (format!("{site}{INCLUDE}"), "", false),
        (site.to_owned(), "", false),
        (format!("{INCLUDE}Match User a*\n{site}"), "", false),
        (format!("{INCLUDE}Match Group sudo\n{site}"), "", false),
    ];
    for (number, (main, drop_in, can_work)) in sites.into_iter().enumerate() {
        let _ = std::fs::remove_file(machine.path("/etc/ssh/sshd_config.d/00-bootfabric.conf"));
        put(&machine.root, &[(image[1].0, main.as_str()), (image[2].0, drop_in)])?;
        let before = places("root")?;
        let problems =
            machine.apply(&format!("users.ann = {{admin = true, ssh-keys = '{} {number}'}}", key.trim()))?;
        let mut after = places("root")?;
        after.retain(|place| place != OURS);
        assert_eq!(after, before, "{main}");
        let files = places("ann")?
            .into_iter()
            .map(|place| place.replace("%u", "ann").replace(".ssh", "/home/ann/.ssh"));
        let works = files.map(|file| machine.read(&file)).any(|keys| keys.ends_with(&format!(" {number}\n")));
        assert_eq!((works, problems.is_empty()), (can_work, can_work), "{main}: {problems:?}");
    }
    Ok(())
}

#[test]
fn accounts_are_consistent_and_only_admins_without_a_password_need_none() -> anyhow::Result<()> {
    let image = [
        ("/etc/passwd", "root:x:0:0::/:/bin/sh\nold:x:1000:0::/:/bin/sh\nlocked:x:1001:0::/:/bin/sh\n"),
        ("/etc/shadow", "root:*:19000::::::\nold:$6$a$b:19000::::::\nlocked:!:19000::::::\n"),
        ("/etc/sudoers", "%sudo ALL=(ALL:ALL) ALL\n@includedir /etc/sudoers.d\n"),
    ];
    let Some(machine) = Machine::boot("accounts", &image)? else { return Ok(()) };
    let mut all =
        "groups = {hpc.gid = 5000, auto = {}}\nusers = {old.admin = true, locked.admin = true".to_owned();
    let fields = [
        "admin = true",
        "password-hash = '$6$c$d'",
        "group = 'hpc'",
        "groups = ['auto', 'hpc']",
        "comment = 'A: b'",
    ];
    let mut expected = vec!["locked".to_owned()];
    for bits in 0..1 << fields.len() {
        let chosen: Vec<_> =
            (0..).zip(fields).filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, field)| field).collect();
        all += &format!(", 'u.{bits:02}-x' = {{{}}}", chosen.join(", "));
        expected.extend((bits & 3 == 1).then(|| format!("u.{bits:02}-x")));
    }
    assert_eq!(machine.apply(&format!("{all}}}"))?, [""; 0]);
    printed(Command::new("pwck").args(["--read-only", "--root"]).arg(&machine.root))?;
    printed(Command::new("grpck").args(["--read-only", "--root"]).arg(&machine.root))?;
    assert_eq!(printed(&mut machine.judge(&["id", "--group", "u.04-x"]))?, "5000\n");
    let checked = printed(&mut machine.judge(&["visudo", "--check", "--strict", "--file=/etc/sudoers"]))?;
    assert!(checked.contains("/etc/sudoers.d/bootfabric: parsed OK"), "{checked}");
    let rules = machine.read("/etc/sudoers.d/bootfabric");
    assert!(rules.lines().filter_map(|line| line.split(' ').next()).eq(expected), "{rules}");
    Ok(())
}

#[test]
fn a_password_ends_with_its_entry_unless_the_user_has_set_it() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("passwords", &[("/etc/motd", "")])? else { return Ok(()) };
    machine.apply("users = {ann.password-hash = '$6$c$d', bob = {}}")?;
    put(&machine.root, &[("/etc/shadow", machine.read("/etc/shadow").replace("bob:*:", "bob:$6$own:"))])?;
    for round in 0..2 {
        assert_eq!(machine.apply(&format!("users = {{ann = {{}}, bob = {{}}}} # {round}"))?, [""; 0]);
        let shadow = machine.read("/etc/shadow");
        assert!(shadow.contains("ann:*:") && shadow.contains("bob:$6$own:"), "{shadow}");
    }
    Ok(())
}
