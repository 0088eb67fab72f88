//! Measures `image build` with each kind of input, small and large, beside `mksquashfs` and `tar | b3sum`.
//!
//! A root of *text* has files of 200 bytes to 8 kB below `/opt`, where the build searches for secrets. One of *noise* has one
//! file that does not compress. Each first build has an empty store. All builds get a first stage with a tiny program, and one
//! line of the root differs from build to build. Times are CPU seconds, with those of all programs that a command starts.
//!
//! `cargo bench --bench inputs` needs root, squashfs-tools, b3sum, umoci, xz and zstd. Environment:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `SEED` | decides the content; judge a change with another one than you have tuned to | 1 |
//! | `BOOTFABRIC_PROGRAM` | another program to measure | |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use image::{Effort, squashfs_options};
use measure::{children_cpu, succeed};
use testkit::operator::{Operator, PARTS};

/// Each root: its name, its number of small files, and its bytes of noise.
const ROOTS: [(&str, usize, usize); 4] = [
    ("1,000 texts", 1_000, 0),
    ("20,000 texts", 20_000, 0),
    ("4 MiB of noise", 0, 4 << 20),
    ("128 MiB of noise", 0, 128 << 20),
];
/// Each kind of input: its name, the script that makes it of the directory `root`, and its argument.
const KINDS: [(&str, &str, &str); 6] = [
    ("directory", ":", "root"),
    ("tar", "tar -C root -cf root.tar .", "root.tar"),
    ("tar.zst", "tar -C root -c . | zstd >root.tar.zst", "root.tar.zst"),
    ("tar.gz", "tar -C root -c . | gzip -1 >root.tar.gz", "root.tar.gz"),
    ("tar.xz", "tar -C root -c . | xz -0 -T0 >root.tar.xz", "root.tar.xz"),
    (
        "OCI",
        "umoci init --layout oci; umoci new --image oci:t; umoci raw add-layer --image oci:t root.tar",
        "oci:oci:t",
    ),
];

fn main() -> anyhow::Result<()> {
    let program =
        std::env::var_os("BOOTFABRIC_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into());
    let program: PathBuf = fs::canonicalize(program)?;
    let mut random = Rng::with_seed(std::env::var("SEED").map_or(Ok(1), |seed| seed.parse())?);
    let mut rows = Vec::new();
    for (name, files, noise) in ROOTS {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let operator = Operator::new(&program, directory.path().to_owned())?;
        operator.make_parts()?;
        operator.done("init")?;
        fill(&operator.path("root/opt"), files, noise, &mut random)?;
        let shell = |script: &str| cpu(|| succeed(operator.other("sh").args(["-ec", script])).map(drop));
        let options = PARTS.strip_prefix("root ").unwrap_or(PARTS).replace("--fast", "");
        let build = |source: &str| {
            cpu(|| operator.done(&format!("image build {source} --name big {options}")).map(drop))
        };

        let peer = shell(&format!("mksquashfs root squashfs {}", squashfs_options(Effort::Full)))?;
        rows.push((format!("{name}: a first build"), build("root")?, "`mksquashfs`", peer));
        let peer = shell("tar -C root -c . | b3sum")?;
        for (kind, script, source) in KINDS {
            shell(&format!("echo {kind} >root/opt/changed; tar -C root -cf root.tar .; {script}"))?;
            rows.push((format!("{name}: a rebuild from {kind}"), build(source)?, "`tar \\| b3sum`", peer));
        }
    }
    rows.sort_by(|one, other| (other.1 / other.3).total_cmp(&(one.1 / one.3)));
    table::header(&["root and input", "CPU seconds", "compared with", "its CPU seconds", "ratio"]);
    for (name, own, peer, other) in rows {
        table::row(
            &name,
            &[format!("{own:.2}"), peer.to_owned(), format!("{other:.2}"), format!("{:.2}", own / other)],
        );
    }
    Ok(())
}

/// Returns the CPU seconds of the commands that `work` runs.
fn cpu(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let before = children_cpu();
    work()?;
    Ok(children_cpu() - before)
}

/// Writes `files` texts of made-up words, and a file of `noise` bytes.
fn fill(directory: &Path, files: usize, noise: usize, random: &mut Rng) -> anyhow::Result<()> {
    let word = |random: &mut Rng| (0..random.usize(2..10)).map(|_| random.lowercase()).collect::<String>();
    let words: Vec<String> = (0..2000).map(|_| word(random)).collect();
    fs::create_dir_all(directory)?;
    for number in 0..files {
        let length = random.usize(200..8000);
        let mut text = String::new();
        while text.len() < length {
            text += &words[random.usize(..words.len())];
            text += [" ", " ", " = ", ": ", "(", ")\n", "\n    "][random.usize(..7)];
        }
        let below = directory.join((number / 100).to_string());
        fs::create_dir_all(&below)?;
        fs::write(below.join(format!("{number}.txt")), text)?;
    }
    let mut bytes = vec![0; noise];
    random.fill(&mut bytes);
    Ok(fs::write(directory.join("noise"), bytes)?)
}
