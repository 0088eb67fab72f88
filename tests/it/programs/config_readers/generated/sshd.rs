//! Generated configurations of the ssh server, judged by `sshd -T`.

use std::process::Command;

use testkit::link::Link;

use super::{Dice, Image, Seeds};
use crate::programs::config_readers::machine::{judge, printed};

const OURS: &str = "/etc/ssh/authorized_keys.d/%u";
const INCLUDES: [&str; 4] = [
    "/etc/ssh/sshd_config.d/*.conf",
    "sshd_config.d/*",
    "site.conf sshd_config.d/??-*.conf",
    "sshd_config.d/[0-9]*.conf",
];
const PLACES: [&str; 6] = [
    "none",
    ".ssh/authorized_keys",
    "%h/.ssh/authorized_keys /keys/%u",
    "/keys/%u",
    "\"/site keys/%u\"",
    OURS,
];
const CRITERIA: [&str; 9] = [
    "all",
    "User ann",
    "user a*,!ann",
    "User ?nn,git",
    "User root",
    "Group sudo",
    "Group *,!sudo",
    "User ann Group ann",
    "Address 192.0.2.0/24",
];

fn line(dice: &mut Dice, keyword: &str, values: &[&str]) -> String {
    let keyword = dice.pick(&[
        keyword.to_owned(),
        keyword.to_lowercase(),
        format!("  {keyword}"),
        format!("#{keyword}"),
    ]);
    let space = dice.pick(&[" ", " ", "\t", "=", " = "]);
    let end = dice.pick(&["\n", "\n", " # why\n", "\r\n"]);
    format!("{keyword}{space}{}{end}", dice.pick(values))
}

fn lines(dice: &mut Dice, most: usize) -> Vec<String> {
    dice.many(0, most, |dice| match dice.one_in(3) {
        true => line(dice, "Match", &CRITERIA),
        false => line(dice, "AuthorizedKeysFile", &PLACES),
    })
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(link) = Link::new("any-sshd")? else { return Ok(()) };
    let host = link.lab.host("n1", &link.switch)?;
    let host_key = link.lab.directory().join("host-key");
    printed(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&host_key))?;
    seeds.each(|dice| {
        let mut main = lines(dice, 3);
        let at = if dice.one_in(3) { dice.below(main.len() + 1) } else { 0 };
        main.insert(at, line(dice, "Include", &INCLUDES));
        let mut files = vec![("/etc/ssh/sshd_config".to_owned(), main.concat())];
        for name in dice
            .some(3, &["site.conf", "sshd_config.d/00-a.conf", "sshd_config.d/50-b.conf", "sshd_config.d/c"])
        {
            files.push((format!("/etc/ssh/{name}"), lines(dice, 2).concat()));
        }
        files.iter().for_each(|(path, text)| dice.note(path, text));
        files.push(("/run/sshd/.keep".into(), String::new()));
        let image = Image::new(&files)?;
        let places = |user: &str| -> anyhow::Result<String> {
            let connection = format!("user={user},host=a,addr=10.77.0.9");
            let shown =
                printed(judge(&host, image.root(), &["sshd", "-T", "-C", &connection, "-h"]).arg(&host_key))?;
            Ok(shown
                .lines()
                .find_map(|line| line.strip_prefix("authorizedkeysfile "))
                .unwrap_or_default()
                .into())
        };
        let of_site = |places: String| places.replace(OURS, "").replace("none", "").trim().to_owned();
        let before = of_site(places("root")?);
        let problems =
            image.configure(&format!("users.ann = {{admin = {}, ssh-keys = 'key'}}", dice.one_in(2)))?;
        assert_eq!(of_site(places("root")?), before);
        let places = places("ann")?;
        let files = places.replace("%h/", "").replace(".ssh", "/home/ann/.ssh").replace("%u", "ann");
        let works = files
            .split(' ')
            .any(|file| std::fs::read(image.path(file)).is_ok_and(|content| content == b"key\n"));
        assert_eq!(works, problems.is_empty(), "{places}: {problems:?}");
        Ok(())
    })
}
