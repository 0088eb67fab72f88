//! Checks the fields of a recipe that stand for options of `image build`.

use std::path::PathBuf;

use fabric::trust::RootMode;
use model::kernel_features::modes::WantedMode;
use toml::{Spanned, Value};

use super::{Checker, RawRecipe, is_word};
use crate::firmware::FirmwareSource;
use crate::loaders::LoaderFile;
use crate::options::Options;

impl Checker<'_> {
    pub(super) fn options(&mut self, raw: &RawRecipe) -> Options {
        if let Some(line) = &raw.cmdline
            && let Err(why) = model::kernel_cmdline::check(line.get_ref())
        {
            self.problem(line.span(), why);
        }
        if let Some(line) = raw.cmdline.as_ref().filter(|line| line.get_ref().contains('\n')) {
            self.problem(line.span(), "`cmdline` has a line break: end each line of a long text with `\\`");
        }
        if let Some((path, _)) = raw.kernel_paths.first().zip(raw.kernel.as_ref()) {
            self.problem(path.span(), "`kernel` and `kernel-paths` both name a kernel: remove one");
        }
        if let Some(path) = raw.module_dir.as_ref().filter(|_| raw.kernel_paths.is_empty()) {
            self.problem(path.span(), "`module-dir` needs a kernel file in `kernel-paths`");
        }
        let mut loaders = Vec::new();
        for (name, path) in &raw.loaders {
            loaders.extend(self.existing(path).map(|path| LoaderFile { name: name.clone(), path }));
        }
        for tool in raw.tools.iter().filter(|tool| !tool.get_ref().starts_with('/')) {
            self.problem(tool.span(), format!("`{}` must be the absolute path of a program", tool.get_ref()));
        }
        Options {
            kernel: raw.kernel_paths.iter().map(|path| self.file_or_directory(path)).collect(),
            module_dir: raw.module_dir.as_ref().map(|path| self.file_or_directory(path)),
            cmdline: raw.cmdline.as_ref().map(|line| line.get_ref().clone()),
            root_mode: raw.root_mode.as_ref().and_then(|mode| self.root_mode(mode)),
            modules: self
                .words(raw.modules.clone(), "a set of modules, or a module", |name| is_word(name, "-")),
            no_root_modules: raw.root_modules == Some(false),
            firmware: raw.firmware.as_ref().and_then(|value| self.firmware(value)),
            tools: raw.tools.iter().map(|tool| tool.get_ref().into()).collect(),
            disk: raw.disk,
            loaders,
            program: raw.program.as_ref().and_then(|path| self.existing(path)),
            no_shell: raw.shell == Some(false),
            fast: raw.fast,
            shim: raw.shim,
        }
    }

    fn root_mode(&mut self, name: &Spanned<String>) -> Option<WantedMode> {
        let mode = name.get_ref().parse::<RootMode>().ok();
        if mode.is_none() {
            self.problem(
                name.span(),
                format!("`{}` is not a root mode: overlay, zram, tmpfs", name.get_ref()),
            );
        }
        mode.map(WantedMode::Named)
    }

    fn firmware(&mut self, value: &Spanned<Value>) -> Option<FirmwareSource> {
        match value.get_ref() {
            Value::Boolean(true) => None,
            Value::Boolean(false) => Some(FirmwareSource::None),
            Value::String(path) => Some(FirmwareSource::Directory(
                self.file_or_directory(&Spanned::new(value.span(), path.clone())),
            )),
            _ => {
                self.problem(value.span(), "`firmware` is a directory, or false");
                None
            }
        }
    }

    fn file_or_directory(&mut self, path: &Spanned<String>) -> PathBuf {
        let found = self.base.join(path.get_ref());
        if let Err(error) = found.metadata() {
            self.problem(path.span(), format!("`{}` cannot be read: {error}", found.display()));
        }
        found
    }
}
