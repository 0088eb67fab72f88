//! Secure Boot without a machine: keys, signatures as sbsigntool judges them, and serving the signed image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use testkit::cluster::assets::{Assets, RootKind};
use testkit::link::Link;
use testkit::parts::{done, refused, run};
use testkit::{TIMEOUT, eventually, this_program};

/// An operator's computer, with the fabric in its directory `fabric`.
struct Operator(tempfile::TempDir);

impl Operator {
    fn new() -> Self {
        let operator = Self(tempfile::tempdir().unwrap());
        done(&operator.run(&["init", "--subnet", "10.77.0.0/22", "--pool", "10.77.1.1-10.77.1.99"]));
        operator
    }

    fn with_keys() -> Self {
        let operator = Self::new();
        done(&operator.run(&["secure-boot", "init"]));
        operator
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(&self.0)
            .env("BOOTFABRIC_DIR", self.path("fabric"))
            .env("BOOTFABRIC_STATE", self.path("state"));
        command.env("SOFTHSM2_CONF", self.path("softhsm.conf"));
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(this_program()).args(arguments).output().unwrap()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(&[arguments, &["--json"]].concat());
        done(&output);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    fn refuses(&self, arguments: &[&str], words: &str) {
        let error = refused(&self.run(arguments));
        assert!(error.contains(words), "{arguments:?}: {error}");
    }

    /// Builds the image `os` with a real kernel. No machine boots it, so a small program stands in for ours.
    fn build(&self, root: Option<&Path>, more: &[&str]) -> Output {
        let assets = Assets::find(Path::new(this_program())).unwrap();
        let mut build = self.command(this_program());
        build.args(["image", "build", "--name", "os", "--modules", "virtio", "--fast", "--no-root-modules"]);
        build.arg(root.map_or_else(|| assets.root(RootKind::Busybox).unwrap(), Path::to_owned));
        build
            .args(["--program", "/bin/busybox", "--kernel"])
            .arg(assets.kernel().unwrap())
            .args(more)
            .output()
            .unwrap()
    }

    /// Returns the loader `name` of a version.
    fn loader(&self, version: &str, name: &str) -> Vec<u8> {
        let file = format!("{version}.{name}");
        done(&self.run(&["image", "export", version, "--blob", name, "-o", &file]));
        fs::read(self.path(&file)).unwrap()
    }

    /// Whether sbverify accepts a program without a warning.
    fn verifies(&self, program: &[u8]) -> bool {
        fs::write(self.path("program"), program).unwrap();
        let output = self
            .command("sbverify")
            .args(["--cert", "fabric/keys/secure-boot-db.crt", "program"])
            .output()
            .unwrap();
        output.status.success() && output.stderr.is_empty()
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Returns where a PE file says what kind of program it is.
fn subsystem_at(program: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([program[0x3c], program[0x3d]])) + 92
}

#[test]
fn an_existing_fabric_signs_each_new_version_and_only_for_its_purpose() {
    let operator = Operator::new();
    done(&operator.build(None, &[]));
    operator.refuses(&["secure-boot", "sign", "os"], "secure-boot init");
    assert_eq!(operator.json(&["secure-boot", "init"])["unsigned"][0], "os@1");
    done(&operator.run(&["secure-boot", "sign", "os"]));
    assert!(operator.verifies(&operator.loader("os@2", "signed.efi")));

    let mut kernel = operator.loader("os@2", "signed-kernel");
    let at = subsystem_at(&kernel);
    assert!(kernel[at] == 0 && operator.verifies(&kernel));
    kernel[at] = 10;
    assert!(!operator.verifies(&kernel), "it could be made a program that firmware starts");

    done(&operator.run(&["image", "set", "os", "--cmdline", "lab.new=1"]));
    let image = operator.loader("os@3", "signed.efi");
    assert!(operator.verifies(&image) && contains(&image[..1 << 20], "lab.new=1"));
    operator.refuses(&["image", "set", "os", "--cmdline", "bootfabric.shell=yes"], "kernel-args");

    assert_eq!(operator.json(&["secure-boot", "off", "--yes"])["on"], false);
    let unsigned = operator.json(&["image", "set", "os", "--cmdline", "lab.new=2"]);
    assert!(!unsigned["release"]["loaders"].to_string().contains("signed"), "{unsigned}");
    assert_eq!(operator.json(&["secure-boot", "init"])["can_sign"], true);
    assert!(operator.verifies(&image), "the keys were replaced");
}

#[test]
fn a_command_that_gives_machines_a_version_which_firmware_refuses_says_so() {
    let operator = Operator::new();
    let notes = |arguments: &[&str]| {
        let output = operator.run(arguments);
        done(&output);
        String::from_utf8(output.stderr).unwrap()
    };
    done(&operator.build(None, &[]));
    notes(&["secure-boot", "init"]);
    notes(&["secure-boot", "sign", "os"]);
    assert!(
        notes(&["secure-boot", "enrol", "os", "--option-roms", "None", "--yes"])
            .contains("one machine first")
    );
    assert!(!notes(&["image", "release", "os@2"]).contains("Warning"));
    assert!(notes(&["image", "release", "os@3"]).contains("os@3, and each one in setup mode enrols"));
    fs::write(operator.path("pin.toml"), "node.n1 = { mac = '52:54:00:00:00:01', image = 'os@1' }").unwrap();
    assert!(notes(&["config", "set", "pin.toml", "--yes"]).contains("os@1, which is not signed"));

    notes(&["secure-boot", "off", "--yes"]);
    for file in fs::read_dir(operator.path("fabric/keys")).unwrap().map(Result::unwrap) {
        if file.file_name().to_string_lossy().starts_with("secure-boot-") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    assert!(
        notes(&["secure-boot", "init"])
            .contains("os@3, which is signed with replaced keys, and enrols these")
    );
    assert!(notes(&["image", "release", "os@2"]).contains("os@2, which is signed with replaced keys"));
}

#[test]
fn a_missing_or_foreign_key_stops_a_build_before_it_begins() {
    let operator = Operator::with_keys();
    let other = Operator::with_keys();
    let key = |of: &Operator, ending: &str| of.path(&format!("fabric/keys/secure-boot-db.{ending}"));
    let why = || refused(&operator.build(Some(Path::new("no-such-root.tar")), &[]));
    fs::remove_file(key(&operator, "key")).unwrap();
    assert!(why().contains("secure-boot-db.key is missing"), "{}", why());
    assert_eq!(operator.json(&["secure-boot", "status"])["can_sign"], false);
    for ending in ["key", "crt"] {
        fs::copy(key(&other, ending), key(&operator, ending)).unwrap();
    }
    assert!(why().contains("not the certificate"), "{}", why());
}

#[test]
fn enrolment_and_revocation_ask_first_and_need_the_kek() {
    let operator = Operator::with_keys();
    done(&operator.build(None, &[]));
    let enrol = ["secure-boot", "enrol", "os", "--option-roms", "none"];
    operator.refuses(&enrol[..3], "--option-roms");
    operator.refuses(&enrol, "network or graphics card");
    fs::rename(operator.path("fabric/keys/secure-boot-KEK.key"), operator.path("safe")).unwrap();
    operator.refuses(&enrol, "--kek");
    operator.refuses(&[&enrol[..], &["--kek", "fabric/keys/secure-boot-PK.key"]].concat(), "is not the KEK");
    done(&operator.run(&[&enrol[..], &["--kek", "safe", "--yes"]].concat()));

    operator.refuses(&["rollout", "start", "os@2", "--yes"], "enrols keys");

    let revoke = |version| ["secure-boot", "revoke", version, "--kek", "safe", "--yes"];
    operator.refuses(&revoke("os@1"), "machines may boot os@1");
    operator.refuses(&revoke("os"), "name one version");
    operator.refuses(&revoke("os@9"), "never signed");
    done(&operator.run(&["image", "rm", "os@2"]));
    done(&operator.run(&revoke("os@2")));
    done(&operator.run(&["store", "gc"]));
    done(&operator.run(&["backup", "backup"]));
    fs::remove_dir_all(operator.path("fabric")).unwrap();
    done(&operator.run(&["restore", "backup"]));
    let status = operator.json(&["secure-boot", "status"]);
    let states =
        status["signed"].as_array().unwrap().iter().map(|it| (it["enrols"] == true, it["revoked"] == true));
    assert_eq!(
        (states.collect::<Vec<_>>(), &status["can_sign"]),
        (vec![(false, false), (true, true)], &true.into())
    );

    done(&operator.run(&["secure-boot", "export", "out"]));
    run(operator.command("sig-list-to-certs").args(["out/db.esl", "db"]));
    assert_eq!(fs::read(operator.path("db-0.der")).unwrap(), fs::read(operator.path("out/db.cer")).unwrap());
}

#[test]
fn a_build_names_the_modules_that_will_not_load() {
    let operator = Operator::with_keys();
    let assets = Assets::find(Path::new(this_program())).unwrap();
    let modules =
        fs::read_dir(assets.kernel().unwrap().join("lib/modules")).unwrap().next().unwrap().unwrap();
    let extra = operator.path("root/lib/modules").join(modules.file_name()).join("extra");
    fs::create_dir_all(&extra).unwrap();
    run(operator.command("tar").args(["-C", "root", "-xf"]).arg(assets.root(RootKind::Busybox).unwrap()));
    let signed = run(Command::new("sh")
        .args(["-c", "xz -dcf kernel/drivers/net/dummy.ko*"])
        .current_dir(modules.path()))
    .stdout;
    fs::write(extra.join("of_the_kernel.ko"), &signed).unwrap();
    fs::write(extra.join("home_made.ko"), &signed[..signed.len() - 1]).unwrap();
    let built = operator.build(Some(Path::new("root")), &[]);
    done(&built);
    let notes = String::from_utf8_lossy(&built.stderr);
    assert!(notes.contains("signer: home_made (not signed). "), "{notes}");
}

#[test]
fn all_firmware_that_asks_at_once_gets_the_signed_image() -> anyhow::Result<()> {
    let Some(link) = Link::new("signed")? else { return Ok(()) };
    let operator = Operator::with_keys();
    done(&operator.build(None, &[]));
    let image = operator.loader("os@1", "signed.efi");
    // The eight downloads last longer than firmware waits for the only slot.
    let node = link.start(
        "node",
        1,
        &operator.path("fabric"),
        &["--max-downloads", "1", "--upload-limit", "200mbit"],
    )?;
    let mut clients = Vec::new();
    for number in 0..8 {
        let client = link.host(&format!("client{number}"), &format!("10.77.0.{}/22", 10 + number))?;
        let url = format!("{}://{}/boot.efi", if number == 0 { "tftp" } else { "http" }, node.address);
        let file = operator.path(client.name());
        let mut curl = client.command("curl");
        curl.args(["-sSf", "--tftp-blksize", "1468", "-A", "UefiHttpBoot/1.0", &url, "-o"]).arg(&file);
        clients.push((curl, file));
    }
    let start = |(curl, _): &mut (Command, _)| curl.stderr(Stdio::piped()).spawn().unwrap();
    let running: Vec<_> = clients.iter_mut().map(start).collect();
    for (mut curl, (_, file)) in running.into_iter().zip(clients) {
        eventually("the download", 2 * TIMEOUT, || curl.try_wait().unwrap())?;
        done(&curl.wait_with_output()?);
        assert!(fs::read(file)? == image);
    }
    Ok(())
}

#[test]
#[ignore = "soak: needs SoftHSM"]
fn a_key_in_a_token_signs() {
    const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
    let operator = Operator::new();
    let tool = |line: &str| {
        let mut words = line.split(' ');
        run(operator.command(words.next().unwrap()).args(words))
    };
    fs::create_dir(operator.path("tokens")).unwrap();
    fs::write(
        operator.path("softhsm.conf"),
        format!("directories.tokendir = {}\n", operator.path("tokens").display()),
    )
    .unwrap();
    fs::write(operator.path("pin"), "1234").unwrap();
    tool("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=token -keyout db.key -out db.crt");
    tool(&format!(
        "softhsm2-util --module {MODULE} --init-token --free --label cluster --pin 1234 --so-pin 5678"
    ));
    tool(&format!(
        "softhsm2-util --module {MODULE} --import db.key --token cluster --label db --id 01 --pin 1234"
    ));
    fs::remove_file(operator.path("db.key")).unwrap();
    let uri = |object: &str| {
        format!(
            "pkcs11:token=cluster;object={object};type=private;pin-source=file:{}",
            operator.path("pin").display()
        )
    };
    let init =
        |uri: &str| operator.run(&["secure-boot", "init", "--db-key", uri, "--db-certificate", "db.crt"]);
    assert!(refused(&init("pkcs11:object=db;pin-value=1234")).contains("pin-source"));
    assert!(refused(&init(&uri("missing"))).contains("cannot sign with the token"));
    done(&init(&uri("db")));
    done(&operator.build(None, &[]));
    assert!(operator.verifies(&operator.loader("os@1", "signed.efi")));
    assert!(!operator.path("fabric/keys/secure-boot-db.key").exists());
}
