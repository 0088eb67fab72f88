//! Finds kernel modules in an image, as modprobe(8) would.

use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

use config::configuration::file::field;
use config::review::image::{ImageFindings, Module};
use fabric::trust::Arch;
use linux::module_index::{MAX_FILE, ModuleIndex, ModuleName};
use linux::root_dir::{Node, RootDir};
use linux::squashfs::excerpt::Excerpt;

use super::ConfiguredImage;

/// Where the modules of each kernel are.
const MODULES: [&str; 2] = ["/usr/lib/modules", "/lib/modules"];
/// Where the settings of modprobe are (modprobe.d(5)).
const SETTINGS: [&str; 4] =
    ["/etc/modprobe.d", "/usr/local/lib/modprobe.d", "/usr/lib/modprobe.d", "/lib/modprobe.d"];

/// What a release says about its kernel.
#[derive(Debug)]
pub struct Kernel {
    /// The kernel's architecture.
    pub arch: Arch,
    /// What `uname -r` prints.
    pub version: String,
    /// The release's own arguments.
    pub arguments: String,
    /// The modules of the first stage, if that can be read.
    pub first_stage: Option<ModuleIndex>,
}

/// The modules of an image.
pub(super) struct Modules {
    pub(super) kernel: Kernel,
    /// The aliases and the built-in modules that the root lists for the kernel.
    index: ModuleIndex,
    /// The versions of the kernels for which the root has the file of each module.
    files: HashMap<ModuleName, Vec<String>>,
    /// Whether the root has modules or an index for the kernel.
    has_own: bool,
}

impl Modules {
    /// Reads the modules of the root, whose `excerpt` is in `directory`.
    pub(super) fn read(excerpt: &mut Excerpt, directory: &Path, kernel: Kernel) -> anyhow::Result<Self> {
        let mut files: HashMap<ModuleName, Vec<String>> = HashMap::new();
        let all = MODULES.iter().flat_map(|top| excerpt.files_below(top)).map(Path::to_path_buf);
        // Enterprise Linux links the modules of a compatible kernel into `weak-updates`.
        let own = MODULES.iter().flat_map(|top| excerpt.files_below(&format!("{top}/{}", kernel.version)));
        let paths: Vec<_> = all.chain(own.map(|path| Path::new(&kernel.version).join(path))).collect();
        for path in paths.iter().filter_map(|path| path.to_str()) {
            let is_module =
                path.ends_with(".ko") || path.rsplit_once('.').is_some_and(|parts| parts.0.ends_with(".ko"));
            if let (true, Some((version, _)), Some(name)) =
                (is_module, path.split_once('/'), ModuleName::of_path(path))
            {
                files.entry(name).or_default().push(version.to_owned());
            }
        }
        let root = RootDir::open(directory)?;
        let mut read = |path: &str| {
            excerpt.add_up_to(path, Some(MAX_FILE))?;
            let mut bytes = Vec::new();
            if let Ok(mut file) = root.file(path) {
                file.read_to_end(&mut bytes)?;
            }
            anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let mut aliases = String::new();
        let mut built_in = String::new();
        let mut described = String::new();
        for top in MODULES {
            for (name, text) in
                [("alias", &mut aliases), ("builtin", &mut built_in), ("builtin.modinfo", &mut described)]
            {
                if text.is_empty() {
                    *text = read(&format!("{top}/{}/modules.{name}", kernel.version))?;
                }
            }
        }
        let mut index = ModuleIndex::parse("", &aliases, "", &built_in);
        // Each record is `MODULE.KEY=VALUE`.
        for (module, alias) in described.split('\0').filter_map(|record| record.split_once(".alias=")) {
            if !module.contains('=') {
                index.builtin.insert(ModuleName::new(module));
                index.aliases.push((alias.to_owned(), ModuleName::new(module)));
            }
        }
        let has_own =
            !index.builtin.is_empty() || files.values().flatten().any(|version| *version == kernel.version);
        SETTINGS.iter().try_for_each(|path| excerpt.add(path, true))?;
        Ok(Self { kernel, index, files, has_own })
    }

    /// Looks up a module by its name or by an alias of the kernel.
    pub(super) fn find(&self, name: &str) -> Module {
        let own = ModuleName::new(name);
        let version = &self.kernel.version;
        let mut names = std::iter::once(own.clone()).chain(self.index.matching(name));
        names.find_map(|name| self.named(&name)).unwrap_or_else(|| match self.files.get(&own).and_then(|versions| versions.first()) {
            Some(other) => Module::NotFound(format!("build it for the kernel {version}, not for {other}")),
            None if self.has_own => Module::Missing,
            None => Module::NotFound(format!(
                "the root has no modules for the kernel {version}, so build the image without --no-root-modules"
            )),
        })
    }

    fn named(&self, name: &ModuleName) -> Option<Module> {
        let first_stage = self.kernel.first_stage.as_ref();
        if self.files.get(name).is_some_and(|versions| versions.contains(&self.kernel.version))
            || first_stage.is_some_and(|index| index.modules.contains_key(name))
        {
            return Some(Module::Loadable);
        }
        first_stage
            .into_iter()
            .chain([&self.index])
            .any(|index| index.builtin.contains(name))
            .then_some(Module::BuiltIn)
    }
}

impl ConfiguredImage<'_> {
    /// Checks the entries of `modules`.
    pub(super) fn modules(&self, verdict: &mut ImageFindings) {
        if self.system.modules.is_empty() {
            return;
        }
        let settings = self.modprobe_settings();
        let defined = ModuleIndex::parse("", &settings, "", "");
        let has_command = |name: &str| {
            settings.lines().any(|line| {
                let mut words = line.split_whitespace();
                words.next() == Some("install")
                    && words.next().map(ModuleName::new) == Some(ModuleName::new(name))
            })
        };
        for name in self.system.modules.keys().filter(|name| !has_command(name)) {
            let real = defined.matching(name).first().map_or_else(|| name.clone(), ToString::to_string);
            let path = field("modules", name);
            let remedy = match self.image.modules.find(&real) {
                Module::Loadable
                    if !self.has_program("modprobe") && !self.has_program("systemd-modules-load") =>
                {
                    verdict
                        .notes
                        .push((path, "there is no modprobe: add the package kmod to the image".into()));
                    continue;
                }
                Module::BuiltIn | Module::Loadable => continue,
                Module::Missing => "correct the name, or add it to the image".to_owned(),
                Module::NotFound(why) => why,
            };
            // Without modules in the root, only the first stage tells what the kernel has.
            let is_known = self.image.modules.has_own || self.image.modules.kernel.first_stage.is_some();
            let list = if is_known { &mut verdict.doubts } else { &mut verdict.notes };
            list.push((path, format!("there is no module {real}: {remedy}")));
        }
    }

    /// Returns the text of all files in `modprobe.d`, of the image and of the configuration.
    fn modprobe_settings(&self) -> String {
        let names = |top: &str| self.root.root.names(top).unwrap_or_default();
        let of_image = SETTINGS.iter().flat_map(|top| {
            names(top).into_iter().map(move |name| format!("{top}/{}", name.to_string_lossy()))
        });
        let planned = self.planned.iter().filter(|(path, node)| {
            matches!(node, Node::File { .. }) && SETTINGS.iter().any(|top| super::is_below(path, top))
        });
        let paths =
            of_image.chain(planned.map(|(path, _)| path.clone())).filter(|path| path.ends_with(".conf"));
        paths.map(|path| self.text(&path) + "\n").collect()
    }
}
