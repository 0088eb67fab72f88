//! Commands work on the fabric of the service, or say that the node runs another one.

use std::fs;

use testkit::parts::done;
use testkit::this_program;

use super::{init, start, up, wait_configured};
use testkit::operator::Operator;

#[test]
fn commands_follow_the_settings_of_the_service_and_notice_another_fabric() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("service", false)? else { return Ok(()) };
    let _node = up(&ann, &ann_host, "10.77.0.11")?;
    // An installation with a prefix of its own.
    let prefix = Operator::new(this_program(), link.lab.directory().join("prefix"))?;
    for directory in ["bin", "lib/systemd/system"] {
        fs::create_dir_all(prefix.path(directory)).unwrap();
    }
    let program = prefix.path("bin/bootfabric");
    let settings = prefix.path("settings");
    testkit::parts::run(std::process::Command::new("install").arg(this_program()).arg(&program));
    let unit = include_str!("../../../../packaging/bootfabric-up.service")
        .replace("@SETTINGS@", settings.to_str().unwrap());
    fs::write(prefix.path("lib/systemd/system/bootfabric-up.service"), unit).unwrap();
    let home = ann.path("home");
    let state = ann.path("state");
    fs::write(
        settings,
        format!("BOOTFABRIC_DIR={}\nBOOTFABRIC_STATE='{}'\n", home.display(), state.display()),
    )
    .unwrap();
    fs::write(prefix.path("a.toml"), "all.timezone = 'Europe/Berlin'").unwrap();
    let installed = prefix.using(program);
    let set = "config set --yes a.toml";
    done(
        &installed.command(set).env_remove("BOOTFABRIC_DIR").env_remove("BOOTFABRIC_STATE").output().unwrap(),
    );
    wait_configured(&ann, "Berlin")?;

    // The environment takes precedence.
    init(&installed, false)?;
    let beside = |arguments: &str| {
        let output = installed.command(arguments).env_remove("BOOTFABRIC_STATE").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("runs another fabric"), "{output:?}");
        output.status.success()
    };
    assert!(beside(set));
    assert!(!beside("config status --wait"));
    assert!(!beside("rollout start test@2 --yes"));
    Ok(())
}
