//! `ipmi_sim` judges the IPMI commands and the console. Its machine is a file, and its serial port a socket.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::{Child, Stdio};

use testkit::operator::Operator;
use testkit::parts::has;
use testkit::{TIMEOUT, eventually};

use crate::commands::power::{LONG_TIMEOUT, partly, store};

const CHASSIS: &str = r#"case "$1 $2" in
"get power") echo "power:$(cat power)" ;;
"get boot") echo "boot:$(cat boot)" ;;
"set power") echo "$3" >power; echo "$2 $3" >>did ;;
"set boot") echo "$2 $3" >>did ;;
esac
"#;

/// A process that ends with the test.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn an_ipmi_bmc_switches_its_machine_and_shows_its_console() {
    let operator = Operator::with_fabric("");
    // No other test has this address, so the port is free.
    let address = Ipv4Addr::from_bits(0x7f40_0000 | std::process::id());
    let serial = TcpListener::bind("127.0.0.1:0").unwrap();
    serial.set_nonblocking(true).unwrap();
    let lan = format!(
        "name \"bmc\"\nset_working_mc 0x20\n\
         startlan 1\naddr {address} 6230\npriv_limit admin\nguid 0123456789abcdef0123456789abcdef\nendlan\n\
         chassis_control \"sh chassis\"\nsol \"tcp:{}\" 115200\nuser 2 true \"admin\" \"s3cret\" admin 10\n",
        serial.local_addr().unwrap()
    );
    let controller = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0 1 0 0x80 0 0\nmc_enable 0x20\n";
    for (name, text) in
        [("lan", &*lan), ("controller", controller), ("chassis", CHASSIS), ("power", "0"), ("sim/empty", "")]
    {
        operator.write(name, text);
    }
    let started =
        operator.tool("ipmi_sim").args(["-n", "-c", "lan", "-f", "controller", "-s", "sim"]).spawn();
    let _simulator = ChildGuard(started.expect("ipmi_sim: run tests/setup.sh test"));
    let (mut serial, _) = eventually("ipmi_sim starts", TIMEOUT, || serial.accept().ok()).unwrap();
    serial.set_read_timeout(Some(TIMEOUT)).unwrap();
    let hung = UdpSocket::bind("127.0.0.1:0").unwrap();
    let text = format!(
        "all.bmc = {{protocol = 'ipmi', user = 'admin'}}\nnode.n1.bmc = {{address = '{address}', port = 6230}}\n\
         node.hung.bmc = {{address = '127.0.0.1', port = {}}}",
        hung.local_addr().unwrap().port()
    );
    operator.write("cluster.toml", text);
    operator.done("config set --yes cluster.toml").unwrap();

    store(&operator, "all", "wrong");
    has(
        &partly(&operator.run(&format!("power on n1 {LONG_TIMEOUT}"))),
        &["n1: FAILED: wrong user or password"],
    );
    has(&operator.refused(&format!("console n1 {LONG_TIMEOUT}")).unwrap(), &["n1: wrong user or password"]);
    store(&operator, "all", "s3cret");
    has(&partly(&operator.run("power status hung --timeout=1")), &["the BMC does not answer"]);
    // At first the BMC ignores the boot device.
    operator.write("boot", "default");
    has(&partly(&operator.run(&format!("power on n1 --network-boot {LONG_TIMEOUT}"))), &["does not set it"]);
    operator.write("boot", "pxe");
    assert_eq!(
        operator.printed(&format!("power on n1 --network-boot {LONG_TIMEOUT}")).unwrap(),
        "n1: switched on\n"
    );
    assert_eq!(operator.printed(&format!("power on n1 {LONG_TIMEOUT}")).unwrap(), "n1: already on\n");
    assert_eq!(operator.read("did"), "boot pxe\nboot pxe\npower 1\n");

    let mut command = operator.command(&format!("console n1 {LONG_TIMEOUT}"));
    command.stdin(Stdio::piped());
    let mut console =
        ChildGuard(command.stdout(std::fs::File::create(operator.path("shown")).unwrap()).spawn().unwrap());
    let mut keys = console.0.stdin.take().unwrap();
    keys.write_all(b"~.ls\n").unwrap();
    let mut typed = [0; 5];
    serial.read_exact(&mut typed).unwrap();
    assert_eq!(&typed, b"~.ls\n");
    serial.write_all(b"login: ").unwrap();
    let is_shown = || operator.read("shown").contains("login: ").then_some(());
    eventually("the console shows the machine's text", TIMEOUT, is_shown).unwrap();
    has(&operator.refused(&format!("console n1 {LONG_TIMEOUT}")).unwrap(), &["another session", "--force"]);
    keys.write_all(b"\x1d").unwrap();
    assert!(console.0.wait().unwrap().success());
}
