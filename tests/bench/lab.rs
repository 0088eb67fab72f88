//! Measures a lab of light machines with the minimal image, as a user without root runs it.
//!
//! Memory is what this computer has less of while the machines run, so it includes the kernel's part.
//!
//! All machines are on one switch. In the power failure, the operator's computer loses its power too.
//!
//! `cargo bench --bench lab` needs root, to become that user. Environment:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `MACHINES` | light machines | 100 |
//! | `BOOTFABRIC_PROGRAM` | another program to measure | |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::time::Instant;

use serde_json::Value;
use testkit::parts;

use crate::parts::{User, done};

/// A user's lab, which ends with this value.
struct Lab(User);

impl Lab {
    fn run(&self, words: &str) -> Vec<u8> {
        let output = self.0.run(&Vec::from_iter(["lab"].into_iter().chain(words.split(' '))));
        done(&output);
        output.stdout
    }

    /// Runs some commands, and prints a row with their time.
    fn time(&self, name: &str, commands: &[&str]) {
        let began = Instant::now();
        for command in commands {
            self.run(command);
        }
        table::row(&format!("{name}, seconds"), &[format!("{:.0}", began.elapsed().as_secs_f64())]);
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.0.run(&["lab", "destroy"]);
    }
}

fn main() {
    let machines: u32 = std::env::var("MACHINES").map_or(100, |text| text.parse().unwrap());
    let lab = Lab(User::new());
    if let Some(program) = std::env::var_os("BOOTFABRIC_PROGRAM") {
        fs::copy(program, lab.0.path("bootfabric")).unwrap();
    }
    let text = format!(
        "[switch.core]\n[host.origin]\nswitch = 'core'\nnode = true\n[machine.a]\nswitch = 'core'\nlight = true\ncount = {machines}\n"
    );
    fs::write(lab.0.path("lab.toml"), text).unwrap();

    table::header(&[&format!("{machines} light machines"), "result"]);
    let available = || linux::memory::available().unwrap() as f64 / 1e6;
    let before = available();
    lab.time("`lab deploy`, until all are healthy", &["deploy", "wait healthy a*"]);
    let each = (before - available()) / f64::from(machines);
    let shown: Value =
        serde_json::from_slice(&lab.run("exec origin -- bootfabric image show minimal --json")).unwrap();
    let sizes =
        ["kernel", "first_stage", "root"].map(|part| shown["release"][part]["size"].as_f64().unwrap());
    let image = sizes.iter().sum::<f64>() / 1e6;
    table::row("the image, MB", &[format!("{image:.0}")]);
    table::row("memory of each machine beyond its image, MB", &[format!("{:.0}", each - image)]);

    lab.run("exec origin -- bootfabric image set minimal --cmdline quiet");
    let rollout = [
        "exec origin -- bootfabric rollout start minimal@2 --yes --max-down 10%",
        "exec origin --within 20m -- bootfabric rollout status",
    ];
    lab.time("a rollout in waves of 10 %", &rollout);
    lab.time("a power failure, until all are healthy", &["power cycle *", "wait healthy a*"]);
}
