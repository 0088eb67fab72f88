//! `docs/03-configuration/03-users.md`. The real `getent` judges, and a small module stands in for sssd and nss-altfiles.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use crate::repository::manual::block_with;
use testkit::built_root::{EMPTY_PROGRAM, Machine, Site};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually};

const PAGE: &str = "docs/03-configuration/03-users.md";
const NODE: &str = "\n[node.n1]\nmac = '52:54:00:00:00:11'\naddress = '10.77.0.11'\n";
const USERS: &str = "ann:secret:71001:71000:Ann:/home/ann:/bin/sh\napp:*:71002:71000::/:/bin/sh\n";

/// Returns a site whose image has a `source` of accounts. That reads the files in `directory`.
fn site_with(name: &'static str, source: &str, directory: &str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "")? else { return Ok(None) };
    site.install("getent")?;
    run(Command::new("cc")
        .args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror"])
        .args([format!("-DNAME={source}"), format!("-DDIRECTORY=\"{directory}\"")])
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/network/accounts/source.c"), "-o"])
        .arg(site.operator.path(&format!("root/usr/lib/libnss_{source}.so.2"))));
    site.put(
        "etc/nsswitch.conf",
        &format!("passwd: files {source}\ngroup: files [SUCCESS=merge] {source}\n"),
    )?;
    site.put("etc/group", "root:x:0:\nsudo:x:27:\n")?;
    site.put("etc/sudoers", "%sudo ALL=(ALL:ALL) ALL\n@includedir /etc/sudoers.d\n")?;
    site.put("etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\n")?;
    for program in ["sssd", "nslcd", "sudo", "sshd"] {
        site.put(&format!("usr/sbin/{program}"), EMPTY_PROGRAM)?;
    }
    Ok(Some(site))
}

fn boot(site: &Site, configuration: &str) -> anyhow::Result<Machine> {
    site.build("node")?;
    site.configure(&format!("{configuration}{NODE}"))?;
    site.up()?;
    site.boot("n1", 11)
}

fn getent(machine: &Machine, words: &str) -> String {
    let printed = machine.shell(&format!("getent {words}")).output().unwrap().stdout;
    String::from_utf8_lossy(&printed).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn owner(machine: &Machine, path: &str) -> (u32, u32) {
    let file = fs::metadata(machine.root.join(path)).unwrap();
    (file.uid(), file.gid())
}

#[test]
fn users_of_a_directory_get_no_local_twin_and_own_files() -> anyhow::Result<()> {
    let Some(site) = site_with("directory", "sss", "/cluster")? else { return Ok(()) };
    site.put("etc/sssd/sssd.conf", "[domain/site]\nid_provider = ldap\n")?;
    let example = block_with(PAGE, "[all.users.rescue]");
    let machine = boot(&site, &format!("{example}\n[all.files.'/home/ann/.plan']\ntext = ''"))?;
    insta::assert_snapshot!("user_from_directory", site.operator.transcript("config check configuration"));

    site.config_status("failed", "is down, or has no user ann")?;
    assert_eq!(getent(&machine, "passwd ann"), "");
    assert!(getent(&machine, "passwd rescue").contains(":900:900:"));
    assert_eq!(owner(&machine, "etc/app.conf"), (0, 0));

    fs::write(site.cluster("passwd"), USERS)?;
    fs::write(site.cluster("group"), "staff-it:*:71500:bob\n")?;
    site.config_status("done", "")?;
    assert_eq!(getent(&machine, "-s files passwd ann"), "");
    assert_eq!(getent(&machine, "initgroups ann"), "ann 27");
    assert_eq!(getent(&machine, "initgroups rescue"), "rescue 27 71500");
    assert_eq!(getent(&machine, "-s files group staff-it"), "staff-it:*:71500:rescue");
    assert_eq!(owner(&machine, "etc/app.conf"), (71002, 71500));
    assert_eq!(["home/ann", "home/ann/.plan"].map(|path| owner(&machine, path)), [(71001, 71000); 2]);
    let without_password = fs::read_to_string(machine.root.join("etc/sudoers.d/bootfabric"))?;
    assert_eq!(without_password, "rescue ALL=(ALL:ALL) NOPASSWD: ALL\n");

    site.configure(&format!("{example}{NODE}users.ann.shell = '/bin/false'"))?;
    site.config_status("failed", "users.ann: for a local user, set `uid = ")?;
    assert_eq!(getent(&machine, "-s files passwd ann"), "");

    // An outage of the directory changes no owner.
    fs::remove_file(site.cluster("passwd"))?;
    site.configure(&format!("{example}{NODE}"))?;
    site.config_status("failed", "has no user ann")?;
    assert_eq!(owner(&machine, "etc/app.conf"), (71002, 71500));
    Ok(())
}

/// Enterprise Linux installs sssd, and names it first, also where nobody uses it.
#[test]
fn accounts_are_local_until_a_machine_joins_a_domain() -> anyhow::Result<()> {
    const ALL: &str = "[all.users]\nann.admin = true\napp.uid = 2000\n";
    let Some(site) = site_with("joins", "sss", "/cluster")? else { return Ok(()) };
    site.put("etc/nsswitch.conf", "passwd: sss files\ngroup: sss files\n")?;
    let machine = boot(&site, ALL)?;
    site.config_status("done", "")?;
    assert!(getent(&machine, "-s files passwd ann").starts_with("ann:"));

    fs::write(site.cluster("users"), USERS)?;
    site.write("join", "#!/bin/sh\nmv /cluster/users /cluster/passwd\n")?;
    site.configure(&format!("{ALL}[all.packages.join]\nrun = 'join'{NODE}"))?;
    eventually("ann goes", TIMEOUT, || getent(&machine, "-s files passwd ann").is_empty().then_some(()))?;
    site.config_status("failed", "users.app: retrying: getent finds the ID 71002")?;
    assert!(!machine.root.join("home/ann").exists());
    Ok(())
}

#[test]
fn an_sssd_that_serves_the_local_files_is_no_directory() -> anyhow::Result<()> {
    let Some(site) = site_with("files-domain", "sss", "/etc")? else { return Ok(()) };
    site.put("etc/sssd/sssd.conf", "[domain/local]\nid_provider = files\n")?;
    let machine = boot(&site, "all = {users.ann.admin = true, groups.hpc = {}}")?;
    site.config_status("done", "")?;
    assert!(
        getent(&machine, "passwd ann").starts_with("ann:")
            && getent(&machine, "group hpc").starts_with("hpc:")
    );
    Ok(())
}

#[test]
fn a_version_that_loses_its_directory_is_rolled_back() -> anyhow::Result<()> {
    let Some(site) = site_with("loses-directory", "ldap", "/cluster")? else { return Ok(()) };
    fs::write(site.cluster("passwd"), USERS)?;
    let machine = boot(&site, "all.users.ann.admin = true")?;
    site.config_status("done", "")?;
    fs::remove_file(site.operator.path("root/usr/lib/libnss_ldap.so.2"))?;
    site.build("node")?;
    let mut steps = site.start_rollout("rollout start node@2 --patience 10s")?;
    steps.reach("restarting")?;
    site.reboot(machine)?;
    let why = steps.reach("failed")?;
    assert!(why.contains("user ann worked before"), "{why}");
    Ok(())
}

#[test]
fn the_accounts_of_a_bootc_image_keep_their_ids() -> anyhow::Result<()> {
    let Some(site) = site_with("bootc-accounts", "altfiles", "/usr/lib")? else { return Ok(()) };
    site.put("usr/lib/passwd", "munge:x:991:990::/run/munge:/sbin/nologin\n")?;
    site.put("usr/lib/group", "video:x:39:\nmunge:x:990:\n")?;
    site.put("etc/gshadow", "root:::\nvideo:::\ngone:::\n")?;
    let machine = boot(
        &site,
        "[all]\nusers = {ann.groups = 'video', munge.shell = '/bin/sh'}\n\
         files.'/etc/munge/settings' = {text = '', owner = 'munge', group = 'munge'}",
    )?;
    site.operator.done("config check configuration")?;
    site.config_status("done", "")?;
    assert_eq!(getent(&machine, "initgroups ann"), "ann 39");
    assert_eq!(getent(&machine, "passwd munge"), "munge:x:991:990::/run/munge:/bin/sh");
    assert_eq!(owner(&machine, "etc/munge/settings"), (991, 990));

    site.write("cluster.toml", "all.users = {slurm.uid = 991, bob.groups = 'gone'}")?;
    insta::assert_snapshot!(
        "accounts_of_bootc_image",
        site.operator.transcript("config check configuration")
    );

    site.configure(NODE)?;
    site.run("config status --wait")?;
    assert_eq!(fs::read_to_string(machine.root.join("etc/group"))?, "root:x:0:\nsudo:x:27:\n");
    Ok(())
}
