//! Old configurations leave a store in RAM, and stay in a store on a disk.

use anyhow::Context;
use fabric::store::{Store, StoreOptions};
use testkit::{TIMEOUT, eventually};

use super::set;
use testkit::rollouts::Cluster;

const CHANGES: usize = 24;
const KEPT: usize = 16;

#[test]
fn a_store_in_ram_keeps_the_last_sixteen_configurations() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::new("history", 1, |_| Vec::new())? else { return Ok(()) };
    let link = &cluster.link;
    let machine = &cluster.machines[0];
    // The last change returns to the text that leaves the log with it.
    for number in (0..CHANGES).chain([CHANGES - KEPT]) {
        let text = format!("change-{number}-");
        set(link, &cluster.origin, &[], &format!("all.files.'/etc/motd'.text = '{text}'\n"))?;
        eventually("the change on the machine", TIMEOUT, || {
            machine.read("/etc/motd").starts_with(&text).then_some(())
        })?;
    }
    let held = |store: &str| -> anyhow::Result<Vec<usize>> {
        let store = Store::open_reader(&link.lab.directory().join(store), StoreOptions::default())?;
        let objects = store.objects()?.into_iter().filter_map(|id| store.object(&id));
        let texts: Vec<_> = objects.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).collect();
        let is_held = |number: &usize| texts.iter().any(|text| text.contains(&format!("change-{number}-")));
        Ok((0..CHANGES).filter(is_held).collect())
    };
    let last: Vec<_> = (CHANGES - KEPT..CHANGES).collect();
    eventually("only the last configurations", TIMEOUT, || {
        held("m01.store").ok().filter(|held| *held == last)
    })
    .with_context(|| format!("{:?}", held("m01.store")))?;
    assert_eq!(held("origin.own/store")?.len(), CHANGES);
    Ok(())
}
