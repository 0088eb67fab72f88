//! `docs/05-storage/04-state.md`: kept data keep their owner.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::process::Command;

use anyhow::ensure;

use super::{NETWORK, ORIGIN, fabric_of};
use crate::repository::manual::block_with;
use testkit::link::Link;
use testkit::operator::{Operator, PARTS};
use testkit::parts::run;

/// Writes a root whose services have these ids.
fn write_services(operator: &Operator, services: &[(&str, u32)]) -> anyhow::Result<()> {
    let mut users = "root:x:0:0::/root:/bin/sh\n".to_owned();
    let mut groups = "root:x:0:\n".to_owned();
    for (name, id) in services {
        users += &format!("{name}:x:{id}:{}:Zoë:/nonexistent:/bin/false\n", id + 10);
        groups += &format!("{name}:x:{}:\n", id + 10);
        let directory = operator.path(&format!("root/var/lib/{name}"));
        fs::create_dir_all(&directory)?;
        chown(&directory, Some(*id), Some(id + 10))?;
        fs::set_permissions(directory, fs::Permissions::from_mode(0o2750))?;
    }
    operator.write("root/etc/passwd", users);
    Ok(fs::write(operator.path("root/etc/group"), groups)?)
}

#[test]
fn a_version_that_changes_the_owner_of_kept_data_is_refused_and_the_remedy_works() -> anyhow::Result<()> {
    let Some(link) = Link::new("owners")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    let build = format!("image build {PARTS} --fast --name node");
    write_services(&operator, &[("etcd", 101)])?;
    operator.done(&build)?;
    operator.set_configuration(&block_with("docs/05-storage/04-state.md", "[node.db1.scratch.state]"))?;
    operator.up_on(&link.host("origin", &format!("{ORIGIN}/25"))?)?;

    write_services(&operator, &[("chrony", 101), ("etcd", 1002)])?;
    operator.done(&build)?;
    let commands = ["image release node@2", "rollout start node@2 --yes", "rollout start node@2 --dry-run"];
    insta::assert_snapshot!("other_owner", commands.map(|words| operator.transcript(words)).concat());

    // In a bootc image, the content comes under another name.
    fs::hard_link(operator.path("root/etc/passwd"), operator.path("root/a-object"))?;
    run(operator.other("tar").args(["--sort=name", "-cf", "root.tar", "-C", "root", "."]));
    for source in ["root", "root.tar"] {
        operator.done(&format!(
            "{} --ids-from node@1",
            build.replace(" root --kernel", &format!(" {source} --kernel"))
        ))?;
        operator.done("image release node")?;
        let squashfs = operator.path(&format!("{source}.squashfs"));
        operator.done(&format!("image export node --blob root -o {}", squashfs.display()))?;
        let read = |option: &str, path: &str| {
            String::from_utf8(
                Command::new("unsquashfs").arg(option).arg(&squashfs).arg(path).output().unwrap().stdout,
            )
        };
        for (name, uid, gid) in [("etcd", 101, 111), ("chrony", 102, 112)] {
            assert!(
                read("-cat", "etc/passwd")?
                    .contains(&format!("{name}:x:{uid}:{gid}:Zoë:/nonexistent:/bin/false\n"))
            );
            assert!(read("-cat", "etc/group")?.contains(&format!("{name}:x:{gid}:\n")));
            assert!(read("-lln", &format!("var/lib/{name}"))?.contains(&format!("drwxr-s--- {uid}/{gid}")));
        }
    }
    write_services(&operator, &[("chrony", 101)])?;
    operator.done(&build)?;
    let why = operator.refused("image release node")?;
    ensure!(why.contains("user 101 from etcd to chrony"), "{why}");
    operator.done("image release node@2 --new-ids")?;

    // A damaged root must not keep machines on its version.
    let (_, release) = image::versions::find_built(&fabric_of(&operator)?, "node@2")?;
    let blob = operator.path(&format!("home/store/blobs/{}", release.root.blob));
    fs::File::options().write(true).open(blob)?.write_all_at(b"torn", 0)?;
    let why = operator.refused("image release node@1")?;
    ensure!(why.contains("--new-ids skips that"), "{why}");
    let text = fs::read_to_string(operator.path("cluster.toml"))?;
    operator.set_configuration(&format!("all.image = 'node@1'\n{text}")).map(drop)
}
