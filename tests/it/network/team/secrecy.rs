//! Two fabrics differ only in the secrets outside of a policy. No sequence of proposals tells them apart.

use std::fs;

use anyhow::ensure;
use fabric::id::Hash;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{ConfigurationFiles, encode_configuration};
use fastrand::Rng;
use operator::home::Home;
use operator::proposal::{Attachment, Proposal};
use operator::publish::{Fabric, now};
use regex_lite::Regex;
use testkit::built_root::Site;

use crate::repository::manual::block_with;

const CLUSTER: &str = "\
group.gpu.image = 'gpu'
group.gpu.files.'/etc/token'.encrypted = 'gpu/token'
group.db.files.'/etc/db'.encrypted = 'db/token'
group.db.files.'/etc/ldap'.secret = 'db/ldap'
all.files.'/etc/shared'.secret = 'shared'
node.g1 = {mac = '52:54:00:00:00:01', group = 'gpu'}
node.d1 = {mac = '52:54:00:00:00:02', group = 'db'}
";
/// The secrets outside of the policy, each with its content in the two fabrics. Proposals guess the first.
const SECRETS: [(&str, [&str; 2]); 3] = [
    ("db/token", ["password=chestnut\n", "#!/bin/other\r\n{{ x\n"]),
    ("db/ldap", ["bindpw hazelriver\n", "[Unit]\nDescription=walnut\n"]),
    ("shared", ["almond", "pecan\n"]),
];
const SECTIONS: [&str; 6] =
    ["group.gpu", "group.gpu", "group.gpu", "group.gpu", "node.'g[1-1]'", "group.unused"];
/// Each takes the name of a file. Most make a check read that file.
const FIELDS: [&str; 9] = [
    "files.'/etc/copy'.source",
    "files.'/etc/copy'.template",
    "files.'/etc/copy'.secret",
    "files.'/etc/copy'.encrypted",
    "files.'/etc/systemd/system/a.service'.source",
    "files.'/etc/sudoers.d/a'.source",
    "files.'/root/.ssh/authorized_keys'.source",
    "packages.a.run",
    "vars.a.encrypted",
];
/// The names of the proposer's own files. Some are parts of a secret.
const OWN: [&str; 4] = ["chestnut", "hazelriver", "almond", "own"];

/// What the proposer puts into a file.
#[derive(Debug, Clone)]
enum Content {
    Text(String),
    /// The encrypted form of a secret, which every member has.
    CopyOf(&'static str),
}

#[derive(Debug, Clone)]
struct Attempt {
    lines: String,
    files: Vec<(&'static str, Content)>,
    options: Vec<(String, Option<String>)>,
}

impl Attempt {
    fn draw(rng: &mut Rng) -> Self {
        let mut attempt = Self { lines: String::new(), files: Vec::new(), options: Vec::new() };
        for _ in 0..rng.choice([0, 1, 1, 1, 1, 2]).unwrap() {
            let (secret, [guess, _]) = rng.choice(SECRETS).unwrap();
            let name = if rng.u8(..4) == 0 { secret } else { rng.choice(OWN).unwrap() };
            let place = format!("{}.{}", rng.choice(SECTIONS).unwrap(), rng.choice(FIELDS).unwrap());
            attempt.lines += &format!("{place} = '{name}'\n");
            let content = match rng.u8(..6) {
                0 => Content::CopyOf("db/token"),
                1 => Content::Text(format!("{{% include '{secret}' %}}")),
                2 => Content::Text("\x1b[2J{{ \x1b]0;title\x07 \u{9b}31m\n".into()),
                _ => Content::Text(guess.into()),
            };
            attempt.files.extend((name != secret).then_some((name, content)));
        }
        if rng.u8(..4) == 0 {
            attempt.lines += "group.gpu.files.'/etc/motd'.text = \"\\u001b[1Abold\"\n";
        }
        match rng.u8(..6) {
            0 => attempt.options.push(("parent".into(), Some("9999".into()))),
            1 => attempt.options.push(("json".into(), None)),
            _ => {}
        }
        attempt
    }

    /// Writes the proposal as a proposer could who does not use the program, and returns all that they then see.
    fn send(&self, site: &Site) -> anyhow::Result<(Option<i32>, String)> {
        let signed = signed_files(site)?;
        let mut files = ConfigurationFiles::new();
        files.insert("cluster.toml".into(), format!("{CLUSTER}{}", self.lines).into());
        for (name, content) in &self.files {
            let bytes = match content {
                Content::Text(text) => text.clone().into_bytes(),
                Content::CopyOf(secret) => signed[*secret].clone(),
            };
            files.insert((*name).to_owned(), bytes);
        }
        let encoded = encode_configuration(&files)?;
        let proposal = Proposal {
            proposer: "eve".into(),
            written_at: now().unwrap(),
            message: String::new(),
            command: "config set".into(),
            options: self.options.clone(),
            arguments: Vec::new(),
            attachment: Some(Attachment::Configuration {
                size: encoded.len() as u64,
                hash: Hash::of(&encoded),
            }),
        };
        let mut bytes = Vec::new();
        proposal.write(&mut bytes)?;
        fs::write(site.operator.path("proposal"), [&bytes[..], &encoded].concat())?;
        let output = site.operator.run("approve proposal --policy policy.toml");
        Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
    }
}

fn signed_files(site: &Site) -> anyhow::Result<ConfigurationFiles> {
    let home = Home::at(Some(&site.operator.path("home")))?;
    let store = Store::open_reader(&home.store_path(), StoreOptions::default())?;
    let fabric = Fabric::of(store, home.trust_root()?)?;
    model::settings::configuration_files(&fabric.store, &fabric.settings()?)
}

/// Makes the fabric with the contents of this `number`.
fn site(name: &'static str, number: usize) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    site.build("node")?;
    site.build("gpu")?;
    site.run("image release gpu")?;
    for directory in ["db", "gpu"] {
        fs::create_dir_all(site.operator.path("configuration").join(directory))?;
    }
    for (name, contents) in SECRETS {
        site.write(name, contents[number])?;
    }
    site.write("gpu/token", "the team's own")?;
    site.configure(CLUSTER)?;
    fs::write(site.operator.path("policy.toml"), block_with("docs/07-security/07-ci.md", "changes = "))?;
    site.up()?;
    // The files may undo the proposer's own changes, and those of nobody else.
    let first = Attempt { lines: "group.gpu.vars.first = 1".into(), files: Vec::new(), options: Vec::new() };
    let (status, messages) = first.send(&site)?;
    ensure!(status == Some(0), "{messages}");
    Ok(Some(site))
}

#[test]
fn no_proposals_tell_two_fabrics_apart_that_differ_in_secrets_outside_of_the_policy() -> anyhow::Result<()> {
    let Some(sites) = site("secrecy-a", 0)?.zip(site("secrecy-b", 1)?).map(<[Site; 2]>::from) else {
        return Ok(());
    };
    // Ids and keys come from random keys and signatures, and the times from the clock.
    let accidental = Regex::new(r"\b[0-9a-f]{8,}\b|\d{4}-\d\d-\d\dT[0-9:]+Z")?;
    let seed = std::env::var("SEED").map_or(Ok(0), |seed| seed.parse())?;
    let mut rng = Rng::with_seed(seed);
    let mut approved = 0;
    let mut refused = 0;
    for _ in 0..120 {
        let attempt = Attempt::draw(&mut rng);
        let [first, second] = sites.each_ref().map(|site| attempt.send(site));
        let [first, second] = [first?, second?]
            .map(|(status, messages)| (status, accidental.replace_all(&messages, "_").into_owned()));
        assert_eq!(first, second, "SEED={seed}: {attempt:?}");
        let (status, messages) = first;
        ensure!(
            !messages.contains(|letter: char| letter.is_control() && letter != '\n'),
            "{attempt:?}: {messages:?}"
        );
        *(if status == Some(0) { &mut approved } else { &mut refused }) += 1;
    }
    ensure!(approved > 20 && refused > 20, "{approved} approved, {refused} refused");

    for (number, site) in sites.iter().enumerate() {
        site.run("config get active")?;
        for (name, contents) in SECRETS {
            assert_eq!(fs::read_to_string(site.operator.path("active").join(name))?, contents[number]);
        }
        assert_eq!(site.operator.json("log --refused")?.as_array().map(Vec::len), Some(refused));
    }
    Ok(())
}
