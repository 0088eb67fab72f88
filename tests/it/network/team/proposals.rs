//! `docs/07-security/08-proposals.md`: proposals in files, and an approver without a node.

use std::fs;
use std::io::Write;
use std::process::{Output, Stdio};

use anyhow::ensure;
use operator::proposal::Proposal;
use tempfile::TempDir;

use super::{alone, refused};
use crate::network::released::last_release;
use testkit::operator::{Operator, PARTS, each};

const CLUSTER: &str = "\
all.files.'/etc/shared'.secret = 'shared'
all.files.'/etc/motd'.template = 'motd'
group.gpu = {image = 'node', vars.owner = 'gpu team'}
group.db.files.'/etc/db'.encrypted = 'db'
node.g1 = {mac = '52:54:00:00:00:01', address = '10.77.0.11', group = 'gpu'}
node.d1 = {mac = '52:54:00:00:00:02', address = '10.77.0.12', group = 'db'}
";
const MOTD: &str = "Ask {{ nodes.g1.vars.owner }}\n";
const POLICY: &str =
    "name = 'ci'\nchanges = ['config', 'build', 'release']\ngroups = 'gpu'\nimages = 'node'\n";

/// Creates a fabric with the configuration, and returns its operator. The directory `proposed` has the same files, but no
/// secrets.
fn approver() -> anyhow::Result<(TempDir, Operator)> {
    let directory = tempfile::tempdir()?;
    let ann = alone(directory.path(), "--private")?;
    for folder in ["cluster", "proposed"] {
        ann.write(&format!("{folder}/cluster.toml"), CLUSTER);
        ann.write(&format!("{folder}/motd"), MOTD);
    }
    fs::write(ann.path("cluster/shared"), "walnutgarden")?;
    fs::write(ann.path("cluster/db"), "chestnutmeadow")?;
    fs::write(ann.path("policy.toml"), POLICY)?;
    ann.done("config set cluster --yes")?;
    Ok((directory, ann))
}

/// Runs a command with `--propose proposal` as somebody without a fabric.
fn try_to_propose(ann: &Operator, words: &str) -> Output {
    let mut command = ann.command(&format!("{words} --propose proposal"));
    command.env("BOOTFABRIC_DIR", "none").env("USER", "bob").env_remove("SUDO_USER").output().unwrap()
}

fn propose(ann: &Operator, words: &str) -> anyhow::Result<()> {
    let output = try_to_propose(ann, words);
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn propose_text(ann: &Operator, text: &str) -> anyhow::Result<()> {
    fs::write(ann.path("proposed/cluster.toml"), text)?;
    propose(ann, "config set proposed")
}

fn build_words(name: &str) -> String {
    format!("image build --name {name} --fast {PARTS} --trust-root home/keys/root.pub")
}

/// Checks that `approve` with these `options` fails with a `kind` and with `words`, and signs nothing.
fn is_refused(ann: &Operator, options: &str, kind: &str, words: &str) -> anyhow::Result<()> {
    let log = ann.json("log")?;
    let message = refused(ann, &format!("approve proposal {options}"), kind)?;
    ensure!(message.contains(words), "{message}");
    ensure!(ann.json("log")? == log, "it has signed something");
    Ok(())
}

#[test]
fn a_person_approves_what_a_computer_without_a_fabric_has_proposed() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    fs::write(ann.path("proposed/motd"), format!("{MOTD}Welcome\n"))?;
    propose_text(&ann, &format!("{CLUSTER}all.files.'/etc/rc'.text = \"fine\\n\\u001b[2Krm -r /\"\n"))?;
    let unanswered = String::from_utf8(ann.run("approve proposal").stderr)?;
    for shown in ["they are bob@", "rm -r /", "+ Welcome", "2 machines change", "add --yes"] {
        ensure!(unanswered.contains(shown) && !unanswered.contains('\x1b'), "{shown}: {unanswered}");
    }
    propose(&ann, "config set proposed --json")?;
    let unanswered = String::from_utf8(ann.run("approve proposal").stderr)?;
    ensure!(unanswered.contains("rm -r /"), "the proposer's --json hides the change: {unanswered}");
    is_refused(&ann, "", "needs-confirmation", "--yes")?;
    ann.done("approve proposal --yes")?;
    ann.done("config get now")?;
    let read = |name: &str| fs::read_to_string(ann.path("now").join(name)).unwrap();
    assert_eq!([read("shared"), read("db")], ["walnutgarden", "chestnutmeadow"]);
    ensure!(read("motd").contains("Welcome"));

    propose(&ann, &format!("{} --private", build_words("node")))?;
    ann.done("approve proposal --yes")?;
    for words in
        ["image release node@2", "mark repair g1 --reason 'a b' -m Why", "mark clear g1", "image rm node@1"]
    {
        propose(&ann, words)?;
        is_refused(&ann, "", "needs-confirmation", "--yes")?;
        ann.done("approve proposal --yes")?;
    }
    let versions = ann.json("image ls")?;
    ensure!(
        each(&versions).all(|version| version["version"] == "2" && version["complete"] == true),
        "{versions}"
    );
    let log = ann.printed("log")?;
    assert_eq!(log.matches(" for bob@").count(), 6, "{log}");
    ensure!(log.contains("g1 marked repair (a b) \"Why\""), "{log}");
    Ok(())
}

#[test]
fn a_damaged_or_outdated_proposal_changes_nothing() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    let build = build_words("node");
    propose(&ann, &build)?;
    let whole = fs::read(ann.path("proposal"))?;
    let mut changed = whole.clone();
    changed[whole.len() - 100] ^= 1;
    for bytes in
        [&whole[..whole.len() - 1], &whole[..100], &changed, &whole.repeat(2), CLUSTER.as_bytes(), b""]
    {
        fs::write(ann.path("proposal"), bytes)?;
        is_refused(&ann, "--yes", "invalid-proposal", "proposal")?;
    }

    propose(&ann, "mark off g1")?;
    let mut old = Proposal::read(&mut fs::read(ann.path("proposal"))?.as_slice())?;
    old.written_at -= 8 * 24 * 3600;
    old.write(&mut fs::File::create(ann.path("proposal"))?)?;
    is_refused(&ann, "--yes", "outdated", "8 days old")?;

    // The approver's own change, which the proposer has not seen.
    propose_text(&ann, &CLUSTER.replace("gpu team", "another team"))?;
    fs::write(ann.path("cluster/cluster.toml"), format!("{CLUSTER}group.db.timezone = 'UTC'\n"))?;
    ann.done("config set cluster --yes")?;
    is_refused(&ann, "--yes", "outdated", "would undo changes")?;

    let messages = |words| String::from_utf8(try_to_propose(&ann, words).stderr).unwrap();
    ensure!(messages("config set cluster").contains("exists and may be a placeholder"));
    fs::write(ann.path("proposal"), CLUSTER)?;
    ensure!(messages("mark off g1").contains("is no proposal, so it was not replaced"));
    fs::remove_file(ann.path("proposal"))?;
    ensure!(messages("config set proposed --secret-command 'cat {name}'").contains("up to the approver"));
    Ok(())
}

#[test]
fn a_policy_refuses_all_that_it_does_not_name() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    let forbidden = |words| is_refused(&ann, "--policy policy.toml", "forbidden", words);
    let own = |line: &str| format!("{CLUSTER}node.'g[1-1]'.{line}\n");
    for (text, words) in [
        (format!("{CLUSTER}group.db.timezone = 'UTC'"), "the settings of d1"),
        (format!("{CLUSTER}group.db.kernel-args = 'quiet'"), "the kernel arguments of d1"),
        (format!("{CLUSTER}group.db.image = 'node'"), "the image of d1"),
        (format!("{CLUSTER}os.debian.timezone = 'UTC'"), "all machines"),
        (format!("strangers = 'no'\n{CLUSTER}"), "`strangers`"),
        (CLUSTER.replace("group = 'db'", "group = ['db', 'gpu']"), "the groups of d1"),
        (CLUSTER.replace("0.11", "0.13"), "the address of g1"),
        (CLUSTER.replace("gpu team", "nobody"), "the template motd"),
        (own("bmc = {address = '192.0.2.1', user = 'admin'}"), "the BMC of g1"),
        (own("files.'/etc/stolen'.encrypted = 'db'"), "who gets db"),
        (format!("{CLUSTER}group.spare.files.'/etc/sudoers.d/a'.text = ''"), "[group.spare]"),
        (format!("{CLUSTER}group.spare.files.'/etc/a.service'.source = 'shared'"), "who gets shared"),
        (format!("{CLUSTER}group.db.options.routers = '10.77.0.99'"), "gives out 10.77.0.99"),
        (CLUSTER.replace("image = 'node',", "image = 'node', bmc.user = 'admin',"), "the BMC"),
        (own("files.'/etc/new'.secret = 'root-password'"), "lack \"root-password\""),
    ] {
        propose_text(&ann, &text)?;
        forbidden(words)?;
    }
    for (command, words) in [
        ("dhcp stop".to_owned(), "only a person"),
        ("image release node --allow unbootable".to_owned(), "only a person"),
        ("mark off g1".to_owned(), "lack \"mark\""),
        (format!("{} --private", build_words("other")), "lack \"other\""),
    ] {
        propose(&ann, &command)?;
        forbidden(words)?;
    }
    let ranges: Vec<String> = (0..8).map(|number| format!("node.'r{number}n[1-65536]' = {{}}")).collect();
    propose_text(&ann, &ranges.join("\n"))?;
    is_refused(&ann, "--policy policy.toml", "invalid-configuration", "limited to 100000 names")?;

    propose(&ann, &format!("{} --private", build_words("node")))?;
    ann.done("approve proposal --policy policy.toml")?;
    // The other group boots that image too.
    propose(&ann, "image release node@2")?;
    forbidden("the version of d1")?;

    fs::write(ann.path("policy.toml"), POLICY.replace("groups", "group"))?;
    is_refused(&ann, "--policy policy.toml", "failed", "policy.toml:3: unknown field `group`")
}

#[test]
fn a_shell_that_reads_a_proposal_runs_none_of_it() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    fs::write(ann.path("proposed/motd"), "#!/bin/sh\ntouch ran\n")?;
    propose(&ann, "config set proposed --message 'Call `touch ran` $(touch ran)'")?;
    for shell in ["sh", "bash", "busybox sh"] {
        let mut words = shell.split(' ');
        let mut command = ann.other(words.next().unwrap());
        command.args(words).stdin(fs::File::open(ann.path("proposal"))?);
        let output = command.output()?;
        ensure!(output.status.code() == Some(64) && output.stderr.is_empty(), "{shell}: {output:?}");
        ensure!(
            String::from_utf8(output.stdout)?.contains("bootfabric approve") && !ann.path("ran").exists()
        );
    }
    Ok(())
}

#[test]
fn a_proposal_of_the_last_release_is_approved() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    ann.using(last_release()?).done("mark repair g1 --propose proposal")?;
    ann.done("approve proposal --yes")?;
    propose(&ann, "mark clear g1")
}

#[test]
fn refusals_are_logged_and_no_proposer_pushes_out_the_entries_of_another() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    for name in ["first", "second"] {
        fs::write(ann.path(name), format!("name = '{name}'\nchanges = 'mark'\ngroups = 'gpu'\n"))?;
    }
    propose(&ann, "mark repair d1 -m 'Not mine'")?;
    is_refused(&ann, "--policy first", "forbidden", "do not have d1")?;
    fs::write(ann.path("proposal"), "")?;
    is_refused(&ann, "--policy second", "invalid-proposal", "is empty")?;
    let refusals = ann.json("log --refused")?;
    for (proposer, command, kind) in
        [("first", "mark repair", "forbidden"), ("second", "", "invalid-proposal")]
    {
        let is_it = |entry: &serde_json::Value| {
            entry["proposer"] == proposer && entry["command"] == command && entry["kind"] == kind
        };
        ensure!(each(&refusals).any(is_it), "{refusals}");
    }
    let listed = ann.printed("log --refused")?;
    ensure!(listed.contains("mark repair \"Not mine\"") && listed.contains("do not have d1"), "{listed}");

    propose(&ann, "mark repair g1 -m Earliest")?;
    ann.done("approve proposal --policy first")?;
    propose(&ann, "mark repair g1")?;
    for _ in 0..70 {
        ann.done("approve proposal --policy second")?;
    }
    let log = ann.json("log")?;
    ensure!(each(&log).any(|entry| entry["proposer"] == "first" && entry["message"] == "Earliest"), "{log}");
    ensure!(each(&log).any(|entry| entry["command"] == "config set"), "{log}");
    assert_eq!(ann.json("log --refused")?, refusals);
    Ok(())
}

#[test]
fn a_policy_is_checked_without_a_proposal() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    let policies = [
        format!("{POLICY}drain = 'slurm'\nsecrets = ['d*', 'gpu/*']"),
        POLICY.replace("'gpu'", "'gpus'"),
        POLICY.replace("'build', ", "").replace("'node'", "'nodr'"),
        format!("{POLICY}drain = 'slrum'"),
        format!("{POLICY}secrets = '*/token'"),
    ];
    let checks = policies.map(|policy| {
        ann.write("policy.toml", policy);
        ann.transcript("approve --policy policy.toml --check")
    });
    insta::assert_snapshot!(checks.concat());
    Ok(())
}

#[test]
#[ignore = "soak: waits a minute for the timeout"]
fn soak_a_sender_that_stalls_is_cut_off() -> anyhow::Result<()> {
    let (_directory, ann) = approver()?;
    propose(&ann, "config set proposed")?;
    let whole = fs::read(ann.path("proposal"))?;
    let mut approve = ann.command("approve --policy policy.toml");
    let mut child = approve.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut input = child.stdin.take().unwrap();
    input.write_all(&whole[..whole.len() - 1])?;
    let messages = String::from_utf8(child.wait_with_output()?.stderr)?;
    ensure!(messages.contains("has stalled"), "{messages}");
    assert_eq!(ann.json("log --refused")?[0]["command"], "config set");
    Ok(())
}
