//! Manages the directories that hold the changes made in `image shell`.
//!
//! Such a directory stays in the store until its changes are saved as a version, or are discarded.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use image::tree::stored_changes;
use image::versions::Version;
use linux::work_dir::WorkDir;
use operator::home::SHELLS;
use operator::publish::Fabric;

/// The file with the version that was changed: its label in the first line, its id in the second, and any `--name` in the third.
const BASE: &str = "base";

pub(super) struct Unsaved {
    pub(super) directory: WorkDir,
}

fn parent(fabric: &Fabric) -> PathBuf {
    fabric.store.path().join(SHELLS)
}

impl Unsaved {
    /// Creates an empty directory for changes of `base`. `other` is the `--name` of the result, if that is another image.
    pub(super) fn create(fabric: &Fabric, base: &Version, other: Option<&String>) -> anyhow::Result<Self> {
        let parent = parent(fabric);
        let create = || {
            fs::create_dir_all(&parent)?;
            let directory = WorkDir::create(&parent, "")?;
            // The directory may get setuid programs.
            fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o700))?;
            let other = other.map_or("", String::as_str);
            fs::write(directory.path().join(BASE), format!("{}\n{}\n{other}", base.full_label(), base.id))?;
            std::io::Result::Ok(Self { directory })
        };
        create().with_context(|| format!("cannot write to {}", parent.display()))
    }

    /// Returns the unsaved changes that no running shell uses.
    pub(super) fn all(fabric: &Fabric) -> Vec<Self> {
        WorkDir::kept(&parent(fabric), "").into_iter().map(|directory| Self { directory }).collect()
    }

    /// Opens the unsaved changes called `name`. Fails unless they were made in `base`.
    pub(super) fn open(
        fabric: &Fabric,
        name: &str,
        base: &Version,
        other: Option<&String>,
    ) -> anyhow::Result<Self> {
        let is_name = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric());
        let opened =
            if is_name { WorkDir::open(&parent(fabric).join(name)) } else { Err(ErrorKind::NotFound.into()) };
        let directory = opened.map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                anyhow!("there are no unsaved changes `{name}`: each `image shell` lists those that exist")
            }
            ErrorKind::WouldBlock => anyhow!("another shell is using the changes `{name}`"),
            _ => anyhow::Error::new(error).context(format!("cannot open the changes `{name}`")),
        })?;
        let unsaved = Self { directory };
        anyhow::ensure!(
            unsaved.base().lines().nth(1) == Some(&base.id.to_string()),
            "these changes were not made in {}. To continue with them: {}\nIf that build no longer exists, their files are in {}",
            base.label(),
            unsaved.command(),
            stored_changes(unsaved.directory.path()).display()
        );
        anyhow::ensure!(
            other.is_some() || unsaved.base().lines().nth(2).is_none(),
            "these changes were meant for another image. To continue with them: {}",
            unsaved.command()
        );
        Ok(unsaved)
    }

    fn base(&self) -> String {
        fs::read_to_string(self.directory.path().join(BASE)).unwrap_or_default()
    }

    /// Returns the command line that resumes these changes.
    pub(super) fn command(&self) -> String {
        let name = self.directory.path().file_name().unwrap_or_default().display();
        let base = self.base();
        let other = base.lines().nth(2).map_or_default(|other| format!(" --name {other}"));
        format!("bootfabric image shell {}{other} --resume {name}", base.lines().next().unwrap_or("IMAGE"))
    }
}
