//! Gives the users and groups of a root the uids and gids that they have in an earlier version's root.

use std::collections::HashMap;

use linux::root_dir::RootDir;

use super::Root;
use crate::accounts::{Accounts, IdChange, MAX_TEXT, Renumbering, read_text};
use crate::tar::{Kind, Member};

/// A file with users or groups.
#[derive(Debug)]
pub(super) struct AccountFile {
    /// The usual name of the file, such as `etc/passwd`.
    pub(super) name: Vec<u8>,
    /// The hard-linked names of the file. The tar entry with the content may have any of these names.
    pub(super) names: Vec<Vec<u8>>,
    pub(super) text: Vec<u8>,
}

/// The new owners and the rewritten account files that packing applies to a root.
#[derive(Debug)]
pub(super) struct NewIds {
    renumbering: Renumbering,
    /// The contents of the account files, by each of their names.
    texts: HashMap<Vec<u8>, Vec<u8>>,
}

impl NewIds {
    /// Returns `member` with its new owner, and its content if that is replaced.
    pub(super) fn apply(&self, member: &Member) -> (Member, Option<&[u8]>) {
        let text = self.texts.get(&member.path).filter(|_| member.kind == Kind::File);
        let uid = self.renumbering.uid(member.uid);
        let gid = self.renumbering.gid(member.gid);
        (Member { uid, gid, ..member.clone() }, text.map(Vec::as_slice))
    }
}

/// Returns the account files among the members that were `found` in a directory.
pub(super) fn of_directory(root: &RootDir, found: &[Member]) -> Vec<AccountFile> {
    let mut files = Vec::new();
    for member in found.iter().filter(|member| crate::accounts::is_file(&member.path)) {
        let first = match member.kind {
            Kind::File => &member.path,
            Kind::HardLink => &member.link,
            _ => continue,
        };
        if let Some(text) = read_text(root, &String::from_utf8_lossy(&member.path)) {
            files.push(AccountFile { name: member.path.clone(), names: vec![first.clone()], text });
        }
    }
    files
}

impl Root {
    /// Makes a later `pack` use the uids and gids of the `earlier` accounts. Returns the ids that will change.
    pub(crate) fn keep_ids(&mut self, earlier: &Accounts) -> anyhow::Result<Vec<IdChange>> {
        let files = &self.account_files;
        let read =
            |name: &str| files.iter().find(|file| file.name == name.as_bytes()).map(|file| file.text.clone());
        let renumbering = Renumbering::new(&Accounts::parse(read), earlier);
        let mut texts = HashMap::new();
        for AccountFile { name, names, text } in files {
            anyhow::ensure!(
                (text.len() as u64) < MAX_TEXT,
                "/{} is too large to keep its ids: build with --new-ids",
                String::from_utf8_lossy(name)
            );
            texts.extend(names.iter().map(|other| (other.clone(), renumbering.rewrite(name, text))));
        }
        let shifts = renumbering.shifts.clone();
        self.new_ids = (!shifts.is_empty()).then_some(NewIds { renumbering, texts });
        Ok(shifts)
    }
}
