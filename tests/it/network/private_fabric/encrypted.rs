//! Secrets for single machines, with real nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::swarm::NodeKey;
use fabric::trust::{Encrypted, decode_configuration};
use netlab::Host;

use super::key_of;
use crate::commands::configuration::N1;
use crate::repository::manual::block_with;
use testkit::link::{Link, Node, put_image};
use testkit::operator::{ORIGIN, Operator, each, release_for};
use testkit::parts::has;
use testkit::{TIMEOUT, this_program};

const KEYTAB: &str = "the keytab of n1";

/// Boots a machine with a new key, and admits it. Also returns the messages of that command.
fn join(operator: &Operator, origin: &Node, host: &Host, number: u8) -> anyhow::Result<(Node, String)> {
    let node =
        operator.boot(this_program().as_ref(), host, number, &release_for(&origin.host, ORIGIN)?, true)?;
    operator
        .wait("member ls", |all| each(&all["waiting"]).any(|applicant| applicant["name"] == host.name()))?;
    let messages = operator.done(&format!("member admit {} --replace", host.name()))?;
    let is_known =
        |member: &serde_json::Value| member["name"] == host.name() && member["identity"]["mac"].is_string();
    operator.wait("member ls", |all| {
        each(&all["members"]).any(|member| is_known(member) && member["live"] == true)
    })?;
    Ok((node, messages))
}

/// Returns each version of the keytab that the objects in a `store` have.
fn stored_keytabs(store: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let objects =
        fs::read_dir(store.join("objects"))?.flatten().filter_map(|entry| fs::read(entry.path()).ok());
    Ok(objects.filter_map(|bytes| decode_configuration(&bytes).ok()?.remove("n1.keytab")).collect())
}

#[test]
fn only_the_named_machine_reads_its_secret_and_an_admission_gives_it_to_a_new_key() -> anyhow::Result<()> {
    let Some(link) = Link::new("encrypted")? else { return Ok(()) };
    let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
    operator.done("init --private")?;
    put_image(&operator.path("home"))?;
    let origin = operator.up(&link, "origin", 1)?;
    let operator = operator.working_at(&origin.host)?;
    let first = link.host("n1", "10.77.0.2/22")?;
    let second = link.host("n2", "10.77.0.3/22")?;
    let configure = |motd: &str| {
        let text = format!(
            "all.files.'/etc/motd'.text = '{motd}'\nnode.n2.mac = '{}'\n\
             node.n1 = {{mac = '{}', files.'/etc/krb5.keytab'.encrypted = 'n1.keytab'}}",
            second.mac(),
            first.mac()
        );
        fs::write(operator.path("cluster/cluster.toml"), text)?;
        operator.done("config set --yes cluster")
    };
    fs::create_dir(operator.path("cluster"))?;
    fs::write(operator.path("cluster/n1.keytab"), KEYTAB)?;
    has(&configure("1")?, &["get their encrypted files when you admit them: n1"]);
    let (n1, messages) = join(&operator, &origin, &first, 2)?;
    has(&messages, &["encrypted for the present keys of n1"]);
    operator.wait_for_file(&n1, "krb5.keytab", Some(KEYTAB))?;
    let generation = operator.json("config status")?["generation"].take();
    let (n2, _) = join(&operator, &origin, &second, 3)?;
    assert_eq!(operator.json("config status")?["generation"], generation, "n2 has no encrypted file");

    configure("2")?;
    assert_eq!(fs::metadata(operator.path("n1.etc/krb5.keytab"))?.permissions().mode() & 0o777, 0o600);
    assert_eq!(operator.json("config set --yes cluster")?["set"], false);
    operator.wait_for_file(&n2, "motd", Some("2"))?;
    let stored = stored_keytabs(&operator.path("n2.store"))?;
    let stored: Option<Vec<_>> = stored.iter().map(|bytes| Encrypted::decode(bytes)).collect();
    let stored = stored.context("a member has the file unencrypted")?;
    let reads = |key: NodeKey| stored.iter().any(|file| file.open_as_node(&key).is_some());
    ensure!(reads(key_of(&operator.path("n1.state"))?) && !reads(key_of(&operator.path("n2.state"))?));

    n1.process.terminate()?;
    n1.process.wait(TIMEOUT)?;
    for part in ["state", "store", "etc"] {
        fs::remove_dir_all(operator.path(&format!("n1.{part}")))?;
    }
    configure("harmful")?;
    operator.done("config undo --yes")?;
    // The operator needs no copy of the file.
    fs::remove_dir_all(operator.path("cluster"))?;
    let (n1, _) = join(&operator, &origin, &first, 2)?;
    operator.wait_for_file(&n1, "krb5.keytab", Some(KEYTAB))?;
    has(&operator.done("config undo --yes").unwrap_err().to_string(), &["has undone configuration"]);
    operator.done("config get copy")?;
    assert_eq!(fs::read_to_string(operator.path("copy/n1.keytab"))?, KEYTAB);

    // An admission must not end waves. The machine says what it lacks.
    let text = fs::read_to_string(operator.path("copy/cluster.toml"))?;
    fs::write(operator.path("copy/cluster.toml"), text.replace("text = '2'", "text = '3'"))?;
    operator.done("config set --yes copy --waves --no-wait")?;
    n1.process.terminate()?;
    n1.process.wait(TIMEOUT)?;
    for part in ["state", "store", "etc"] {
        fs::remove_dir_all(operator.path(&format!("n1.{part}")))?;
    }
    let (n1, messages) = join(&operator, &origin, &first, 2)?;
    has(&messages, &["lack their encrypted files", "goes in waves"]);
    operator.wait("status", |status| status.to_string().contains("not encrypted for this machine"))?;
    has(&operator.done("config set --yes copy")?, &["encrypted for the present keys of n1"]);
    operator.wait_for_file(&n1, "krb5.keytab", Some(KEYTAB))
}

#[test]
fn the_computer_remembers_the_command_of_the_guide_that_prints_secrets() -> anyhow::Result<()> {
    const GUIDE: &str = "docs/03-configuration/01-basics.md";
    let operator = Operator::with_fabric("--private");
    let set = "config set --yes cluster";
    operator.write("cluster/cluster.toml", format!("{}{N1}", block_with(GUIDE, "munge.key")));
    has(&operator.refused(set).unwrap(), &["no file `munge.key`", "--secret-command", "out of git"]);

    operator.write("vault/cluster/munge.key", "first");
    let line = block_with(GUIDE, "--secret-command").replace("pass show ", "cat vault/");
    let words = shlex::split(&line).context("no command")?;
    testkit::parts::run(operator.command("").args(&words[2..]).arg("--yes"));
    assert_eq!(fs::metadata(operator.path("home/secret-command.json"))?.permissions().mode() & 0o777, 0o600);

    let signed = |copy: &str| {
        operator.done(&format!("config get {copy}")).unwrap();
        fs::read_to_string(operator.path(&format!("{copy}/munge.key"))).unwrap()
    };
    operator.write("vault/cluster/munge.key", "second");
    operator.done("config check cluster").unwrap();
    operator.done(set).unwrap();
    assert_eq!(signed("one"), "second");
    operator.write("cluster/munge.key", "on the disk");
    has(&String::from_utf8_lossy(&operator.run(set).stderr), &["munge.key now comes from a file"]);
    assert_eq!(signed("two"), "on the disk");
    fs::remove_file(operator.path("cluster/munge.key"))?;
    fs::remove_file(operator.path("vault/cluster/munge.key"))?;
    has(
        &operator.refused(set).unwrap(),
        &["no file `munge.key`", "secret-command.json", "nothing was changed"],
    );
    Ok(())
}

#[test]
fn no_mistake_publishes_an_encrypted_file() -> anyhow::Result<()> {
    let entry = format!("{N1}files.'/etc/krb5.keytab'.encrypted = 'n1.keytab'\n");
    let set = "config set --yes cluster";
    let operator = Operator::with_fabric("--private");
    operator.write("cluster/cluster.toml", &entry);
    operator.write("cluster/n1.keytab", KEYTAB);
    operator.done(set).unwrap();
    for command in [&["config", "show"][..], &["config", "render", "n1"], &["config", "show", "n1"]] {
        assert!(!operator.printed(&command.join(" ")).unwrap().contains(KEYTAB), "{command:?}");
    }
    assert!(!operator.printed("config diff cluster").unwrap().contains("n1.keytab"));
    operator.write("cluster/cluster.toml", entry.replace("encrypted", "secret"));
    has(&operator.refused(set).unwrap(), &["all members would get n1.keytab"]);
    operator.write("cluster/cluster.toml", format!("{entry}files.'/a'.source = 'copy'"));
    operator.write("cluster/copy", KEYTAB);
    has(&operator.refused(set).unwrap(), &["all members would get copy"]);
    fs::remove_file(operator.path("cluster/copy"))?;
    operator.write("cluster/motd.in", "{% include 'n1.keytab' %}");
    operator.write("cluster/any.in", "{% include 'n1.' ~ node.name ignore missing %}");
    for (text, expected) in [
        (format!("{entry}files.'/a'.secret = 'n1.keytab'"), "another field shares this encrypted file"),
        (format!("{entry}files.'/a'.template = 'motd.in'"), "is a secret"),
        (format!("{entry}[os.debian]\nfiles.'/a'.encrypted = 'n1.keytab'"), "use [group] or [node]"),
        (format!("{N1}files.'/a'.template = 'any.in'"), "would get unencrypted: "),
    ] {
        operator.write("cluster/cluster.toml", text);
        has(&operator.refused(set).unwrap(), &[expected]);
        has(&operator.refused("config check cluster").unwrap(), &[expected]);
    }
    operator.write("cluster/cluster.toml", &entry);
    operator.write("cluster/n1.keytab.old", KEYTAB);
    operator.done(set).unwrap();
    let stored = stored_keytabs(&operator.path("home/store"))?;
    ensure!(stored.len() == 1 && Encrypted::is_marked(&stored[0]));
    Ok(())
}
