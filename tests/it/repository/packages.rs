//! The ways to install the program: `make install`, `make packages` and `cargo install`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::parts::{done, refused, run};
use testkit::this_program;

pub(crate) const SOURCES: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the program to pack.
pub(crate) fn program() -> PathBuf {
    this_program().into()
}

/// Returns `make TARGET` for [`program`], with `variable` set to `directory`.
fn make(target: &str, variable: &str, directory: &Path) -> Command {
    let mut make = Command::new("make");
    make.args(["-C", SOURCES, target]).arg(format!("this_program()={}", program().display()));
    make.arg(format!("{variable}={}", directory.display())).env_remove("MAKEFLAGS");
    make
}

/// Writes the packages into `directory`.
pub(crate) fn make_packages(directory: &Path, version: &str) {
    run(make("packages", "PACKAGES", directory).env("VERSION", version));
}

/// Runs a shell script in `directory`, and returns its output.
fn shell(directory: &Path, script: &str) -> String {
    let output = run(Command::new("bash").args(["-eo", "pipefail", "-c", script]).current_dir(directory));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the README's `cargo install` command.
pub(crate) fn cargo_install_line() -> String {
    let readme = fs::read_to_string(Path::new(SOURCES).join("README.md")).unwrap();
    let line = readme.lines().find(|line| line.starts_with("cargo install ")).unwrap();
    line.split('#').next().unwrap().trim().to_owned()
}

/// Returns the names of the manual pages that the command with these `words` needs, with their options.
fn commands(words: &[&str]) -> Vec<(String, Vec<String>)> {
    let help = String::from_utf8(run(Command::new(program()).args(words).arg("--help")).stdout).unwrap();
    let section = |title| {
        help.lines().skip_while(move |line| *line != title).skip(1).take_while(|line| !line.is_empty())
    };
    let options = section("Options:").filter_map(|line| line.split(' ').find(|word| word.starts_with("--")));
    let mut all = vec![([&["bootfabric"], words].concat().join("-"), options.map(str::to_owned).collect())];
    for name in crate::repository::manual::subcommands(&help) {
        all.extend(commands(&[words, &[name]].concat()));
    }
    all
}

#[test]
fn make_install_writes_a_page_for_each_command_and_a_valid_unit_and_keeps_the_settings() {
    let prefix = tempfile::tempdir().unwrap();
    let read = |path: &str| fs::read_to_string(prefix.path().join(path)).expect(path);
    fs::create_dir_all(prefix.path().join("etc/default")).unwrap();
    fs::write(prefix.path().join("etc/default/bootfabric"), "INTERFACE=mine\n").unwrap();
    run(&mut make("install", "PREFIX", prefix.path()));
    assert_eq!(read("etc/default/bootfabric"), "INTERFACE=mine\n");
    assert!(read("share/bash-completion/completions/bootfabric").contains("--interface"));
    assert!(read("share/doc/bootfabric/examples/base.toml").contains("suite"));

    let commands = commands(&[]);
    assert!(commands.iter().any(|(name, _)| name == "bootfabric-image-build"));
    assert_eq!(fs::read_dir(prefix.path().join("share/man/man1")).unwrap().count(), commands.len());
    for (name, options) in commands {
        let page = read(&format!("share/man/man1/{name}.1")).replace("\\-", "-");
        let (_, listed) = page.split_once(".SH OPTIONS\n").expect(&name);
        assert!(!options.is_empty() && options.iter().all(|option| listed.contains(option)), "{page}");
    }

    // It only warns of lines that it ignores.
    let verify = "systemd-analyze verify --man=no lib/systemd/system/bootfabric-up.service 2>&1";
    let warnings = shell(prefix.path(), verify);
    assert!(!warnings.contains("bootfabric"), "{warnings}");
}

/// Returns the program with an ELF entry that asks for a library. It still runs, as nothing loads libraries for it.
fn with_a_library() -> Vec<u8> {
    const PT_DYNAMIC: usize = 2;
    const DT_NEEDED: u8 = 1;
    const DT_DEBUG: usize = 21;
    let mut file = fs::read(this_program()).unwrap();
    let number =
        |at: usize, size| file[at..at + size].iter().rev().fold(0, |sum, byte| sum << 8 | *byte as usize);
    let mut headers = (number(0x20, 8)..).step_by(number(0x36, 2));
    let dynamic = number(headers.find(|at| number(*at, 4) == PT_DYNAMIC).unwrap() + 8, 8);
    let entry = (dynamic..).step_by(16).find(|at| number(*at, 8) == DT_DEBUG).unwrap();
    file[entry] = DT_NEEDED;
    file
}

#[test]
fn a_program_that_cannot_be_a_first_stage_prints_the_command_of_the_readme() {
    let directory = tempfile::tempdir().unwrap();
    testkit::parts::make(directory.path());
    fs::write(directory.path().join("bytes"), with_a_library()).unwrap();
    // Building this would fail with another error.
    let recipe = "name = 'a'\nsuite = 'bookworm'\nmirror = 'file:///missing'\nkernel = 'linux'\n";
    fs::write(directory.path().join("node.toml"), recipe).unwrap();
    shell(directory.path(), "install bytes bootfabric");
    let program = |words: &str| {
        let mut command = Command::new(directory.path().join("bootfabric"));
        command.args(words.split(' ')).current_dir(directory.path()).env("BOOTFABRIC_DIR", "fabric");
        command.env("BOOTFABRIC_STATE", "state").output().unwrap()
    };
    let init = program("init");
    done(&init);
    let trial = refused(&program("lab try node.toml"));
    assert!(!trial.contains("Building"), "{trial}");
    let build =
        refused(&program("image build node.toml --loader undionly.kpxe=loader --loader snponly.efi=loader"));
    for message in [String::from_utf8(init.stderr).unwrap(), trial, build] {
        assert!(
            message.contains("not statically linked") && message.contains(&cargo_install_line()),
            "{message}"
        );
    }
}

#[test]
fn a_lab_that_lacks_programs_names_their_packages_and_no_file_of_the_repository() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let tools = tempfile::tempdir().unwrap();
    shell(tools.path(), "ln -s $(command -v unshare sh mount) .");
    let mut check = Command::new(this_program());
    let error = refused(&check.args(["lab", "check"]).env("PATH", tools.path()).output().unwrap());
    let command = error.lines().find(|line| line.contains("sudo apt-get install")).expect(&error);
    assert!(command.contains(" qemu-system-x86") && command.contains(" mmdebstrap"), "{error}");
    assert!(!error.contains("setup.sh"), "{error}");
}

#[test]
fn programs_that_only_some_labs_need_are_listed_and_stop_only_those() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let tools = tempfile::tempdir().unwrap();
    shell(tools.path(), "ln -s $(command -v unshare sh mount ip tc tcpdump nft qemu-system-x86_64) .");
    let run = |arguments: &[&str]| {
        let mut command = Command::new(this_program());
        command.args(arguments).current_dir(&tools).env("PATH", tools.path()).env("NETLAB_ACCEL", "tcg");
        command.output().unwrap()
    };
    let check = run(&["lab", "check"]);
    let said = String::from_utf8_lossy(&check.stdout);
    assert!(
        check.status.success()
            && ["swtpm", "ipmi_sim", "sbsign"].iter().all(|program| said.contains(program)),
        "{check:?}"
    );
    let json: serde_json::Value = serde_json::from_slice(&run(&["lab", "check", "--json"]).stdout).unwrap();
    assert!(
        json["missing"] == serde_json::json!([])
            && json["missing_for_features"].to_string().contains("swtpm")
    );
    for has_tpm in [false, true] {
        let text = format!("[switch.s]\n[machine.a]\nswitch = 's'\nmemory = '128M'\ntpm = {has_tpm}\n");
        std::fs::write(tools.path().join("lab.toml"), text).unwrap();
        let output = run(&["lab", "validate"]);
        let names_swtpm = String::from_utf8_lossy(&output.stderr).contains("swtpm");
        assert_eq!((output.status.success(), names_swtpm), (!has_tpm, has_tpm), "{output:?}");
    }
}

#[test]
#[ignore = "soak: needs lintian and rpm"]
fn lintian_and_rpm_accept_the_packages_and_all_have_the_files_of_make_install() {
    let directory = tempfile::tempdir().unwrap();
    let shell = |script| shell(directory.path(), script);
    let path = |name| directory.path().join(name);
    run(&mut make("packages", "PACKAGES", &path("out")));
    run(&mut make("packages", "PACKAGES", &path("again")));
    assert_eq!(shell("cd out && sha256sum --check SHA256SUMS").matches(": OK").count(), 3);
    assert_eq!(shell("cat out/SHA256SUMS"), shell("cat again/SHA256SUMS"), "not reproducible");

    shell("lintian --allow-root --fail-on error,warning out/*.deb");
    shell("rpm --dbpath $PWD/db --checksig out/*.rpm");
    assert_eq!(shell("rpm --dbpath $PWD/db --query --configfiles -p out/*.rpm"), "/etc/default/bootfabric\n");

    run(make("install", "DESTDIR", &path("installed")).arg("PREFIX=/usr"));
    shell(
        "mkdir -p deb rpm tar/usr
         dpkg-deb -x out/*.deb deb
         rpm2cpio out/*.rpm | cpio -idD rpm
         tar -xf out/*.tar.gz -C tar/usr --strip-components=1
         for format in deb rpm tar; do cmp installed/usr/bin/bootfabric $format/usr/bin/bootfabric; done",
    );
    let files = |name: &str| -> BTreeSet<String> {
        let found = self::shell(&directory.path().join(name), "find . -type f -printf '%P\\n'");
        found.lines().map(|file| file.replace(".1.gz", ".1")).collect()
    };
    // Only a build has the sources of the libraries.
    let notices = "usr/share/doc/bootfabric/NOTICES.txt";
    let text = fs::read(path("deb").join(notices)).unwrap();
    assert!(String::from_utf8_lossy(&text).contains("==== curve25519-dalek "));
    let mut installed = files("installed");
    installed.insert(notices.to_owned());
    let differences = |name| Vec::from_iter(&installed ^ &files(name));
    assert_eq!(differences("rpm"), [""; 0]);
    assert_eq!(differences("tar"), ["etc/default/bootfabric"]);
    let debians_own = [
        "usr/share/doc/bootfabric/LICENSE-APACHE",
        "usr/share/doc/bootfabric/LICENSE-MIT",
        "usr/share/doc/bootfabric/changelog.gz",
        "usr/share/doc/bootfabric/copyright",
        "usr/share/lintian/overrides/bootfabric",
        "usr/share/zsh/site-functions/_bootfabric",
        "usr/share/zsh/vendor-completions/_bootfabric",
    ];
    assert_eq!(differences("deb"), debians_own);
}
