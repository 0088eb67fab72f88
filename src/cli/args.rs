//! Options that several commands share: the fabric, its store, this machine's node.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use fabric::store::{Store, StoreOptions};
use fleet::Machine;
use fleet::feed::Changes;
use node::control::fleet::{LONGEST_WAIT, Query, Refusal};
use node::control::{Outcome, Request, ask_node};
use operator::home::Home;
use serde::de::DeserializeOwned;

/// The fabric and the store of a command.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct FabricArgs {
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    pub(super) fabric: Option<PathBuf>,
    /// The store's directory [default: the fabric's own]
    #[arg(long, value_name = "DIR")]
    pub(super) store: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl FabricArgs {
    pub(super) fn home(&self) -> anyhow::Result<Home> {
        Home::at(self.fabric.as_deref())
    }

    /// Returns the store's directory.
    pub(super) fn path(&self) -> anyhow::Result<PathBuf> {
        Ok(match &self.store {
            Some(path) => path.clone(),
            None => self.home()?.store_path(),
        })
    }

    /// Opens the store for reading, even while another process has it open.
    pub(super) fn read(&self) -> anyhow::Result<Store> {
        Ok(Store::open_reader(&self.path()?, StoreOptions::default())?)
    }
}

/// The node of this machine.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct NodeArgs {
    /// The node's state directory
    #[arg(
        long,
        value_name = "DIR",
        default_value_os_t = operator::home::service::state(),
        env = "BOOTFABRIC_STATE",
        hide_env = true
    )]
    pub(super) state: PathBuf,
}

impl NodeArgs {
    /// Returns the node's answer to `request`; an error if the node refuses it. `deadline` is ten seconds by default.
    pub(super) fn ask<T: DeserializeOwned>(
        &self,
        request: &Request,
        deadline: Option<Duration>,
    ) -> anyhow::Result<T> {
        let outcome: Outcome<T> = ask_node(&self.state, request, deadline)?;
        outcome.map_err(anyhow::Error::msg)
    }

    /// Returns all machines of the fabric, as the node sees them.
    pub(super) fn machines(&self) -> anyhow::Result<Vec<Machine>> {
        Ok(self.ask_fleet::<Changes>(Query::Changes { since: None, wait: 0 })?.machines)
    }

    /// Returns the node's answer to a `query` about the whole fabric.
    pub(super) fn ask_fleet<T: DeserializeOwned>(&self, query: Query) -> anyhow::Result<T> {
        let deadline = Some(Duration::from_secs(LONGEST_WAIT + 10));
        let answer = ask_node::<Result<String, Refusal>>(&self.state, &Request::Fleet { query }, deadline);
        serde_json::from_str(&answer??).context("the node and this command have different versions")
    }
}
