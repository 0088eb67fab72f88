//! Reports a version that `image build` or `image shell` has made. Repeats no warning that the last version had.

use std::collections::BTreeMap;
use std::fs;

use fabric::id::{Hash, ObjectId};
use fabric::trust::Release;
use image::Part;
use image::build::Built;
use image::versions::Version;
use machine::firmware_files;
use machine::system::dry_run;
use model::ports::Ports;
use model::units::human_bytes;
use operator::publish::Fabric;

use crate::cli::output::{is_verbose, print_line};
use crate::cli::target::TargetArgs;

/// Maximum number of secrets to list.
const MAX_SECRETS: usize = 10;
/// The directory of the store with a file for each image: the id of its last version, then the hash of each warning.
const WARNINGS: &str = "warnings";

/// A new version.
pub(super) struct Report<'a> {
    pub(super) id: ObjectId,
    pub(super) built: &'a Built,
    /// The sets of modules and the single ones that were requested.
    pub(super) modules: &'a [String],
    /// The version before it.
    pub(super) last: Option<&'a Version>,
    pub(super) wants_shell: bool,
}

impl Report<'_> {
    /// Returns the document for scripts.
    pub(super) fn json(&self) -> anyhow::Result<serde_json::Value> {
        let mut value = serde_json::to_value(self.built)?;
        value["id"] = serde_json::to_value(self.id)?;
        let packages = by_package(&self.built.firmware.missing).into_keys().filter(|name| !name.is_empty());
        value["firmware"]["debian_packages"] = packages.collect();
        Ok(value)
    }

    /// Prints the version to standard output, and warnings to standard error.
    /// With `--json` it prints only the warnings about the network, which the JSON lacks.
    pub(super) fn print(&self, target: &TargetArgs) -> anyhow::Result<()> {
        let fabric = target.open()?;
        let of_network = network_warnings(&fabric, &self.built.release)
            .unwrap_or_else(|error| vec![format!("cannot look for a firewall in the image: {error:#}")]);
        let of_network = of_network.iter().map(|warning| format!("Warning: {warning}"));
        if target.common.json {
            of_network.for_each(|warning| eprintln!("{warning}"));
            return Ok(());
        }
        self.print_sizes()?;
        let mut warnings = warnings(self.built, self.modules, self.wants_shell, fabric.settings()?.private);
        warnings.extend(of_network);
        self.print_new(&fabric, &warnings);
        Ok(())
    }

    fn print_sizes(&self) -> anyhow::Result<()> {
        let Self { id, built, .. } = self;
        let release = &built.release;
        print_line(&format!("image {} {}", release.name, release.version))?;
        let modules_added = if built.modules_added_to_root { ", kernel modules added" } else { "" };
        let labels = if built.selinux_labels { ", SELinux labels" } else { "" };
        row("root", release.root.size, &format!("squashfs{modules_added}{labels}"))?;
        if let Some(reused) = &built.reused {
            let new = human_bytes(reused.new_bytes);
            let old = human_bytes(reused.bytes);
            print_line(&format!("    compressed {new} of files, and reused {old} from {}", reused.from))?;
        }
        row("kernel", release.kernel.size, &release.kernel_version)?;
        if is_verbose() {
            row("first stage", release.first_stage.size, &format!("{}; uncompressed:", built.compression))?;
            print_parts(&built.first_stage)?;
            for loader in &release.loaders {
                row("loader", loader.blob.size, &loader.name)?;
            }
        } else {
            row("first stage", release.first_stage.size, built.compression)?;
        }
        print_line(&format!(
            "  machines need {} MiB of free memory in the first stage",
            model::root_memory::declared_mib(release)
        ))?;
        print_line(&format!("  release {id}"))
    }

    /// Prints those `warnings` that this computer has not printed for the last version, and remembers all.
    fn print_new(&self, fabric: &Fabric, warnings: &[String]) {
        let Release { name, arch, .. } = &self.built.release;
        let directory = fabric.store.path().join(WARNINGS);
        let file = directory.join(format!("{name}.{arch}"));
        let known = fs::read_to_string(&file).unwrap_or_default();
        let last = self.last.filter(|last| !is_verbose() && known.starts_with(&last.id.to_string()));
        let mut record = self.id.to_string();
        let mut repeated = 0;
        for warning in warnings {
            let line = format!("\n{}", Hash::of(warning.as_bytes()));
            if last.is_some() && known.contains(&line) {
                repeated += 1;
            } else {
                eprintln!("{warning}");
            }
            record.push_str(&line);
        }
        if let Some(last) = last.filter(|_| repeated > 0) {
            eprintln!(
                "Warnings not shown, because {} had them too: {repeated}. Build with -v to see them.",
                last.label()
            );
        }
        // A failure is harmless: without the file, the next build prints all warnings.
        let _ = fs::create_dir_all(directory).and_then(|()| fs::write(file, record));
    }
}

/// Returns the warnings about a version that was `built` with these sets of `modules`.
pub(super) fn warnings(
    built: &Built,
    modules: &[String],
    wants_shell: bool,
    is_private: bool,
) -> Vec<String> {
    let mut warnings = built.notes.clone();
    if !built.other_kernels.is_empty() {
        warnings.push(format!(
            "Other kernels, which the image does not use: {}.",
            built.other_kernels.join(", ")
        ));
    }
    if !built.absent_modules.is_empty() {
        let absent: Vec<_> = built.absent_modules.iter().map(|absent| absent.module.as_str()).collect();
        warnings.push(format!(
            "Drivers of {} that this kernel lacks: {}.",
            modules.join(", "),
            absent.join(", ")
        ));
    }
    warnings.extend(missing_firmware(&built.firmware.missing));
    if let Some((first, rest)) = built.firmware.too_large.split_first() {
        warnings.push(format!(
            "Firmware that drivers may request is left out as too large: {first}{}.",
            others(rest.len())
        ));
    }
    if wants_shell && built.first_stage.iter().all(|part| !part.name.contains("shell")) {
        let source = if built.release.arch == model::arch::OWN {
            "Debian package busybox-static".to_owned()
        } else {
            format!("`{}`", image::cross::install_commands(built.release.arch))
        };
        warnings.push(format!("The first stage has no emergency shell ({source} provides one)."));
    }
    if !built.secrets.is_empty() {
        let readers = if is_private { "Every member of the fabric" } else { "Anybody on the network" };
        let mut lines = vec![format!("{readers} can read these secrets in the image:")];
        let listed = built.secrets.iter().take(MAX_SECRETS);
        lines.extend(listed.map(|secret| format!("  {:<16} /{}", secret.kind, secret.path)));
        if built.secrets.len() > MAX_SECRETS {
            lines.push(format!("  {} more (--json lists all)", built.secrets.len() - MAX_SECRETS));
        }
        warnings.push(lines.join("\n"));
    }
    warnings
}

/// Warns of a firewall in the image that the configuration does not open, and of settings for NICs that have no effect.
fn network_warnings(fabric: &Fabric, release: &Release) -> anyhow::Result<Vec<String>> {
    let settings = fabric.settings()?;
    let Some(root) = fabric.store.blob(&release.root.blob).filter(|blob| blob.is_complete()) else {
        return Ok(Vec::new());
    };
    let is_open = || fabric.configuration(&settings).is_ok_and(|configuration| configuration.opens_ports());
    let found = dry_run::network_warnings(&root.path(), Ports::of(&settings))?;
    Ok(found.firewall.filter(|_| !is_open()).into_iter().chain(found.ignored_nics).collect())
}

/// Formats the suffix " and N more"; empty if `count` is 0.
pub(super) fn others(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" and {count} more (--json lists all)") }
}

/// Groups firmware files by their package in Debian. Those of no known package have an empty name.
fn by_package(files: &[String]) -> BTreeMap<&'static str, Vec<&String>> {
    let mut packages = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        packages.entry(firmware_files::debian_package(file).unwrap_or_default()).or_default().push(file);
    }
    packages
}

/// Returns the warning about missing firmware `files`, if there are any.
fn missing_firmware(files: &[String]) -> Option<String> {
    let mut packages = by_package(files);
    let unknown = packages.remove("").unwrap_or_default();
    let mut lines = Vec::new();
    if !packages.is_empty() {
        lines.push(format!(
            "The root lacks firmware, without which some NICs do not work. Debian has it in these packages of \
             non-free-firmware, Ubuntu and Enterprise Linux in {}:",
            firmware_files::COMPLETE_PACKAGE
        ));
    }
    for (package, files) in packages {
        if let Some((first, rest)) = files.split_first() {
            lines.push(format!("  {package:<22} {first}{}", others(rest.len())));
        }
    }
    if let Some((first, rest)) = unknown.split_first() {
        lines.push(format!("Firmware that drivers may request is missing: {first}{}.", others(rest.len())));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Prints the sizes of the `parts` of a first stage.
pub(super) fn print_parts(parts: &[Part]) -> anyhow::Result<()> {
    for part in parts {
        let files = if part.files == 1 { String::new() } else { format!(", {} files", part.files) };
        row("", part.bytes, &format!("{}{files}", part.name))?;
    }
    if parts.is_empty() { Ok(()) } else { row("", parts.iter().map(|part| part.bytes).sum(), "total") }
}

pub(super) fn row(what: &str, bytes: u64, note: &str) -> anyhow::Result<()> {
    print_line(&format!("  {what:<12}{:>10}  {note}", human_bytes(bytes)))
}
