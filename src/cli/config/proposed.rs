//! `config set` as a proposal: the files travel without their secrets, which the approver adds.

use std::path::Path;

use anyhow::{Context, bail};
use config::configuration::Configuration;
use config::configuration::folder::{Folder, secret_names};
use fabric::id::Hash;
use fabric::trust::{ConfigurationFiles, Settings, encode_configuration};
use operator::policy::Forbidden;
use operator::proposal::Attachment;
use operator::publish::Fabric;

use super::super::approval;
use super::super::propose::Draft;
use super::load::{Checked, listed};
use super::{LoadedConfig, SetArgs};

/// Writes the files at `path` into a proposal.
pub(super) fn write(path: &Path, draft: Draft) -> anyhow::Result<()> {
    let files = Folder::read_without_secrets(path).map_err(|error| listed(path, error))?;
    let encoded = encode_configuration(&files)?;
    let attachment = Attachment::Configuration { size: encoded.len() as u64, hash: Hash::of(&encoded) };
    draft.write_with(Some(attachment), |output| Ok(output.write_all(&encoded)?))
}

/// Completes and checks the `files` of a proposal. A secret that `--secret-command` does not provide stays as it is.
pub(super) fn read(
    args: &SetArgs,
    files: &ConfigurationFiles,
    fabric: &Fabric,
    settings: &Settings,
) -> anyhow::Result<Checked> {
    let active = LoadedConfig::of(&args.files.target, fabric, &fabric.settings()?)?;
    let active_secrets = secret_names(&active.files);
    let policy = approval::policy();
    let secret = |name: &str| {
        let is_allowed = policy.is_none_or(|policy| policy.has_secret(name));
        if is_allowed && let Some(content) = args.secrets.fetch(name)? {
            return Ok(content);
        }
        let shown = name.escape_debug();
        let known = active.files.get(name).filter(|_| active_secrets.contains(name));
        if known.is_none() && !is_allowed {
            bail!(Forbidden(format!("its `secrets` lack \"{shown}\"")));
        }
        known
            .cloned()
            .with_context(|| format!("the secret {shown} is new, so `approve` needs --secret-command"))
    };
    let folder = Folder::of_proposal(files.clone(), &secret)?;
    // Before the checks and the list of changes, which may repeat what the proposer must not read.
    if let Some(policy) = policy {
        policy.check_configuration(&active.configuration, &Configuration::read(&folder.files, settings)?)?;
    }
    Checked::of(folder, Some(fabric), settings, args.files.checks)
}
