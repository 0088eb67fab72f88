//! The judges again, on inputs that a seed generates.
//!
//! `make test` tries the first few seeds, and `make soak` a hundred times as many. `SEEDS=N` tries N. A failure prints
//! its seed and its input, and `SEED=N` replays it.

mod accounts;
mod chrony;
mod metrics;
mod mounts;
mod names;
mod sshd;
mod sysctl;
mod units;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::configuration::system::SystemQuery;
use config::configuration::{Configuration, one_text};
use fabric::trust::Settings;
use linux::root_dir::Node;
use machine::system::{Root, distribution, plan};
use testkit::random::{Dice, number};

use super::machine::{IMAGE, put};

/// Defines a test and a soak test for each judge, with its number of seeds in the first.
macro_rules! judges {
    ($($name:ident: $judge:path, $seeds:expr;)*) => {
        $(mod $name {
            use super::*;

            #[test]
            fn first_seeds() -> anyhow::Result<()> {
                $judge(Seeds($seeds))
            }

            #[test]
            #[ignore = "soak: a hundred times as many seeds"]
            fn soak_many_seeds() -> anyhow::Result<()> {
                $judge(Seeds(100 * $seeds))
            }
        })*
    };
}

judges! {
    systemctl_makes_the_same_links: units::run, 2;
    the_fstab_generator_orders_mounts_without_a_cycle: mounts::run, 6;
    systemd_sysctl_sets_the_same_values: sysctl::run, 2;
    sshd_reads_the_keys_unless_a_problem_is_reported: sshd::run, 8;
    pwck_and_visudo_accept_each_change_of_users: accounts::run, 2;
    chrony_has_the_servers_unless_a_problem_is_reported: chrony::run, 6;
    promtool_reads_the_metrics_whatever_scripts_write: metrics::run, 1;
    ansible_reads_the_same_groups: names::inventories, 1;
    nodeset_expands_to_the_same_names: names::host_lists, 1;
}

/// How many seeds a test tries by default.
#[derive(Clone, Copy)]
struct Seeds(u64);

impl Seeds {
    /// Runs `case` for each seed, and fails if it fails for any.
    fn each(self, mut case: impl FnMut(&mut Dice) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let seeds = match number("SEED")? {
            Some(seed) => seed..seed + 1,
            None => 0..number("SEEDS")?.unwrap_or(self.0),
        };
        let fails = |seed: &u64| {
            let mut dice = Dice::new(&seed.to_le_bytes());
            match catch_unwind(AssertUnwindSafe(|| case(&mut dice))) {
                Ok(Ok(())) => return false,
                Ok(Err(error)) => eprintln!("{error:#}"),
                Err(_) => {}
            }
            eprintln!("SEED={seed} replays this failure. Its input:\n{}", dice.input);
            true
        };
        let failed: Vec<u64> = seeds.filter(fails).take(3).collect();
        anyhow::ensure!(failed.is_empty(), "these seeds fail: {failed:?}");
        Ok(())
    }
}

/// The root of an image in a directory, which is configured without a node.
struct Image(tempfile::TempDir);

impl Image {
    fn new(files: &[(String, String)]) -> anyhow::Result<Self> {
        let image = Self(tempfile::tempdir()?);
        put(image.root(), &IMAGE)?;
        put(image.root(), files)?;
        Ok(image)
    }

    fn root(&self) -> &Path {
        self.0.path()
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root().join(path.trim_start_matches('/'))
    }

    /// Writes what the section `[all]` plans, without owners and modes. Returns the problems.
    fn configure(&self, all: &str) -> anyhow::Result<Vec<String>> {
        let files = one_text(&format!("[all]\n{all}"));
        let configuration =
            Arc::new(Configuration::read(&files, &Settings::default_for_bare_switch("test"))?);
        let query = SystemQuery { machine: None, name: "n1", address: None, os: &distribution(self.root()) };
        let (planned, problems) =
            plan::preview(&configuration.system(query).0, &Root::with_own_run(self.root())?);
        for (path, node) in planned {
            let _ = fs::remove_file(self.path(&path));
            match node {
                Node::File { content, .. } => put(self.root(), &[(path, String::from_utf8(content)?)])?,
                Node::Link(target) => put(self.root(), &[(path, format!("-> {target}"))])?,
                Node::Directory(_) => fs::create_dir_all(self.path(&path))?,
                Node::Nothing | Node::Special => {}
            }
        }
        Ok(problems)
    }
}
