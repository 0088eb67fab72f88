//! Generated lists of machines and their groups, judged by `nodeset` and `ansible-inventory`.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::names::expand;
use serde_json::Value;
use testkit::operator::Operator;
use testkit::parts::succeeded;
use testkit::this_program;

use super::{Dice, Seeds};

/// Returns numbers in brackets, none of them twice.
fn numbers(dice: &mut Dice) -> String {
    let width = dice.pick(&[1, 1, 2, 3]);
    let mut next = dice.pick(&[0, 1, 7, 97]);
    let range = |dice: &mut Dice| {
        let first = next;
        let last = next + dice.below(5);
        next = last + 1 + dice.below(3);
        match dice.below(4) {
            0 => format!("{first:0width$}"),
            1 => format!("{first:0width$}-{last:0width$}/{}", 1 + dice.below(3)),
            _ => format!("{first:0width$}-{last:0width$}"),
        }
    };
    format!("[{}]", dice.many(1, 3, range).join(","))
}

/// Returns a list whose names all begin with the letters of `number`, and differ from each other.
fn list(dice: &mut Dice, number: u8) -> String {
    let prefix = String::from_iter([b'a' + number / 26, b'a' + number % 26].map(char::from));
    let pattern = |dice: &mut Dice, stem: &str| match dice.below(5) {
        // No host name ends with a dash.
        0 => format!("{prefix}{stem}{}", dice.pick(&["", "1", "007"])).trim_end_matches('-').to_owned(),
        1 => format!("{prefix}{stem}{}{}{}", numbers(dice), dice.pick(&["n", "-", "-x"]), numbers(dice)),
        _ => format!("{prefix}{stem}{}{}", numbers(dice), dice.pick(&["", "", "-ib", "b2"])),
    };
    let stems = ["n", "gpu-", "R1c"];
    let count = 1 + dice.below(stems.len());
    stems[..count].iter().map(|stem| pattern(dice, stem)).collect::<Vec<_>>().join(",")
}

pub(super) fn host_lists(seeds: Seeds) -> anyhow::Result<()> {
    let operator = Operator::with_fabric("");
    seeds.each(|dice| {
        let written = (0..40).map(|number| list(dice, number)).collect::<Vec<_>>().join(",");
        dice.note("list", &written);
        let theirs = succeeded(&operator.tool("nodeset").args(["--expand", &written]).output().unwrap());
        let theirs: BTreeSet<&str> = theirs.split_whitespace().collect();
        let assert_names = |list: &str, expected: &BTreeSet<&str>| {
            let ours = expand(list).unwrap();
            let different = &ours.iter().map(String::as_str).collect() ^ expected;
            assert!(different.is_empty() && ours.len() == expected.len(), "{different:?} in {list}");
        };
        assert_names(&written, &theirs);
        // The reverse: what `nodeset` prints for some of these names.
        let some = dice.some(2, &Vec::from_iter(theirs));
        let folded = succeeded(
            &operator
                .tool("nodeset")
                .args([&["--fold", dice.pick(&["--autostep=3", "--autostep=99"])], &some[..]].concat())
                .output()
                .unwrap(),
        );
        assert_names(folded.trim(), &some.into_iter().collect());
        Ok(())
    })
}

pub(super) fn inventories(seeds: Seeds) -> anyhow::Result<()> {
    const GROUPS: [&str; 8] = ["compute", "gpu-a100", "2nd", "_x", "Login", "vars", "hosts", "children"];
    let operator = Operator::with_fabric("");
    operator.write("script", format!("#!/bin/sh\nexec {} inventory \"$@\"\n", this_program()));
    operator.shell("chmod +x script");
    seeds.each(|dice| {
        let mut text: String = GROUPS.iter().map(|group| format!("[group.{group}]\n")).collect();
        let mut members = BTreeMap::<_, BTreeSet<String>>::new();
        let mut addresses = BTreeMap::new();
        for number in 0..6 {
            let list = format!("{},z{number}z[1]", list(dice, number));
            let groups = dice.some(3, &GROUPS);
            let names = expand(&list).unwrap();
            text += &format!("[node.'{list}']\ngroup = {groups:?}\n");
            if dice.one_in(2) && addresses.len() + names.len() < 500 {
                let address = |index| {
                    std::net::Ipv4Addr::from_bits(0x0a4d_0002 + u32::try_from(index).unwrap()).to_string()
                };
                let own: Vec<String> = (addresses.len()..).take(names.len()).map(address).collect();
                text += &format!("address = {own:?}\n");
                addresses.extend(names.iter().cloned().zip(own));
            }
            for group in groups.iter().chain(groups.is_empty().then_some(&"ungrouped")) {
                members.entry(*group).or_default().extend(names.iter().cloned());
            }
        }
        dice.note("cluster.toml", &text);
        operator.write("cluster.toml", text);
        operator.done("config set --yes cluster.toml").unwrap();
        operator.write("hosts", operator.printed("inventory").unwrap());
        let source = dice.pick(&["hosts", "script"]);
        let read: Value =
            serde_json::from_str(&operator.shell(&format!("ansible-inventory -i {source} --list")))?;
        for group in GROUPS.into_iter().chain(["ungrouped"]) {
            let theirs: Option<BTreeSet<String>> = serde_json::from_value(read[group]["hosts"].clone())?;
            assert_eq!(theirs.as_ref(), members.get(group), "{group} in {source}");
        }
        let variables = read["_meta"]["hostvars"].as_object().into_iter().flatten();
        let theirs = variables
            .filter_map(|(name, own)| Some((name.clone(), own["ansible_host"].as_str()?.to_owned())));
        assert_eq!(theirs.collect::<BTreeMap<_, _>>(), addresses, "{source}");
        Ok(())
    })
}
