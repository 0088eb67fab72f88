//! Fixed bounds on what each machine downloads before its kernel starts, and then keeps in its memory.
//!
//! Raise a bound only if the new content is worth that to every machine.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::cluster::assets::Assets;
use crate::network::released::NEW;
use crate::network::released::operator::{Operator, each};

/// The default first stage without the program, for Debian 12's cloud kernel. It has 4.05 MB, which Debian's updates change a little.
const FIRST_STAGE: u64 = 4_500_000;
/// The default loaders together. They have 0.39 MB.
const LOADERS: u64 = 500_000;
/// The program in the profile `ci`, before compression. It has 28.0 MB.
const PROGRAM: u64 = 29_000_000;

fn size(blob: &Value) -> anyhow::Result<u64> {
    blob["size"].as_u64().with_context(|| format!("{blob} has no size"))
}

#[test]
fn the_default_first_stage_and_loaders_stay_small() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let operator = Operator::new(NEW, directory.path().to_owned())?;
    operator.make_parts()?;
    operator.done("init")?;
    let kernel = Assets::find(Path::new(NEW))?.kernel()?;
    // `init` is an empty program.
    let options = "--root root --program init --no-root-modules --fast";
    operator.done(&format!("image build --name small --kernel '{}' {options}", kernel.display()))?;
    let shown = operator.json("image show small")?;

    let first_stage = size(&shown["release"]["first_stage"])?;
    ensure!(first_stage <= FIRST_STAGE, "the first stage has {first_stage} bytes: {}", shown["first_stage"]);
    let mut loaders = 0;
    for loader in each(&shown["release"]["loaders"]) {
        loaders += size(&loader["blob"])?;
    }
    ensure!((1..=LOADERS).contains(&loaders), "the loaders have {loaders} bytes");
    Ok(())
}

#[test]
fn the_program_stays_small() -> anyhow::Result<()> {
    // Without optimisation its size says nothing.
    if cfg!(debug_assertions) {
        return Ok(());
    }
    let bytes = fs::metadata(NEW)?.len();
    ensure!(
        bytes <= PROGRAM,
        "the program has {bytes} bytes: see \"Keep the program small\" in docs/contributing.md"
    );
    Ok(())
}
