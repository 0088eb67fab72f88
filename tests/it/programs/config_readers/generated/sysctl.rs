//! Kernel parameters in all their spellings: a running machine and `systemd-sysctl` must set the same values.

use std::fs;

use super::{Dice, Seeds};
use crate::programs::config_readers::machine::{Machine, printed, put};

const INTERFACES: [&str; 4] = ["v0", "v-1", "v.2", "b_0.3.4"];
const PARAMETERS: [&str; 2] = ["arp_ignore", "tag"];
/// Files of the image that set parameters, too.
const OF_IMAGE: [&str; 4] = ["10-a.conf", "99-sysctl.conf", "local.conf", "Z.conf"];

/// Returns the name of a parameter, with dots or with slashes.
fn name(dice: &mut Dice) -> String {
    let interface = dice.pick(&INTERFACES);
    let parameter = dice.pick(&PARAMETERS);
    match dice.one_in(2) {
        true => format!("net/ipv4/conf/{interface}/{parameter}"),
        false => format!("net.ipv4.conf.{}.{parameter}", interface.replace('.', "/")),
    }
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("any-sysctl", &[("/etc/sysctl.d/.keep", "")])? else { return Ok(()) };
    for [one, other] in INTERFACES.as_chunks().0 {
        machine.host.namespace().ip(&["link", "add", one, "type", "veth", "peer", "name", other])?;
    }
    // Returns all values, and sets them to zero.
    let take = || {
        machine.host.run_in(|| {
            let files = INTERFACES.iter().flat_map(|interface| {
                PARAMETERS.map(|name| format!("/proc/sys/net/ipv4/conf/{interface}/{name}"))
            });
            let take = |file: String| Ok((fs::read_to_string(&file)?, fs::write(&file, "0").map(|()| file)?));
            files.map(take).collect::<std::io::Result<Vec<_>>>()
        })
    };
    seeds.each(|dice| {
        let entry = |dice: &mut Dice| {
            let value =
                dice.pick(&["N", "'N'", "' N '", "'0xN'"]).replace('N', &(1 + dice.below(8)).to_string());
            (format!("{}{}", dice.pick(&["", "", "-"]), name(dice)), value)
        };
        let entries: std::collections::BTreeMap<_, _> = dice.many(4, 10, entry).into_iter().collect();
        let all: String =
            entries.iter().map(|(name, value)| format!("sysctl.'{name}' = {value}\n")).collect();
        dice.note("[all]", &all);
        for file in OF_IMAGE {
            let lines =
                dice.some(3, &Vec::from_iter(entries.keys())).into_iter().map(|name| format!("{name}=9\n"));
            put(&machine.root, &[(format!("/etc/sysctl.d/{file}"), lines.collect::<String>())])?;
        }
        assert_eq!(machine.apply(&all)?, [""; 0]);
        let ours = take()??;
        assert!(ours.iter().any(|(value, _)| value != "0\n"));
        // Only the parameters of the machine's own network namespace.
        printed(&mut machine.judge(&["/lib/systemd/systemd-sysctl", "--prefix=/net/ipv4/conf"]))?;
        assert_eq!(ours, take()??);
        Ok(())
    })
}
