//! Generated configurations of chrony, judged by the sources that a running `chronyd` lists.

use anyhow::Context;

use super::{Dice, Image, Seeds};
use crate::programs::config_readers::machine::{judge, printed};
use testkit::link::Link;
use testkit::{TIMEOUT, eventually};

const CONFIG: &str = "/etc/chrony/chrony.conf";
const DIRECTIVES: [(&str, &str); 9] = [
    ("sourcedir", "/etc/chrony/sources.d"),
    ("sourcedir", "/run/chrony-dhcp /etc/chrony/sources.d/"),
    ("confdir", "/etc/chrony/conf.d"),
    ("include", "/etc/chrony/conf.d/*.conf"),
    ("include", "/etc/chrony/sources.d/[a-z]*"),
    ("server", "127.0.0.2 iburst"),
    ("server", "127.0.0.23"),
    ("server", "127.0.0.3"),
    ("makestep", "1 3"),
];

fn text(dice: &mut Dice, directives: &[(&str, &str)]) -> String {
    let line = |dice: &mut Dice| {
        let (keyword, value) = dice.pick(directives);
        let keyword = if dice.one_in(4) { keyword.to_uppercase() } else { keyword.to_owned() };
        let start = dice.pick(&["", "", "", "  ", "#", "! "]);
        format!("{start}{keyword}{}{value}{}", dice.pick(&[" ", "\t "]), dice.pick(&["\n", " \r\n"]))
    };
    dice.many(0, 3, line).concat()
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(link) = Link::new("any-chrony")? else { return Ok(()) };
    let host = link.lab.host("n1", &link.switch)?;
    // `tests/setup.sh` may have unpacked it beside the server.
    let unpacked = model::paths::assets_directory().join("servers/chrony/usr/bin/chronyc");
    let chronyc = if unpacked.exists() { unpacked } else { "chronyc".into() };
    seeds.each(|dice| {
        let files = [
            (
                CONFIG.to_owned(),
                format!("pidfile /run/chronyd.pid\nbindcmdaddress /\n{}", text(dice, &DIRECTIVES)),
            ),
            (
                "/etc/chrony/conf.d/site.conf".into(),
                text(dice, &[&DIRECTIVES[..2], &DIRECTIVES[5..]].concat()),
            ),
            ("/etc/chrony/sources.d/none.sources".into(), String::new()),
            ("/usr/sbin/chronyd".into(), String::new()),
        ];
        files.iter().for_each(|(path, text)| dice.note(path, text));
        let servers = dice.pick(&[&["127.0.0.2"][..], &["127.0.0.2", "127.0.0.3"]]);
        let sources = dice.pick(&["", "time-sources = '/etc/chrony/conf.d/own.conf'"]);
        let all = format!("ntp = {servers:?}\n{sources}");
        dice.note("[all]", &all);
        let image = Image::new(&files)?;
        let problems = image.configure(&all)?;
        // With `-x`, chrony leaves the clock alone.
        let mut chronyd = judge(&host, image.root(), &["chronyd", "-x", "-d", "-u", "root", "-f", CONFIG]);
        let server = host.spawn("chronyd", &mut chronyd)?;
        let ask = || printed(host.command(&chronyc).args(["-n", "-c", "-h", "127.0.0.1", "sources"])).ok();
        let listed = eventually("chrony's sources", TIMEOUT, ask).with_context(|| server.describe());
        server.terminate()?;
        server.wait(TIMEOUT)?;
        let listed = listed?;
        let works = servers.iter().all(|server| listed.contains(&format!(",{server},")));
        assert_eq!(works, problems.is_empty(), "{listed}{problems:?}");
        Ok(())
    })
}
