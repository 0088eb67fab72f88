//! The BMCs of lab machines: `ipmi_sim` and `sushy-emulator`, each BMC on a host of its own.
//!
//! They share a management switch, to which every host of the lab has the interface `bmc0`. Addresses and users are
//! those of the fabric's configuration. Emulators and daemon communicate through two files in the BMC's directory: the daemon
//! writes the machine's state to `power`, and an emulator writes a request to `wanted`. Both hold 0 or 1.
//!
//! Three threads for each BMC serve those files and the serial port. They end with the daemon.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use config::configuration::bmc::{Bmc, Protocol};
use netlab::{Host, Process, Switch, wait_until};

use super::Daemon;
use super::hosts::host_mac;
use super::request::Power;
use crate::topology::MachineInstance;

/// The password of all BMCs in a lab.
const PASSWORD: &str = "lab";
/// The interface of hosts on the management switch.
const INTERFACE: &str = "bmc0";
/// Hosts on the management switch get the addresses after this one, which is in a range for tests (RFC 2544).
const HOSTS: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 0);
/// How often the threads poll for power requests and console output.
const POLL: Duration = Duration::from_millis(50);
/// How long an emulator may take to listen, on a busy computer.
const START: Duration = Duration::from_secs(120);

/// What `ipmi_sim` runs for chassis commands.
const CHASSIS: &str = r#"case "$1 $2" in
"get power") echo "power:$(cat power)" ;;
"set power") echo "$3" >wanted.new && mv wanted.new wanted ;;
"get boot") echo "boot:$(cat boot)" ;;
"set boot") echo "$3" >boot ;;
*) exit 1 ;;
esac
"#;
/// The commands that give `ipmi_sim` a controller with a chassis (ipmi_sim_cmd(5)).
const CONTROLLER: &str = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0 1 0 0x80 0 0\nmc_enable 0x20\n";
/// The configuration of `sushy-emulator`. `start_redfish` prepends the definitions of `USER`, `PASSWORD` and `SYSTEM`.
const SUSHY: &str = r#"
import os, pathlib, bcrypt
from sushy_tools.emulator.main import app
from sushy_tools.emulator.resources.systems.fakedriver import FakeDriver

def switch(self, identity, state):
    pathlib.Path("wanted.new").write_text("0" if state in ("ForceOff", "GracefulShutdown") else "1")
    os.replace("wanted.new", "wanted")

@app.after_request
def show_link(response):
    response.set_data(response.get_data().replace(b'"MACAddress":', b'"LinkStatus": "LinkUp", "MACAddress":'))
    return response

FakeDriver.set_power_state = switch
FakeDriver.get_power_state = lambda self, identity: "On" if pathlib.Path("power").read_text() == "1" else "Off"
pathlib.Path("users").write_text(USER + ":" + bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(4)).decode())
SUSHY_EMULATOR_AUTH_FILE = "users"
SUSHY_EMULATOR_STATE_DIR = "state"
SUSHY_EMULATOR_FAKE_SYSTEMS = [SYSTEM]
"#;

/// The management network.
pub(super) struct ManagementNetwork {
    switch: Switch,
    /// The addresses of the BMCs.
    addresses: Vec<String>,
}

impl Daemon {
    /// Starts the BMCs of the topology, and stores their password on the nodes. No host may be on yet.
    ///
    /// # Errors
    /// If the configuration does not describe one of them, or an emulator does not start.
    pub fn start_bmcs(self: &Arc<Self>) -> anyhow::Result<()> {
        let machines = self.topology.machines();
        let machines: Vec<_> = machines
            .iter()
            .filter_map(|machine| Some((machine, self.topology.bmc_of(machine.text)?)))
            .collect();
        if machines.is_empty() {
            return Ok(());
        }
        let fabric = self.fabric()?;
        let configuration = fabric.configuration(&fabric.settings()?)?;
        let mut management =
            ManagementNetwork { switch: self.lab.switch("bmc_switch")?, addresses: Vec::new() };
        for (number, (machine, protocol)) in (1..).zip(machines) {
            let uuid = machine.text.uuid.as_ref().and_then(|uuid| uuid.get_ref().parse().ok());
            let name =
                configuration.name_of(machine.mac.to_string().parse().ok(), uuid).unwrap_or(&machine.name);
            let is_usable = |bmc: &&Bmc| {
                bmc.protocol == protocol && bmc.address.parse::<Ipv4Addr>().is_ok() && bmc.system.is_none()
            };
            let bmc = configuration.bmc(name).filter(is_usable).with_context(|| {
                format!(
                    "{}: in the configuration, give `{name}` bmc.protocol = \"{}\", an IPv4 bmc.address and no bmc.system",
                    machine.name,
                    protocol.name()
                )
            })?;
            let host = self.lab.host(&format!("bmc_{number}"), &management.switch)?;
            self.start_bmc(&host, machine, bmc).with_context(|| format!("the BMC of {}", machine.name))?;
            management.addresses.push(bmc.address.clone());
        }
        self.management.get_or_init(|| management);
        for (name, _) in self.topology.host.iter().filter(|(_, host)| host.node) {
            self.store_password(name.get_ref())?;
        }
        Ok(())
    }

    fn store_password(&self, host: &str) -> anyhow::Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["bmc", "password", "all"]).envs(self.environment(host)?);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        child.stdin.take().context("no input")?.write_all(PASSWORD.as_bytes())?;
        ensure!(child.wait()?.success(), "cannot store the password of the BMCs on {host}");
        Ok(())
    }

    /// Connects a host to the management switch, if the lab has one.
    pub(super) fn connect_to_bmcs(&self, host: &Host) -> anyhow::Result<()> {
        let Some(ManagementNetwork { switch, addresses }) = self.management.get() else { return Ok(()) };
        let earlier = self.topology.host.keys().take_while(|name| name.get_ref() != host.name()).count();
        let own = Ipv4Addr::from_bits(HOSTS.to_bits() + 1 + u32::try_from(earlier)?);
        host.connect_with_mac(switch, INTERFACE, host_mac(host.name(), INTERFACE))?;
        host.namespace().ip(&["address", "add", &format!("{own}/32"), "dev", INTERFACE])?;
        for address in addresses {
            host.namespace().ip(&["route", "add", address, "dev", INTERFACE])?;
        }
        Ok(())
    }

    fn start_bmc(
        self: &Arc<Self>,
        host: &Host,
        machine: &MachineInstance<'_>,
        bmc: &Bmc,
    ) -> anyhow::Result<()> {
        host.add_address(format!("{}/32", bmc.address).parse()?)?;
        host.namespace().ip(&["route", "add", "default", "dev", host.interface()])?;
        let directory = self.lab.directory().join(format!("{}.bmc", machine.name));
        fs::create_dir_all(directory.join("state"))?;
        fs::write(directory.join("power"), "0")?;
        fs::write(directory.join("boot"), "default")?;
        // As on real hardware, the serial console needs IPMI, also if the BMC uses Redfish.
        let serial = start_ipmi(host, &directory, bmc)?;
        if bmc.protocol == Protocol::Redfish {
            start_redfish(host, &directory, bmc, machine)?;
        }
        let spawn = |work: Box<Work>| {
            let daemon = Arc::clone(self);
            let name = machine.name.clone();
            std::thread::spawn(move || {
                if let Err(error) = work(&daemon, &name) {
                    tracing::warn!(?error, "the BMC of {name} has failed");
                }
            });
        };
        let keys = serial.try_clone()?;
        spawn(Box::new(move |daemon, name| daemon.serve_power(name, &directory)));
        spawn(Box::new(move |daemon, name| daemon.forward_console(name, serial)));
        spawn(Box::new(move |daemon, name| daemon.forward_keys(name, keys)));
        Ok(())
    }

    fn serve_power(&self, name: &str, directory: &Path) -> io::Result<()> {
        let [wanted, taken, power, new] =
            ["wanted", "taken", "power", "power.new"].map(|file| directory.join(file));
        let mut was_on = false;
        loop {
            if fs::rename(&wanted, &taken).is_ok() {
                let action = if fs::read_to_string(&taken)?.trim() == "1" { Power::On } else { Power::Off };
                if let Err(error) = self.power(action, &[name.to_owned()]) {
                    tracing::warn!(?error, "the BMC cannot switch {name}");
                }
            }
            let is_on = self.machine(name).is_ok_and(|machine| machine.is_running());
            if std::mem::replace(&mut was_on, is_on) != is_on {
                fs::write(&new, if is_on { "1" } else { "0" })?;
                fs::rename(&new, &power)?;
            }
            std::thread::sleep(POLL);
        }
    }

    /// Sends the console to the BMC. Each power cycle has a transcript of its own.
    fn forward_console(&self, name: &str, mut serial: TcpStream) -> io::Result<()> {
        let mut transcript: Option<(PathBuf, File)> = None;
        loop {
            if let Ok(machine) = self.machine(name)
                && let Some(path) = machine.console_path()
                && transcript.as_ref().is_none_or(|(open, _)| open != path)
            {
                transcript = Some((path.to_owned(), File::open(path)?));
            }
            if let Some((_, file)) = &mut transcript {
                io::copy(file, &mut serial)?;
            }
            std::thread::sleep(POLL);
        }
    }

    fn forward_keys(&self, name: &str, mut serial: TcpStream) -> io::Result<()> {
        let mut buffer = [0; 256];
        while let count @ 1.. = serial.read(&mut buffer)? {
            let keys = String::from_utf8_lossy(buffer.get(..count).unwrap_or_default());
            // A machine that is off, or hangs, takes no keys.
            let _ = self.emulated(name).map(|machine| machine.console().send(&keys));
        }
        Ok(())
    }
}

/// What a thread does for the machine with a name.
type Work = dyn FnOnce(&Daemon, &str) -> io::Result<()> + Send;

/// Starts `ipmi_sim` (ipmi_lan(5)). Returns its serial port.
fn start_ipmi(host: &Host, directory: &Path, bmc: &Bmc) -> anyhow::Result<TcpStream> {
    let Bmc { address, protocol, port, user, .. } = bmc;
    let port = if *protocol == Protocol::Ipmi { *port } else { Protocol::Ipmi.port() };
    let listener = host.run_in(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))??;
    listener.set_nonblocking(true)?;
    let serial = listener.local_addr()?;
    let lan = format!(
        "name \"bmc\"\nset_working_mc 0x20\n\
         startlan 1\naddr {address} {port}\npriv_limit admin\nguid 0123456789abcdef0123456789abcdef\nendlan\n\
         chassis_control \"sh chassis\"\nsol \"tcp:{serial}\" 115200\nuser 2 true \"{user}\" \"{PASSWORD}\" admin 10\n"
    );
    for (name, text) in [("lan.conf", lan.as_str()), ("chassis", CHASSIS), ("controller", CONTROLLER)] {
        fs::write(directory.join(name), text)?;
    }
    let mut command = host.command("ipmi_sim");
    command.args(["-n", "-c", "lan.conf", "-f", "controller", "-s", "state"]).current_dir(directory);
    let (serial, _) = once_ready(&host.spawn("ipmi_sim", &mut command)?, || listener.accept().ok())?;
    Ok(serial)
}

/// Starts `sushy-emulator` with a new certificate.
fn start_redfish(
    host: &Host,
    directory: &Path,
    bmc: &Bmc,
    machine: &MachineInstance<'_>,
) -> anyhow::Result<()> {
    let mut certificate = Command::new("openssl");
    certificate.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]);
    certificate.args(["-subj", "/CN=bmc", "-keyout", "key.pem", "-out", "certificate.pem"]);
    let made = certificate.current_dir(directory).output().context("cannot run `openssl`")?;
    ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    // The emulator needs a UUID, also for a machine that has none.
    let uuid =
        machine.text.uuid.as_ref().map_or("00000000-0000-0000-0000-000000000000", |uuid| uuid.get_ref());
    let system = serde_json::json!({
        "uuid": uuid, "name": machine.name, "power_state": "Off", "nics": [{ "mac": machine.mac.to_string() }],
    });
    let user = serde_json::Value::from(bmc.user.as_str());
    fs::write(
        directory.join("sushy.conf"),
        format!("USER = {user}\nPASSWORD = '{PASSWORD}'\nSYSTEM = {system}\n{SUSHY}"),
    )?;
    let mut command = host.command("sushy-emulator");
    command.args([
        "--fake",
        "--config",
        "sushy.conf",
        "--ssl-certificate",
        "certificate.pem",
        "--ssl-key",
        "key.pem",
    ]);
    command.args(["--interface", &bmc.address, "--port", &bmc.port.to_string()]).current_dir(directory);
    let connect = || host.run_in(|| TcpStream::connect(bmc.authority())).ok()?.ok();
    once_ready(&host.spawn("sushy", &mut command)?, connect).map(drop)
}

/// Waits until `ready` returns something, unless `process` ends first.
fn once_ready<T>(process: &Process, mut ready: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    wait_until(&format!("{} to start", process.name()), START, || {
        let has_ended =
            || (!process.is_running()).then(|| Err(anyhow!("{}: {}", process.name(), process.describe())));
        ready().map(Ok).or_else(has_ended)
    })?
}
