//! The scripts of the guide for Slurm's power saving.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use testkit::operator::Operator;
use testkit::parts::{failed, succeeded};
use testkit::this_program;

use super::mock::{self, Mock, PASSWORD, Tls, Vendor};
use super::{configure, store};
use crate::repository::manual::block_with;

const PAGE: &str = "docs/06-operations/08-power.md";

#[test]
fn the_scripts_of_the_guide_suspend_and_resume_a_list_of_nodes_without_a_question() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    // For more than three machines, the commands would ask.
    let mocks = [(); 5].map(|()| Mock::start(Vendor::Plain, &key, true));
    configure(
        &operator,
        mocks.iter().map(|mock| mock.port),
        "group.compute = {}\nnode.'n[1-3,5]'.group = 'compute'\n",
    );
    store(&operator, "all", PASSWORD);
    operator.write("slurm.toml", block_with(PAGE, "changes = "));
    // `team/through_ssh.rs` has the real sshd.
    operator.write("bin/ssh", "#!/bin/sh\nBOOTFABRIC_DIR=home exec bootfabric approve --policy slurm.toml\n");
    std::fs::set_permissions(operator.path("bin/ssh"), PermissionsExt::from_mode(0o755)).unwrap();
    let path = format!(
        "{}:{}:/usr/bin:/bin",
        operator.path("bin").display(),
        Path::new(this_program()).parent().unwrap().display()
    );
    let run = |command: &str, machines: &str| {
        operator.write("script", block_with(PAGE, command));
        let mut script = operator.tool("sh");
        script.args(["script", machines]).env("PATH", &path).env("BOOTFABRIC_DIR", "none").output().unwrap()
    };
    let did = || mocks.each_ref().map(|mock| mock.state().did.join(" "));

    insta::assert_snapshot!(failed(&run("--reason idle", "n[3-4]")));
    assert_eq!(did(), [""; 5]);
    assert_eq!(succeeded(&run("--reason idle", "n[1-3,5]")), "n[1-3,5]: switched off\n");
    assert_eq!(did(), ["off", "off", "off", "", "off"]);
    assert!(operator.printed("log").unwrap().contains("marked off (for slurm: idle)"));
    succeeded(&run("power cycle --propose", "n[1-3,5]"));
    assert_eq!(did(), ["off on", "off on", "off on", "", "off on"]);
    assert!(operator.printed("log").unwrap().contains("marked on (for slurm)"));
}
