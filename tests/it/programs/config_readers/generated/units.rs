//! Units with generated `[Install]` sections and drop-ins, judged by `systemctl --root`.

use std::process::Command;

use super::{Dice, Image, Seeds};
use crate::programs::config_readers::machine::printed;
use crate::programs::config_readers::systemd::{OWN, VENDOR, assert_same_links, systemctl};

/// Returns a section `[Install]` for the units whose names begin with `name`.
fn section(dice: &mut Dice, name: &str) -> String {
    let line = |dice: &mut Dice| {
        let targets = [
            "a.target",
            "multi-user.target",
            "x-%p.target",
            "y-%j.target",
            "tree@%i.service",
            "box@.target",
            "%N.target",
        ];
        let (key, words): (&str, &[&str]) = match dice.below(10) {
            0..=3 => ("WantedBy", &targets),
            4 | 5 => ("RequiredBy", &targets),
            6 => (
                "Alias",
                &["NAME-nick.service", "NAME-nick@.service", "NAME-nick.socket", "%p-other.service"],
            ),
            7 => ("Also", &["NAME.socket", "%p.socket", "missing.socket"]),
            _ => return format!("DefaultInstance={}", dice.pick(&["main", "x-y", ""])),
        };
        let word = |dice: &mut Dice| {
            // systemd takes no quotes in `Also=`.
            let quote = if key == "Also" { "" } else { dice.pick(&["", "", "\"", "'"]) };
            format!("{quote}{}{quote}", dice.pick(words))
        };
        let value = dice.many(0, 2, word).join(dice.pick(&[" ", "\t", " \\\n  ", "\\\n# comment\n"]));
        format!("{}{key}{}{value}", dice.pick(&["", "", "  ", "#", "; "]), dice.pick(&["=", "=", " = "]))
    };
    let lines =
        dice.many(1, 3, line).join(dice.pick(&["\n", "\n\n", "\n[Unit]\nWantedBy=no.target\n[Install]\n"]));
    format!("[Install]\n{lines}\n").replace("NAME", name).replace('\n', dice.pick(&["\n", "\n", "\r\n"]))
}

/// Adds the files of a unit, and returns its name.
fn unit(dice: &mut Dice, name: &str, files: &mut Vec<(String, String)>) -> String {
    let (file, unit) = dice.pick(&[("", ""), ("", ""), ("@", "@"), ("@", "@a-b")]);
    let file = format!("{name}{file}.service");
    let unit = format!("{name}{unit}.service");
    let mut paths = vec![format!("{}/{file}", dice.pick(&[VENDOR, VENDOR, OWN]))];
    paths.extend(dice.many(0, 2, |dice| {
        format!("{}/{}.d/{}.conf", dice.pick(&[VENDOR, OWN]), dice.pick(&[&file, &unit]), dice.below(2))
    }));
    for path in paths {
        let text = section(dice, name);
        dice.note(&path, &text);
        files.push((path, text));
    }
    files.push((format!("{VENDOR}/{name}.socket"), "[Install]\nWantedBy=sockets.target\n".into()));
    unit
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    seeds.each(|dice| {
        let mut files = vec![(format!("{OWN}/.keep"), String::new())];
        let units: Vec<String> =
            (0..8).map(|number| unit(dice, &format!("u-{number}"), &mut files)).collect();
        let entry = |unit: &String, state: &str| format!("units.'{unit}' = '{state}'\n");
        let enabled = |units: &[String]| units.iter().map(|unit| entry(unit, "enabled")).collect::<String>();

        // `systemctl` may leave links behind when it fails, and then even ends with status 0.
        let trial = Image::new(&files)?;
        let (valid, invalid): (Vec<_>, Vec<_>) = units.into_iter().partition(|unit| {
            let messages =
                printed(Command::new("systemctl").arg("--root").arg(trial.root()).args(["enable", unit]));
            // It ignores a missing unit in `Also=`, but reports that as a failure too.
            let is_refusal = |line: &str| line.contains("Failed") && !line.contains("auxiliary unit");
            messages.is_ok_and(|messages| !messages.lines().any(is_refusal))
        });
        let problems = Image::new(&files)?.configure(&enabled(&invalid))?.concat();
        for unit in &invalid {
            assert!(problems.contains(unit), "systemctl refuses {unit}: {problems}");
        }

        let ours = Image::new(&files)?;
        let theirs = Image::new(&files)?;
        let mut problems = ours.configure(&enabled(&valid))?;
        // `systemctl` only warns of these.
        problems.retain(|problem| !problem.contains("no [Install] section"));
        assert!(valid.iter().all(|unit| systemctl(theirs.root(), "enable", unit)));
        assert_same_links(ours.root(), theirs.root())?;
        assert_eq!(problems, [""; 0]);

        let mut all = String::new();
        for unit in &valid {
            let may_mask = !ours.path(&format!("{OWN}/{unit}")).exists();
            let (verb, state) =
                if may_mask && dice.one_in(3) { ("mask", "masked") } else { ("disable", "disabled") };
            assert!(systemctl(theirs.root(), verb, unit), "{verb} {unit}");
            all += &entry(unit, state);
        }
        dice.note("then", &all);
        assert_eq!(ours.configure(&all)?, [""; 0]);
        assert_same_links(ours.root(), theirs.root())
    })
}
