//! Several images in one fabric: each machine boots its own, whatever the nodes around it run.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::{Firmware, Host, Mac, MachineSpec, Progress, wait_progress};
use node::control::status::Status;
use serde_json::Value;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::scenario::mac_answered_by;
use testkit::cluster::{Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE, Started};
use testkit::{eventually, this_program};

/// Image of the machines that the configuration does not name.
const DEFAULT: &str = "busybox";
/// Machines with an image of their own.
const RED: (&str, Mac) = ("red", Mac([0x52, 0x54, 0, 0, 2, 1]));
const BLUE: (&str, Mac) = ("blue", Mac([0x52, 0x54, 0, 0, 2, 2]));

/// A fabric with three images, managed through the operator's node.
struct Fabric {
    cluster: Cluster,
    home: PathBuf,
    /// Asks nodes for boot scripts.
    client: Host,
}

impl Fabric {
    fn new() -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, "images", RootKind::Busybox, Boot::Uefi)? else {
            return Ok(None);
        };
        let home = cluster.make_home("operator")?;
        let client = cluster.lab().host("client", cluster.switch())?;
        client.add_address("10.77.0.9/22".parse()?)?;
        let fabric = Self { cluster, home, client };
        let mut machines = String::new();
        for (name, mac) in [RED, BLUE] {
            fabric.build(name, "1")?;
            fabric.command(&["image", "release", &format!("{name}@1")])?;
            machines += &format!("[node.{name}-machine]\nmac = \"{mac}\"\nimage = \"{name}\"\n");
        }
        let file = fabric.cluster.lab().directory().join("machines.toml");
        std::fs::write(&file, machines)?;
        fabric.command(&["config", "set", "--yes", file.to_str().context("not a text")?])?;
        Ok(Some(fabric))
    }

    /// Runs `bootfabric`, which finds the operator's node if that runs, and returns its output.
    fn command(&self, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
        let mut command = Command::new(self.cluster.program());
        command.args(arguments).arg("--fabric").arg(&self.home).arg("--state").arg(self.state());
        let output = command.output()?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    fn state(&self) -> PathBuf {
        self.cluster.lab().directory().join("operator.state")
    }

    /// Builds a version of an image, with a file that only this version has.
    fn build(&self, name: &str, version: &str) -> anyhow::Result<()> {
        let assets = self.cluster.assets();
        let files = self.cluster.lab().directory().join("files");
        std::fs::create_dir_all(files.join("etc"))?;
        std::fs::write(files.join("etc/image"), format!("{name} {version}\n").repeat(20_000))?;
        let tar = files.join("root.tar");
        std::fs::copy(assets.root(RootKind::Busybox)?, &tar)?;
        let append =
            Command::new("tar").arg("-rf").arg(&tar).arg("-C").arg(&files).arg("./etc/image").status()?;
        ensure!(append.success(), "cannot make the root of {name}");
        let text = |path: &Path| path.to_str().map(str::to_owned).context("not a text");
        let tar = text(&tar)?;
        let kernel = text(&assets.kernel()?)?;
        let program = text(assets.program())?;
        let line = Assets::kernel_cmdline("");
        self.command(&[
            "image",
            "build",
            &tar,
            "--name",
            name,
            "--version",
            version,
            "--modules",
            "virtio",
            "--no-root-modules",
            "--fast",
            "--kernel",
            &kernel,
            "--program",
            &program,
            "--cmdline",
            &line,
        ])?;
        Ok(())
    }

    /// Starts the operator's node.
    fn operator(&self, more: &[&str]) -> anyhow::Result<HostNode> {
        self.cluster.start_host("operator", self.home.clone(), more)
    }

    fn power_on(&self, name: &str, mac: Mac, firmware: Firmware) -> anyhow::Result<MachineNode> {
        self.cluster.power_on_as(&MachineSpec { firmware, ..self.cluster.spec(name).mac(mac) })
    }

    /// Returns the id of the root's blob.
    fn root_of(&self, image: &str) -> anyhow::Result<String> {
        let shown: Value = serde_json::from_slice(&self.command(&["image", "show", image, "--json"])?)?;
        Ok(shown["release"]["root"]["blob"].as_str().context("no root")?.to_owned())
    }

    /// Whether `node` has the whole blob.
    fn holds(&self, node: &Started, blob: &str) -> anyhow::Result<bool> {
        let status: Status = serde_json::from_slice(&self.get(node.address, "status")?)?;
        Ok(status.blobs.iter().any(|held| held.blob.to_string() == blob && held.held == held.size))
    }

    fn get(&self, node: Ipv4Addr, path: &str) -> anyhow::Result<Vec<u8>> {
        let output = self.client.command("curl").args(["-sSf", &format!("http://{node}/{path}")]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Returns the image and version in the boot script that `node` gives the machine `mac`.
    fn handed_out(&self, node: Ipv4Addr, mac: Mac) -> anyhow::Result<String> {
        let script = String::from_utf8(self.get(node, &format!("boot.ipxe?mac={mac}"))?)?;
        let title =
            script.lines().find_map(|line| line.strip_prefix("# bootfabric: ")).context("no title")?;
        Ok(title.split(' ').take(2).collect::<Vec<_>>().join("@"))
    }

    /// Waits until all `nodes` serve the same releases: `default`, and version 1 of the other images.
    fn all_hand_out(&self, nodes: &[Ipv4Addr], default: &str) -> anyhow::Result<()> {
        let expected = [(Mac([2; 6]), default), (RED.1, "red@1"), (BLUE.1, "blue@1")];
        wait_progress(&format!("{default} at every node"), STEP_DEADLINE, || {
            let mut others = BTreeMap::new();
            for node in nodes {
                for (mac, image) in expected {
                    let found = self.handed_out(*node, mac).unwrap_or_else(|error| error.to_string());
                    if found != image {
                        others.insert((node, image), found);
                    }
                }
            }
            Ok(if others.is_empty() { Progress::Done(()) } else { Progress::Pending(format!("{others:?}")) })
        })?;
        Ok(())
    }
}

/// Waits until `machine` runs this version of its image.
fn runs(machine: &MachineNode, image: &str) -> anyhow::Result<Started> {
    let Event::ReleaseVerified { name, version, .. } = machine.wait_for("release-verified")? else {
        anyhow::bail!("another event");
    };
    ensure!(format!("{name}@{version}") == image, "{} boots {name} {version}, not {image}", machine.name);
    machine.booted(RootKind::Busybox)?;
    let handed_over = machine.events().wait_for_name("handed-over", STEP_DEADLINE)?;
    println!("{}: {image} starts {} ms after the kernel", machine.name, handed_over.value["at"]);
    machine.started()
}

#[test]
#[ignore = "soak: boots several machines with two images"]
fn machines_boot_their_images_from_nodes_that_run_others() -> anyhow::Result<()> {
    let Some(fabric) = Fabric::new()? else { return Ok(()) };
    let operator = fabric.operator(&[])?;
    let machines = [
        fabric.power_on("a", Mac([0x52, 0x54, 0, 0, 1, 1]), Firmware::Bios)?,
        fabric.power_on("red", RED.1, Firmware::uefi())?,
    ];
    let a = runs(&machines[0], "busybox@1")?;
    let red = runs(&machines[1], "red@1")?;

    // No machine runs blue. Two nodes keep its root, and every node can boot a machine into it.
    for (node, others) in [(&machines[0], ["red", "blue"]), (&machines[1], [DEFAULT, "blue"])] {
        for image in others {
            let held = |event: &netlab::Event| event.is("image-held") && event.text("name") == Some(image);
            node.events().wait_for(&format!("boot files of {image}"), STEP_DEADLINE, held)?;
        }
    }
    let root = fabric.root_of("blue")?;
    eventually("the root of blue at a machine", STEP_DEADLINE, || {
        [&a, &red].into_iter().any(|node| fabric.holds(node, &root).unwrap_or(false)).then_some(())
    })?;
    operator.process.kill()?;
    operator.host.delete()?;
    let other = mac_answered_by(&red, &[&a, &red])?;
    let blue = fabric.power_on("blue", BLUE.1, Firmware::Bios)?;
    let b = fabric.power_on("b", other, Firmware::uefi())?;
    let nodes = [a.address, red.address, runs(&blue, "blue@1")?.address, runs(&b, "busybox@1")?.address];

    // The operator returns, and releases version 2 of one image while the nodes run.
    let _operator = fabric.operator(&["--peer", &a.address.to_string()])?;
    fabric.build(DEFAULT, "2")?;
    fabric.all_hand_out(&nodes, "busybox@1")?;
    fabric.command(&["image", "release", "busybox@2"])?;
    fabric.all_hand_out(&nodes, "busybox@2")?;
    fabric.command(&["image", "release", "busybox@1"])?;
    fabric.all_hand_out(&nodes, "busybox@1")
}
