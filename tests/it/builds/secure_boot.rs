//! Secure Boot without a machine: keys, signatures as sbsigntool judges them, and serving the signed image.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use insta::assert_snapshot;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::link::Link;
use testkit::operator::Operator;
use testkit::parts::{done, has, refused, run};
use testkit::{TIMEOUT, eventually, this_program};

const INIT: &str = "--subnet 10.77.0.0/22 --pool 10.77.1.1-10.77.1.99";

fn with_keys() -> Operator {
    let operator = Operator::with_fabric(INIT);
    operator.done("secure-boot init").unwrap();
    operator
}

/// Builds the image `os` with a real kernel. No machine boots it, so a small program stands in for ours.
fn build(operator: &Operator, root: Option<&Path>) -> Output {
    let assets = Assets::find(Path::new(this_program())).unwrap();
    let mut build = operator
        .command("image build --name os --modules virtio --fast --no-root-modules --program /bin/busybox");
    build.arg(root.map_or_else(|| assets.root(RootKind::Busybox).unwrap(), Path::to_owned));
    build.arg("--kernel").arg(assets.kernel().unwrap());
    build.env("SOFTHSM2_CONF", operator.path("softhsm.conf")).output().unwrap()
}

/// Returns the loader `name` of a version.
fn loader(operator: &Operator, version: &str, name: &str) -> Vec<u8> {
    let file = format!("{version}.{name}");
    operator.done(&format!("image export {version} --blob {name} -o {file}")).unwrap();
    fs::read(operator.path(&file)).unwrap()
}

/// Whether sbverify accepts a program without a warning.
fn verifies(operator: &Operator, program: &[u8]) -> bool {
    operator.write("program", program);
    let output = operator
        .other("sbverify")
        .args(["--cert", "home/keys/secure-boot-db.crt", "program"])
        .output()
        .unwrap();
    output.status.success() && output.stderr.is_empty()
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
    let operator = Operator::with_fabric(INIT);
    done(&build(&operator, None));
    assert_snapshot!("sign_without_keys", operator.transcript("secure-boot sign os"));
    assert_eq!(operator.done_json("secure-boot init").unwrap()["unsigned"][0], "os@1");
    operator.done("secure-boot sign os").unwrap();
    assert!(verifies(&operator, &loader(&operator, "os@2", "signed.efi")));

    let mut kernel = loader(&operator, "os@2", "signed-kernel");
    let at = subsystem_at(&kernel);
    assert!(kernel[at] == 0 && verifies(&operator, &kernel));
    kernel[at] = 10;
    assert!(!verifies(&operator, &kernel), "it could be made a program that firmware starts");

    operator.done("image set os --cmdline lab.new=1 --program /bin/busybox").unwrap();
    let image = loader(&operator, "os@3", "signed.efi");
    assert!(verifies(&operator, &image) && contains(&image[..1 << 20], "lab.new=1"));
    assert_snapshot!("signed_shell", operator.transcript("image set os --cmdline bootfabric.shell=yes"));

    assert_eq!(operator.done_json("secure-boot off --yes").unwrap()["on"], false);
    let unsigned = operator.done_json("image set os --cmdline lab.new=2 --program /bin/busybox").unwrap();
    assert!(!unsigned["release"]["loaders"].to_string().contains("signed"), "{unsigned}");
    assert_eq!(operator.done_json("secure-boot init").unwrap()["can_sign"], true);
    assert!(verifies(&operator, &image), "the keys were replaced");
}

#[test]
fn a_command_that_gives_machines_a_version_which_firmware_refuses_says_so() {
    let operator = Operator::with_fabric(INIT);
    let notes = |words: &str| operator.done(words).unwrap();
    done(&build(&operator, None));
    notes("secure-boot init");
    notes("secure-boot sign os");
    assert!(notes("secure-boot enrol os --option-roms None --yes").contains("one machine first"));
    assert!(!notes("image release os@2").contains("Warning"));
    let mut shown = operator.transcript("image release os@3");
    operator.write("pin.toml", "node.n1 = { mac = '52:54:00:00:00:01', image = 'os@1' }");
    shown += &operator.transcript("config set pin.toml --yes");

    notes("secure-boot off --yes");
    for file in fs::read_dir(operator.path("home/keys")).unwrap().map(Result::unwrap) {
        if file.file_name().to_string_lossy().starts_with("secure-boot-") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    assert!(notes("secure-boot init").contains("os@3, which is signed with replaced keys, and enrols these"));
    assert_snapshot!(shown + &operator.transcript("image release os@2"));
}

#[test]
fn a_missing_or_foreign_key_stops_a_build_before_it_begins() {
    let operator = with_keys();
    let other = with_keys();
    let key = |of: &Operator, ending: &str| of.path(&format!("home/keys/secure-boot-db.{ending}"));
    let why = || {
        let output = build(&operator, Some(Path::new("no-such-root.tar")));
        testkit::transcript::of("image build no-such-root.tar", &output, &operator.directory)
    };
    fs::remove_file(key(&operator, "key")).unwrap();
    assert_snapshot!("missing_key", why());
    assert_eq!(operator.done_json("secure-boot status").unwrap()["can_sign"], false);
    for ending in ["key", "crt"] {
        fs::copy(key(&other, ending), key(&operator, ending)).unwrap();
    }
    assert_snapshot!("key_of_another_fabric", why());
}

#[test]
fn enrolment_and_revocation_ask_first_and_need_the_kek() {
    let operator = with_keys();
    done(&build(&operator, None));
    let enrol = "secure-boot enrol os --option-roms none";
    has(&refused(&operator.run("secure-boot enrol os")), &["--option-roms"]);
    let mut shown = operator.transcript(enrol);
    fs::rename(operator.path("home/keys/secure-boot-KEK.key"), operator.path("safe")).unwrap();
    shown += &operator.transcript(enrol);
    shown += &operator.transcript(&format!("{enrol} --kek home/keys/secure-boot-PK.key"));
    operator.done(&format!("{enrol} --kek safe --yes")).unwrap();
    shown += &operator.transcript("rollout start os@2 --yes");

    let revoke = |version| format!("secure-boot revoke {version} --kek safe --yes");
    shown += &["os@1", "os", "os@9"].map(|version| operator.transcript(&revoke(version))).concat();
    assert_snapshot!(shown);
    operator.done("image rm os@2").unwrap();
    operator.done(&revoke("os@2")).unwrap();
    operator.done("store gc").unwrap();
    operator.done("backup backup").unwrap();
    fs::remove_dir_all(operator.path("home")).unwrap();
    operator.done("restore backup").unwrap();
    let status = operator.done_json("secure-boot status").unwrap();
    let states = status["signed"]
        .as_array()
        .unwrap()
        .iter()
        .map(|version| (version["enrols"] == true, version["revoked"] == true));
    assert_eq!(
        (states.collect::<Vec<_>>(), &status["can_sign"]),
        (vec![(false, false), (true, true)], &true.into())
    );

    operator.done("secure-boot export out").unwrap();
    operator.shell("sig-list-to-certs out/db.esl db");
    assert_eq!(fs::read(operator.path("db-0.der")).unwrap(), fs::read(operator.path("out/db.cer")).unwrap());
}

#[test]
fn a_build_names_the_modules_that_will_not_load() {
    let operator = with_keys();
    let assets = Assets::find(Path::new(this_program())).unwrap();
    let modules =
        fs::read_dir(assets.kernel().unwrap().join("lib/modules")).unwrap().next().unwrap().unwrap();
    let extra = operator.path("root/lib/modules").join(modules.file_name()).join("extra");
    fs::create_dir_all(&extra).unwrap();
    run(operator.other("tar").args(["-C", "root", "-xf"]).arg(assets.root(RootKind::Busybox).unwrap()));
    let signed = run(Command::new("sh")
        .args(["-c", "xz -dcf kernel/drivers/net/dummy.ko*"])
        .current_dir(modules.path()))
    .stdout;
    fs::write(extra.join("of_the_kernel.ko"), &signed).unwrap();
    fs::write(extra.join("home_made.ko"), &signed[..signed.len() - 1]).unwrap();
    let built = build(&operator, Some(Path::new("root")));
    done(&built);
    let notes = String::from_utf8_lossy(&built.stderr);
    assert!(notes.contains("signer: home_made (not signed). "), "{notes}");
}

#[test]
fn all_firmware_that_asks_at_once_gets_the_signed_image() -> anyhow::Result<()> {
    let Some(link) = Link::new("signed")? else { return Ok(()) };
    let operator = with_keys();
    done(&build(&operator, None));
    let image = loader(&operator, "os@1", "signed.efi");
    // The eight downloads last longer than firmware waits for the only slot.
    let node = link.start(
        "node",
        1,
        &operator.path("home"),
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
    let operator = Operator::with_fabric(INIT);
    let tool = |line: &str| operator.shell(&format!("SOFTHSM2_CONF=softhsm.conf {line}"));
    fs::create_dir(operator.path("tokens")).unwrap();
    fs::write(
        operator.path("softhsm.conf"),
        format!("directories.tokendir = {}\n", operator.path("tokens").display()),
    )
    .unwrap();
    operator.write("pin", "1234");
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
    let init = |uri: &str| {
        let mut init =
            operator.command(&format!("secure-boot init --db-key '{uri}' --db-certificate db.crt"));
        init.env("SOFTHSM2_CONF", operator.path("softhsm.conf")).output().unwrap()
    };
    assert!(refused(&init("pkcs11:object=db;pin-value=1234")).contains("pin-source"));
    assert!(refused(&init(&uri("missing"))).contains("cannot sign with the token"));
    done(&init(&uri("db")));
    done(&build(&operator, None));
    assert!(verifies(&operator, &loader(&operator, "os@1", "signed.efi")));
    assert!(!operator.path("home/keys/secure-boot-db.key").exists());
}

#[test]
fn an_upgrade_signs_the_new_builds_or_names_the_missing_key() {
    const UPGRADE: &str = "upgrade --yes --all-off --program init";
    let operator = with_keys();
    operator.make_parts().unwrap();
    done(&build(&operator, None));
    let old = loader(&operator, "os@1", "signed.efi");

    let key = operator.path("home/keys/secure-boot-db.key");
    fs::rename(&key, operator.path("aside")).unwrap();
    assert_snapshot!(operator.transcript(UPGRADE));
    fs::rename(operator.path("aside"), &key).unwrap();

    assert_eq!(operator.done_json(UPGRADE).unwrap()["versions"][0], "os@1");
    operator.done("image export os@1 --blob signed.efi -o new.efi").unwrap();
    let new = fs::read(operator.path("new.efi")).unwrap();
    assert!(new != old && verifies(&operator, &new));
}
