//! Fixed bounds on what each machine downloads before its kernel starts, and then keeps in its memory.
//!
//! Raise a bound only if the new content is worth that to every machine.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

use testkit::cluster::assets::Assets;
use testkit::operator::{Operator, each};
use testkit::parts::run;
use testkit::this_program;

// Debian decides how large a module or busybox is. We decide which modules a first stage has, what we add, and how we pack it.
/// The default modules, in thousandths of the bytes of all modules. They have 150 in the cloud kernels of Debian 12 and 13.
const MODULES_PER_MILLE: u64 = 165;
/// What the default first stage has beside the program, the modules and busybox. It has 11 kB.
const OWN_FILES: u64 = 50_000;
/// The packed first stage, in thousandths of its content. It has 257 for Debian 12, and 235 for Debian 13.
const PACKED_PER_MILLE: u64 = 280;
/// The default loaders together. They have 0.39 MB.
const LOADERS: u64 = 500_000;
/// The program of `make build`, before compression. It has 34.96 MB.
const PROGRAM: u64 = 35_000_000;

fn size(blob: &Value) -> anyhow::Result<u64> {
    blob["size"].as_u64().with_context(|| format!("{blob} has no size"))
}

/// Returns the bytes of all modules of a `kernel`, unpacked.
fn all_modules(kernel: &Path) -> anyhow::Result<u64> {
    const LIST: &str = r"find . -name '*.ko' -printf '%s\n'
        find . -name '*.ko.xz' -exec xz --robot --list {} + | awk '/^totals/ { print $5 }'";
    let listed = run(Command::new("sh").args(["-ec", LIST]).current_dir(kernel));
    let mut bytes = 0;
    for line in String::from_utf8(listed.stdout)?.lines() {
        bytes += line.parse::<u64>()?;
    }
    ensure!(bytes > 0, "{} has no modules", kernel.display());
    Ok(bytes)
}

#[test]
fn the_default_first_stage_and_loaders_stay_small() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let operator = Operator::new(this_program(), directory.path().to_owned())?;
    operator.make_parts()?;
    operator.done("init")?;
    let kernel = Assets::find(Path::new(this_program()))?.kernel()?;
    // `init` is an empty program.
    let options = "root --program init --no-root-modules --fast";
    operator.done(&format!("image build --name small --kernel '{}' {options}", kernel.display()))?;
    let shown = operator.json("image show small")?;

    let parts = &shown["first_stage"];
    let mut content = 0;
    let mut modules = 0;
    let mut own = 0;
    for part in each(parts) {
        let name = part["name"].as_str().context("a part has no name")?;
        let bytes = part["bytes"].as_u64().context("a part has no size")?;
        content += bytes;
        if name.starts_with("modules: ") {
            modules += bytes;
        } else if name != "emergency shell (busybox)" {
            own += bytes;
        }
    }
    let share = 1000 * modules / all_modules(&kernel)?;
    ensure!(
        (1..=MODULES_PER_MILLE).contains(&share),
        "the first stage has {share} thousandths of all modules: {parts}"
    );
    ensure!(own <= OWN_FILES, "our own files have {own} bytes: {parts}");
    let packed = size(&shown["release"]["first_stage"])?;
    ensure!(1000 * packed <= PACKED_PER_MILLE * content, "{content} bytes are packed into {packed}: {parts}");

    let mut loaders = 0;
    for loader in each(&shown["release"]["loaders"]) {
        loaders += size(&loader["blob"])?;
    }
    ensure!((1..=LOADERS).contains(&loaders), "the loaders have {loaders} bytes");
    Ok(())
}

#[test]
fn the_program_stays_small() -> anyhow::Result<()> {
    let bytes = fs::metadata(this_program())?.len();
    ensure!(
        bytes <= PROGRAM,
        "the program has {bytes} bytes: see \"Keep the program small\" in docs/internals/contributing.md"
    );
    Ok(())
}
