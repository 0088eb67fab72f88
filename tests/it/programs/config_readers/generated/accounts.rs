//! Series of changes to users and groups, judged by `pwck`, `grpck`, `id` and `visudo`.

use std::collections::BTreeSet;
use std::process::Command;

use super::{Dice, Seeds};
use crate::programs::config_readers::machine::{Machine, printed};

const IMAGE: [(&str, &str); 5] = [
    ("/etc/passwd", "root:x:0:0::/:/bin/sh\nold:x:1000:100::/:/bin/sh\nlocked:x:1001:100::/:/bin/sh\n"),
    ("/etc/shadow", "root:*:19000::::::\nold:$6$a$b:19000::::::\nlocked:!:19000::::::\n"),
    ("/etc/group", "root:x:0:\nsudo:x:27:\nusers:x:100:\nvideo:x:44:old\n"),
    ("/etc/gshadow", "root:*::\nsudo:*::\nusers:*::\nvideo:*::old\n"),
    ("/etc/sudoers", "%sudo ALL=(ALL:ALL) ALL\n@includedir /etc/sudoers.d\n"),
];
const USERS: [&str; 8] = ["old", "locked", "ann", "a.b-c", "_svc", "host$", "hpc", "uALL"];

struct User {
    entry: String,
    name: &'static str,
    /// All its groups, the primary one first.
    groups: Vec<&'static str>,
    needs_no_password: bool,
}

fn user(dice: &mut Dice, name: &'static str, known: &[&'static str]) -> User {
    let is_admin = dice.one_in(2);
    let hash = dice.pick(&[None, None, Some("$6$c$d"), Some("!")]);
    let primary = dice.one_in(3).then(|| dice.pick(known));
    let more = dice.many(0, 3, |dice| dice.pick(known));
    let mut fields = vec![format!("admin = {is_admin}"), format!("groups = {more:?}")];
    fields.extend(primary.map(|group| format!("group = '{group}'")));
    fields.extend(hash.map(|hash| format!("password-hash = '{hash}'")));
    fields.extend(
        dice.some(4, &["comment = 'Ä: b, c'", "shell = '/bin/busybox'"]).into_iter().map(String::from),
    );
    let mut groups = vec![primary.unwrap_or(if USERS[..2].contains(&name) { "users" } else { name })];
    groups
        .extend(more.into_iter().chain(is_admin.then_some("sudo")).chain((name == "old").then_some("video")));
    let needs_no_password = is_admin && hash.map_or(name != "old", |hash| hash == "!");
    User { entry: format!("users.'{name}' = {{{}}}\n", fields.join(", ")), name, groups, needs_no_password }
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("any-users", &IMAGE)? else { return Ok(()) };
    seeds.each(|dice| {
        for _ in 0..2 {
            let own = dice.some(2, &["hpc", "g.1", "ann"]);
            let known = [&own[..], &["users", "video", "sudo"]].concat();
            let users: Vec<User> =
                dice.some(2, &USERS).into_iter().map(|name| user(dice, name, &known)).collect();
            let groups = own.iter().map(|name| format!("groups.'{name}' = {{}}\n"));
            let mut all: String = groups.chain(users.iter().map(|user| user.entry.clone())).collect();
            // Two equal texts would make one configuration.
            all += &format!("# {}\n", dice.below(1 << 30));
            dice.note("[all]", &all);
            assert_eq!(machine.apply(&all)?, [""; 0]);
            for program in ["pwck", "grpck"] {
                printed(Command::new(program).args(["--read-only", "--root"]).arg(&machine.root))?;
            }
            printed(&mut machine.judge(&["visudo", "--check", "--strict", "--file=/etc/sudoers"]))?;
            let mut ask = machine.judge(&["sh", "-ec", "for user; do id -Gn \"$user\"; done", "id"]);
            let shown = printed(ask.args(users.iter().map(|user| user.name)))?;
            let rules = machine.read("/etc/sudoers.d/bootfabric");
            for (User { name, groups, needs_no_password, .. }, line) in users.iter().zip(shown.lines()) {
                assert_eq!(line.split(' ').next(), Some(groups[0]), "{name}");
                assert_eq!(BTreeSet::from_iter(line.split(' ')), groups.iter().copied().collect(), "{name}");
                let has_rule = rules.lines().any(|rule| rule.split(' ').next() == Some(name));
                assert_eq!(has_rule, *needs_no_password, "{name}: {rules}");
            }
        }
        machine.apply("")?;
        IMAGE.iter().for_each(|(path, text)| assert_eq!(machine.read(path), *text));
        Ok(())
    })
}
