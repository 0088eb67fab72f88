//! A replaced machine leaves no trace in later rollouts, as `docs/06-operations/06-servers.md` says.

use anyhow::ensure;
use serde_json::Value;

use testkit::built_root::Site;
use testkit::operator::each;

const OLD: &str = "52:54:00:00:00:12";
const NEW: &str = "52:54:00:00:00:22";

#[test]
fn a_machine_that_is_replaced_after_a_reboot_holds_up_no_rollout() -> anyhow::Result<()> {
    let Some(site) = Site::new("replaced", "--private")? else { return Ok(()) };
    site.build("node")?;
    site.configure(&format!("node.n1.mac = '52:54:00:00:00:11'\nnode.n2.mac = '{OLD}'\n"))?;
    site.up()?;
    let first = site.boot("n1", 11)?;
    let old = site.boot("n2", 12)?;
    site.build("node")?;

    // The boot server's last record of the old machine says that it is down. That counts again after the revocation.
    site.run("reboot n2 --yes --no-wait")?;
    let old = site.reboot_when_asked(old)?;
    site.operator.wait("rollout status", |all| all[0]["machines"][0]["state"] == "healthy")?;
    old.power_off()?;
    site.explains("n2", |machine| machine["up"] != true)?;
    site.run("mark repair n2")?;

    let (replaced, new) = std::thread::scope(|scope| {
        let words = format!("config replace n2 {NEW} configuration --yes --timeout 60");
        let operator = &site.operator;
        let replace = scope.spawn(move || operator.done(&words));
        let new = site.boot_unadmitted("spare", 22);
        (replace.join().unwrap(), new)
    });
    let _new = new?;
    let messages = replaced?;
    ensure!(messages.contains("the mark `repair` ends with the old hardware: n2"), "{messages}");
    site.explains("n2", |machine| machine["id"] == NEW && machine["state"] == "running")?;
    let status = site.operator.json("status")?;
    ensure!(each(&status["machines"]).all(|machine| machine["mac"] != OLD), "{status}");
    site.run("reboot n1 --dry-run")?;

    let started: Value = serde_json::from_str(&site.run("rollout start node@2 --yes --json")?)?;
    ensure!(each(&started["rollout"]["machines"]).count() == 2, "{started}");
    first.wait_for_shutdown()
}
