//! A rollout that the last release has begun.

use testkit::this_program;

use super::cluster::Trial;

#[test]
fn new_nodes_complete_a_rollout_that_the_last_release_has_half_done() -> anyhow::Result<()> {
    let old = crate::network::released::last_release()?;
    let Some(mut trial) = Trial::with_program("half", 3, &old)? else { return Ok(()) };
    trial.operator.using(&old).done(&trial.words("test@2", &[]))?;
    trial.reboot("m01")?;
    trial.reaches("m02", "restarting")?;
    trial.shows(1, "m02  drained, waiting for its reboot")?;

    // One machine is healthy, one is drained, and one waits.
    trial.cluster.program = this_program().into();
    for name in ["m01", "m02", "m03"] {
        trial.restart_node(name)?;
    }
    trial.hang("m02")?;
    trial.reset("m02")?;
    trial.reboot("m03")?;
    trial.shows(0, "3 of 3 healthy")?;
    trial.logs(&["drain m01", "resume m01", "drain m02", "resume m02", "drain m03", "resume m03"])
}
