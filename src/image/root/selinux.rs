//! Labels the members (tar entries) of a root by that root's own SELinux policy.
//!
//! Container images and recipes have no labels, and a directory has those of the computer that it is on. So labels of
//! the source never count: the result depends on the policy alone, and needs no privileges.

use std::collections::HashMap;

use anyhow::ensure;
use linux::root_dir::RootDir;
use linux::selinux::{self, ATTRIBUTE, Class, Config, FileContexts};

use super::tree::{Node, Plan};
use super::{Root, firmware, rules};
use crate::tar::{Kind, Member, attribute, attributes, without_records};

/// The keys under which tar programs store a label.
const KEYS: [&[u8]; 3] =
    [b"SCHILY.xattr.security.selinux", b"LIBARCHIVE.xattr.security.selinux", b"RHT.security.selinux"];

/// The policy of a root whose init loads one.
#[derive(Debug)]
pub(super) struct Policy {
    config: Config,
    /// Whether the compiled policy exists.
    is_installed: bool,
    contexts: Option<FileContexts>,
    /// Maps each name of a hard-linked file to all names of that file.
    links: HashMap<Vec<u8>, Vec<Vec<u8>>>,
}

/// Whether the file `path` may hold settings or labels. Links may lead to the policy's store, so any directory counts.
pub(super) fn is_text(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
    path.ends_with(b"selinux/config") || name.starts_with(b"file_contexts") && !name.ends_with(b".bin")
}

impl Policy {
    /// Reads the policy of the directory `root`, whose files are `found`.
    pub(super) fn of_directory(root: &RootDir, found: &[Member]) -> Option<Self> {
        let config = root.selinux_config()?;
        let mut groups: HashMap<&[u8], Vec<Vec<u8>>> = HashMap::new();
        for link in found.iter().filter(|member| member.kind == Kind::HardLink) {
            groups.entry(&link.link).or_insert_with(|| vec![link.link.clone()]).push(link.path.clone());
        }
        let names = found.iter().map(|member| member.path.as_slice());
        Some(Self::new(config, root.file_contexts(), names, groups.values()))
    }

    /// Reads the policy of archives. `texts` has the members that [`is_text`] chose, by layer and number.
    pub(super) fn of_archives(plan: &Plan, texts: &HashMap<(usize, usize), Vec<u8>>) -> Option<Self> {
        if texts.is_empty() {
            return None;
        }
        let nodes: HashMap<&[u8], &Node> = plan.by_name();
        let read = |path: &str| {
            let node = firmware::file(&nodes, path.trim_start_matches('/').to_owned())?;
            Some(String::from_utf8_lossy(texts.get(&node.place())?).into_owned())
        };
        let config = Config::parse(&read(selinux::CONFIG)?)?;
        let config = config.with_module(|path| nodes.contains_key(path.trim_start_matches('/').as_bytes()));
        let groups = plan.nodes().iter().map(|node| &node.names).filter(|names| names.len() > 1);
        Some(Self::new(config, FileContexts::read(read), nodes.keys().copied(), groups))
    }

    fn new<'a>(
        config: Config,
        contexts: Option<FileContexts>,
        mut names: impl Iterator<Item = &'a [u8]>,
        groups: impl Iterator<Item = &'a Vec<Vec<u8>>>,
    ) -> Self {
        let binary = config.binary_prefix();
        let is_installed = names.any(|name| name.starts_with(binary.trim_start_matches('/').as_bytes()));
        let links = groups.flat_map(|names| names.iter().map(|name| (name.clone(), names.clone()))).collect();
        Self { config, is_installed, contexts, links }
    }

    /// Returns `member` with the label that the policy gives it, if that changes anything.
    pub(super) fn labelled(&self, member: &Member) -> Option<Member> {
        let class = match member.kind {
            Kind::HardLink => return None,
            Kind::File => Class::File,
            Kind::Directory => Class::Directory,
            Kind::Symlink => Class::Link,
            Kind::Character => Class::Character,
            Kind::Block => Class::Block,
            Kind::Fifo => Class::Fifo,
        };
        let names = self.links.get(&member.path).map_or(std::slice::from_ref(&member.path), Vec::as_slice);
        let names: Vec<_> = names.iter().map(|name| format!("/{}", String::from_utf8_lossy(name))).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let mut records = without_records(&member.records, &KEYS);
        if let Some(label) = self.contexts.as_ref()?.label_of_links(&names, class) {
            records.extend(attribute(ATTRIBUTE.as_bytes(), &selinux::value(label)));
        }
        Some(Member { records, ..member.clone() })
    }
}

impl Root {
    /// Returns the root's SELinux settings; `None` if its init loads no policy.
    pub(crate) fn selinux(&self) -> Option<&Config> {
        self.policy.as_ref().map(|policy| &policy.config)
    }

    /// Whether the root has the policy that its SELinux settings name.
    pub(crate) fn has_policy(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.is_installed && policy.contexts.is_some())
    }

    /// Checks that an enforcing system finds its policy: systemd stops the boot otherwise.
    pub(crate) fn check_policy(&self) -> anyhow::Result<()> {
        let Some(Policy { config, .. }) = &self.policy else { return Ok(()) };
        ensure!(
            self.has_policy(),
            "SELinux is set to enforcing, and the root has no complete policy in {}: install one (Enterprise Linux: \
             selinux-policy-targeted, Debian: selinux-policy-default), or write SELINUX=disabled in {}",
            config.directory,
            selinux::CONFIG
        );
        Ok(())
    }

    /// Returns sentences about the rules of the policy that packing could not use.
    pub(crate) fn label_notes(&self) -> Vec<String> {
        let ignored =
            self.policy.iter().filter_map(|policy| policy.contexts.as_ref()).flat_map(FileContexts::ignored);
        ignored
            .map(|rule| format!("An SELinux rule for labels was ignored, because it cannot be read: {rule}."))
            .collect()
    }

    /// Whether files of the image have extended attributes.
    pub(crate) fn has_attributes(&self) -> bool {
        let has =
            |member: &Member| attributes(&member.records).keys().any(|name| rules::keeps_attribute(name));
        self.policy.as_ref().is_some_and(|policy| policy.contexts.is_some())
            || self.members().any(|(_, member)| has(member))
    }
}
