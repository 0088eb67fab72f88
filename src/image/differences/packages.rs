//! Lists the installed packages of a root, by reading dpkg's status file or by running the image's own `rpm`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::store::Store;
use fabric::trust::Release;
use linux::root_dir;
use linux::squashfs::excerpt::Excerpt;
use linux::work_dir::WorkDir;

use crate::inside::PreparedRoot;
use crate::space::TemporaryError;
use crate::stored::Stored;
use crate::tree::{Tree, verified_root};

const DPKG: &str = "var/lib/dpkg/status";
/// Most bytes of that file. With 5,000 packages it has 5 MB.
const MAX_STATUS: u64 = 64 << 20;
/// Where distributions have rpm's database, and the names of its formats.
const RPM_DIRECTORIES: [&str; 3] = ["/usr/lib/sysimage/rpm", "/var/lib/rpm", "/usr/share/rpm"];
const RPM_FILES: [&str; 3] = ["rpmdb.sqlite", "Packages", "Packages.db"];
/// Makes rpm print a line with the name and the version of each package.
const RPM_FORMAT: &str = r"%{NAME} %|EPOCH?{%{EPOCH}:}|%{VERSION}-%{RELEASE}.%{ARCH}\n";

/// The versions of packages, by name.
type Packages = BTreeMap<String, String>;

/// The root of a version.
pub(super) struct Root<'a> {
    store: &'a Store,
    release: &'a Release,
    files: Excerpt,
    /// The temporary directory for files extracted from the root, and for mounts.
    work: WorkDir,
}

impl<'a> Root<'a> {
    pub(super) fn open(store: &'a Store, release: &'a Release) -> anyhow::Result<Self> {
        let missing = || format!("the root of {}@{} is not in this store", release.name, release.version);
        let root = Stored::find(store, release.root).with_context(missing)?;
        let work = WorkDir::temporary().map_err(TemporaryError::from)?;
        Ok(Self { store, release, files: Excerpt::open(&root.path, work.path())?, work })
    }

    /// Returns the files among the modules that do not come with the kernel.
    pub(super) fn added_modules(&self) -> Vec<&Path> {
        let version = &self.release.kernel_version;
        let mut files = ["lib", "usr/lib"]
            .map(|lib| self.files.files_below(&format!("{lib}/modules/{version}")))
            .concat();
        files.retain(|path| !path.starts_with("kernel"));
        files
    }

    /// Lists its packages; none if it has no package manager that is known here.
    pub(super) fn packages(&mut self) -> anyhow::Result<Packages> {
        let has_rpm =
            |directory: &&str| RPM_FILES.iter().any(|file| self.files.has(&format!("{directory}/{file}")));
        let of_rpm = RPM_DIRECTORIES.into_iter().find(has_rpm);
        self.files.add_up_to(DPKG, Some(MAX_STATUS))?;
        let status = root_dir::real_path(self.work.path(), DPKG).ok().map(fs::read);
        let of_dpkg = of_dpkg(&String::from_utf8_lossy(&status.transpose()?.unwrap_or_default()));
        match of_rpm {
            // Each family of distributions can have the other's tools, with an empty database.
            Some(database) if of_dpkg.is_empty() => self.ask_rpm(database),
            _ => Ok(of_dpkg),
        }
    }

    fn ask_rpm(&self, database: &str) -> anyhow::Result<Packages> {
        ensure!(nix::unistd::geteuid().is_root(), "only root can mount an image to run its rpm: use sudo");
        let blob = verified_root(self.store, self.release)?;
        let directory = self.work.path().join("mounted");
        let ask = || {
            let tree = Tree::in_memory(&blob, &directory)?;
            let root = tree.root();
            // SQLite writes a file beside its database, even to read it.
            fs::set_permissions(root_dir::real_path(&root, database)?, PermissionsExt::from_mode(0o777))?;
            let inside = PreparedRoot::prepare(&root)?;
            inside.ask(&["rpm", "--dbpath", database, "--query", "--all", "--queryformat", RPM_FORMAT])
        };
        // The mounts belong to a namespace that ends with this thread.
        let answer = std::thread::scope(|scope| scope.spawn(ask).join());
        let answer = answer.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(collect(answer.lines().filter_map(|line| line.split_once(' ')).collect()))
    }
}

/// Reads the installed packages in dpkg's status file (dpkg(1), deb-control(5)).
fn of_dpkg(status: &str) -> Packages {
    let mut installed = Vec::new();
    for paragraph in status.split("\n\n") {
        let field = |name: &str| paragraph.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let state = field("Status:").and_then(|words| words.rsplit(' ').next());
        if !matches!(state, None | Some("not-installed" | "config-files")) {
            installed.extend(field("Package:").zip(field("Version:")));
        }
    }
    collect(installed)
}

/// Joins the versions of a package that is installed several times, as kernels and libraries of two architectures are.
fn collect(mut installed: Vec<(&str, &str)>) -> Packages {
    installed.sort();
    installed.dedup();
    let mut packages = Packages::new();
    for (name, version) in installed {
        let versions = packages.entry(name.to_owned()).or_default();
        *versions = if versions.is_empty() { version.to_owned() } else { format!("{versions}, {version}") };
    }
    packages
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_packages_of_this_computer_are_those_that_dpkg_lists() {
        let format = r"${db:Status-Status} ${Package} ${Version}\n";
        let listed =
            Command::new("dpkg-query").args(["--show", "--showformat", format]).output().unwrap().stdout;
        let listed = String::from_utf8(listed).unwrap();
        let expected = listed.lines().filter_map(|line| line.strip_prefix("installed ")?.split_once(' '));
        let expected = collect(expected.collect());
        assert!(expected.contains_key("dpkg"));
        assert_eq!(of_dpkg(&fs::read_to_string(Path::new("/").join(DPKG)).unwrap()), expected);
    }
}
