//! `bootfabric config render`: the files of a machine, or of a host that the fabric does not boot.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use config::configuration::compare::secrets;
use config::configuration::system::{Os, System, SystemQuery};
use linux::root_dir::{Node, Owner};
use machine::system::{Root, plan};
use model::names::is_host_name;
use serde_json::{Value, json};

use super::basis::BasisArgs;
use super::{chosen, listed_name, skeleton};
use crate::cli::output::{print_json, print_line};
use crate::cli::secret_command::PreviewSecretArgs;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
With FILE, standard output has exactly that file, and standard error its mode
and owner. Secrets are never printed.

Examples:
  bootfabric config render n07
  bootfabric config render head /etc/slurm/slurm.conf --group compute")]
pub(super) struct Args {
    /// Machine name; with --group, that of any other host
    #[arg(value_name = "NODE")]
    node: String,
    /// Print only this file, such as /etc/hosts
    #[arg(value_name = "FILE")]
    file: Option<String>,
    /// For an unlisted host: use the settings of these groups, or of `all`
    #[arg(long, value_name = "GROUP", value_delimiter = ',')]
    group: Vec<String>,
    /// The distribution, such as debian-12 or rocky-9
    #[arg(long, value_name = "ID", default_value = "debian")]
    os: String,
    /// Use this configuration instead of the active one
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
    #[command(flatten)]
    secrets: PreviewSecretArgs,
    #[command(flatten)]
    basis: BasisArgs,
    #[command(flatten)]
    target: TargetArgs,
}

/// The files of a host.
struct Rendered<'a> {
    system: System,
    files: Vec<(String, Node)>,
    secrets: Vec<&'a Vec<u8>>,
    problems: Vec<String>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let known = chosen(&args.target, args.from.as_deref(), &args.secrets, &args.basis.open(&args.target)?)?;
    let os = Os::named(&args.os);
    ensure!(
        known.configuration.knows(&os),
        "unknown distribution `{}`: use the `ID` from its /etc/os-release, or describe it in [os.{}]",
        args.os,
        args.os
    );
    let mut configuration = Arc::clone(&known.configuration);
    let listed = match listed_name(&configuration, &args.node) {
        Ok(name) if !args.group.is_empty() => {
            bail!("{name} is a machine with its own groups: leave --group out")
        }
        Ok(name) => Some(name),
        Err(_) if !args.group.is_empty() => {
            ensure!(
                args.node.split('.').all(is_host_name),
                "`{}` is not a host name: name one host",
                args.node
            );
            configuration = Arc::new(configuration.for_outside_host(&args.group)?);
            None
        }
        // Machines without a name in the configuration are called `node-MAC`.
        Err(_) if args.node.starts_with("node-") => None,
        Err(error) => bail!("{error}. For a host that the fabric does not boot, add --group"),
    };
    let name = listed.as_ref().unwrap_or(&args.node);
    let address = listed.is_none().then(|| configuration.outside_address(name)).flatten();
    let (system, problems) =
        configuration.system(SystemQuery { machine: listed.as_deref(), name, address, os: &os });
    let root = tempfile::tempdir()?;
    skeleton::write(root.path(), &system, &os)?;
    let (files, more) = plan::preview(&system, &Root::with_own_run(root.path())?);
    let rendered = Rendered {
        system,
        files,
        secrets: secrets(&known.files).iter().filter_map(|name| known.files.get(name)).collect(),
        problems: problems.iter().map(ToString::to_string).chain(more).collect(),
    };
    match &args.file {
        Some(path) => rendered.print_one(path, args.target.common.json),
        None => rendered.print_all(args.target.common.json),
    }
}

impl Rendered<'_> {
    /// Whether a file is a secret, or only its owner may read it.
    fn is_hidden(&self, content: &Vec<u8>, owner: &Owner) -> bool {
        owner.mode & 0o077 == 0 || self.secrets.contains(&content)
    }

    /// Returns the user and the group that the configuration names for `path`.
    fn accounts(&self, path: &str) -> [Option<&str>; 2] {
        let file = self.system.files.get(path).and_then(Option::as_ref);
        file.map_or_default(|file| [file.owner.as_deref(), file.group.as_deref()])
    }

    /// Returns the mode and the owner of a file, as `0600 munge:0`.
    fn owned(&self, path: &str, owner: &Owner) -> String {
        let [user, group] = self.accounts(path);
        let shown = |name: Option<&str>, id: u32| name.map_or_else(|| id.to_string(), str::to_owned);
        format!("{:04o} {}:{}", owner.mode, shown(user, owner.uid), shown(group, owner.gid))
    }

    fn json(&self, path: &str, node: &Node, shows_content: bool) -> Value {
        let mode = |owner: &Owner| format!("{:04o}", owner.mode);
        match node {
            Node::File { content, owner } => {
                let [user, group] = self.accounts(path);
                let id = |id: u32| Some(id).filter(|id| *id != skeleton::UNKNOWN_ID);
                let is_shown = shows_content || !self.is_hidden(content, owner);
                json!({
                    "path": path, "mode": mode(owner), "uid": id(owner.uid), "gid": id(owner.gid), "owner": user,
                    "group": group, "text": is_shown.then(|| String::from_utf8_lossy(content)),
                })
            }
            Node::Link(link) => json!({ "path": path, "link": link }),
            Node::Directory(owner) => json!({ "path": path, "directory": true, "mode": mode(owner) }),
            Node::Nothing | Node::Special => json!({ "path": path, "removed": true }),
        }
    }

    /// Prints the content of the file `path`. Fails unless that is what the host would get.
    fn print_one(&self, path: &str, as_json: bool) -> anyhow::Result<()> {
        let entry = self.system.files.get(path);
        ensure!(!matches!(entry, Some(None)), "{path} cannot be rendered: {}", self.problems.join("; "));
        let (_, node) = self.files.iter().find(|(own, _)| own == path).with_context(|| {
            format!("this host gets no file `{}`: without FILE, the command lists all", path.escape_debug())
        })?;
        let Node::File { content, owner } = node else {
            bail!("{path} is a link or a directory, and has no content")
        };
        // Never print a secret. A private mode hides only generated files, and not one from the configuration's `files`,
        // because the operator has asked for it by name.
        let is_hidden = self.secrets.contains(&content) || entry.is_none() && self.is_hidden(content, owner);
        ensure!(!is_hidden, "{path} is secret, so it is not printed: copy it from where you keep it");
        if as_json {
            return print_json(&json!({ "files": [self.json(path, node, true)], "problems": [] }));
        }
        eprintln!("# {path}  {}", self.owned(path, owner));
        let mut output = std::io::stdout().lock();
        output.write_all(content).and_then(|()| output.flush()).context("cannot write the file")
    }

    fn print_all(&self, as_json: bool) -> anyhow::Result<()> {
        if as_json {
            let files: Vec<Value> =
                self.files.iter().map(|(path, node)| self.json(path, node, false)).collect();
            return print_json(&json!({ "files": files, "problems": self.problems }));
        }
        for (path, node) in &self.files {
            match node {
                Node::File { content, owner } if self.is_hidden(content, owner) => {
                    print_line(&format!(
                        "# {path}  {}  {} bytes, not shown",
                        self.owned(path, owner),
                        content.len()
                    ))?;
                }
                Node::File { content, owner } => {
                    print_line(&format!("# {path}  {}", self.owned(path, owner)))?;
                    print_line(String::from_utf8_lossy(content).trim_end())?;
                }
                Node::Link(link) => print_line(&format!("# {path} -> {link}"))?,
                Node::Directory(owner) => print_line(&format!("# {path}/  {}", self.owned(path, owner)))?,
                Node::Nothing | Node::Special => print_line(&format!("# {path} is removed"))?,
            }
        }
        self.problems.iter().for_each(|problem| eprintln!("Warning: {problem}"));
        eprintln!(
            "rendered without an image: programs, units, time zones and the owners of files are assumed to exist"
        );
        Ok(())
    }
}
