//! The releases of Debian from recipes, the layout of bootc, and the guide's `Containerfile`s.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use model::event::Event;

use super::stand_in::StandIn;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{Boot, Cluster, STEP_DEADLINE};
use testkit::parts::has;
use testkit::parts::{done, run};
use testkit::{eventually, this_program};

const RECIPE: &str = r#"
name = "debian"
commands = ["passwd --delete root", "printf 'PermitRootLogin yes\nPermitEmptyPasswords yes\n' >/etc/ssh/sshd_config.d/lab.conf"]
"#;

const PACKAGES: &str = "'systemd-sysv', 'udev', 'dbus', 'iproute2', 'kmod', 'openssh-server'";

fn make_bootc(directory: &Path) -> anyhow::Result<PathBuf> {
    let root = directory.join("bootc.tar");
    StandIn::Bootc.make(&Assets::find(Path::new(this_program()))?.root(RootKind::Debian)?, &root)?;
    Ok(root)
}

/// Builds `source`, boots it with a configuration, and checks that the machine has applied all of that.
/// Returns the versions of its kernel and of its Debian, and `bootfabric` if its SELinux policy has that module.
fn boots(cluster: Cluster, source: &Path, stand_in: Option<StandIn>) -> anyhow::Result<String> {
    let home = cluster.lab().directory().join("origin.home");
    let text = cluster.lab().directory().join("all.toml");
    let fields = stand_in.map_or_default(StandIn::fields);
    fs::write(
        &text,
        format!(
            "[all]\nusers.ann.uid = 1234\nfiles.'/root/a'.text = 'a'\nfiles.'/opt/site/b'.text = 'b'\n{fields}"
        ),
    )?;
    let operate = |words: &[&str], path: &Path| {
        run(Command::new(this_program()).args(words).arg(path).env("BOOTFABRIC_DIR", &home))
    };
    operate(&["init", "--fabric"], &home);
    let arguments = stand_in.map_or_default(StandIn::kernel_args);
    let line = Assets::kernel_cmdline(&format!("{arguments} bootfabric.hash=no"));
    operate(
        &["image", "build", "--name", "debian", "--fast", "--modules", "virtio", "--cmdline", &line],
        source,
    );
    operate(&["config", "set", "--yes"], &text);
    let origin = cluster.start_host("origin", home.clone(), &[])?;
    let bench = Debian { cluster, origin };
    let machine = bench.cluster.power_on_as(&bench.origin.direct("a", 61, "")?.memory_mib(1024))?;
    let Event::Configured { problems, .. } = machine.wait_for("configured")? else {
        anyhow::bail!("another event")
    };
    ensure!(problems.is_empty(), "{problems:?}");
    machine.wait_for("took-over")?;
    bench.sound(&machine)?;
    if let Some(stand_in) = stand_in {
        stand_in.check(&bench, &machine)?;
    }
    assert_eq!(bench.ssh(&machine, "cat /root/a /opt/site/b; stat -c %U /home/ann")?, "abann");
    let versions = bench.ssh(
        &machine,
        "echo $(uname -r) $(cat /etc/debian_version) $(ls /var/lib/selinux/*/active/modules/400)",
    )?;
    bench.log(&versions);
    Ok(versions)
}

/// Returns what [`boots`] does; `None` where labs cannot run.
fn recipe_boots(name: &'static str, fields: &str, more_packages: &str) -> anyhow::Result<Option<String>> {
    let Some(cluster) = Cluster::in_test(Path::new(this_program()), name, RootKind::Debian, Boot::Bios)?
    else {
        return Ok(None);
    };
    let recipe = cluster.lab().directory().join("node.toml");
    fs::write(&recipe, format!("{fields}\npackages = [{PACKAGES}, {more_packages}]{RECIPE}"))?;
    boots(cluster, &recipe, None).map(Some)
}

// `roots` builds and boots recipes for Debian 12 and 13.
#[test]
#[ignore = "archive: the result depends on today's backports"]
fn debian_13_boots_with_the_kernel_of_its_backports() -> anyhow::Result<()> {
    let fields = "suite = 'trixie'\nkernel = 'linux-image-cloud-amd64/trixie-backports'\n\
                  repositories = ['deb http://deb.debian.org/debian trixie-backports main']";
    if let Some(versions) = recipe_boots("backports", fields, "'selinux-policy-default'")? {
        ensure!(!versions.starts_with("6.12.") && versions.contains(" 13."), "{versions}");
        ensure!(versions.ends_with(" bootfabric"), "the recipe has added no module: {versions}");
    }
    Ok(())
}

#[test]
#[ignore = "archive: the result depends on today's Debian testing"]
fn debian_testing_boots() -> anyhow::Result<()> {
    // The lists of testing expire within a week, and a mirror may lag.
    let fields = "suite = 'testing'\nkernel = 'linux-image-cloud-amd64'\n\
                  mirror = 'deb [check-valid-until=no] http://deb.debian.org/debian testing main'";
    if let Some(versions) = recipe_boots("testing", fields, "")? {
        ensure!(!versions.contains(" 13."), "{versions}");
    }
    Ok(())
}

#[test]
#[ignore = "soak: packs a Debian of its own, and boots it"]
fn a_root_with_the_layout_of_bootc_takes_its_configuration() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(Path::new(this_program()), "bootc", RootKind::Debian, Boot::Bios)?
    else {
        return Ok(());
    };
    let root = make_bootc(cluster.lab().directory())?;
    boots(cluster, &root, Some(StandIn::Bootc)).map(drop)
}

/// Pushes `bootc.tar` under the name that the guide has. Its variant for newer processors is empty.
const PUSH: &str = r#"b() { buildah --root "$PWD/storage" --runroot "$PWD/run" --storage-driver vfs "$@"; }
umoci init --layout layout; umoci new --image layout:empty; umoci new --image layout:full
umoci raw add-layer --image layout:full bootc.tar
b manifest create list; b manifest add --variant v3 list oci:layout:empty; b manifest add list oci:layout:full
b manifest push --all --tls-verify=false list "docker://$0/centos-bootc/centos-bootc:stream10""#;

#[test]
#[ignore = "soak: builds a container image, and boots it twice"]
fn the_command_for_other_distributions_builds_from_a_registry_and_names_what_fails() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let work = tempfile::tempdir()?;
    let path = |name: &str| work.path().join(name);
    make_bootc(work.path())?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let storage = path("registry").display().to_string();
    let settings = format!(
        "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {storage}}}}}\nhttp: {{addr: '{address}'}}\n"
    );
    fs::write(path("registry.yml"), settings)?;
    let mut serve = Command::new("setpriv");
    serve.args(["--pdeathsig", "KILL", "docker-registry", "serve"]).arg(path("registry.yml"));
    let mut registry = serve.stdout(fs::File::create(path("registry.log"))?).spawn()?;
    eventually("the registry", STEP_DEADLINE, || std::net::TcpStream::connect(&address).ok())?;
    run(Command::new("sh").args(["-ec", PUSH, &address]).current_dir(&work));

    let build = |more: &[&str]| {
        let mut build = Command::new(this_program());
        build
            .args(["image", "build", "--name", "x", "--fast", "--modules", "virtio", "--plain-http"])
            .args(more);
        build.arg(format!("docker://{address}/centos-bootc/centos-bootc:stream10"));
        build.env("BOOTFABRIC_DIR", path("fabric")).output()
    };
    run(Command::new(this_program()).args(["init", "--fabric"]).arg(path("fabric")));
    let lowest = build(&[])?;
    done(&lowest);
    has(&String::from_utf8(lowest.stderr)?, &["the variant amd64, and not amd64/v3"]);
    has(&String::from_utf8(build(&["--arch", "amd64/v3"])?.stderr)?, &["has no init"]);

    let mirror = |name| format!("[[registry]]\nprefix = '{name}'\nlocation = '{address}'\ninsecure = true\n");
    fs::write(path("registries.conf"), mirror("quay.io") + &mirror("docker.io"))?;
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/distributions.sh"));
    let output = script
        .args([this_program(), "rocky", "bootc"])
        .env("CONTAINERS_REGISTRIES_CONF", path("registries.conf"))
        .output();
    registry.kill()?;
    registry.wait()?;
    let output = output.context("cannot start the script")?;
    ensure!(output.stdout.ends_with(b"\nrocky: buildah cannot build it\nbootc: boots\n"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
    Ok(())
}
