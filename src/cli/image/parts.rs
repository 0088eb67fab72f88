//! Options for the parts of an image beside its root: kernel, modules, tools and loaders.

use std::path::PathBuf;

use anyhow::Context;
use fabric::trust::{Arch, RootMode};
use image::build::{BuildRequest, RootModules};
use image::firmware::FirmwareSource;
use image::loaders::LoaderFile;
use image::options::{DEFAULT_MODULES, Options, default_arguments};
use image::{Effort, KernelSource, RootSource, cross};
use model::kernel_features::modes::WantedMode;
use model::{arch, kernel_cmdline};

/// Parses `--cmdline`. A wrong value would stop all machines that boot the image.
pub(super) fn kernel_arguments(text: &str) -> Result<String, String> {
    kernel_cmdline::check(text).map(|()| text.to_owned())
}

/// Finds this program for `arch`. Warns if that file is another version than the running program.
fn installed_program(arch: Arch) -> anyhow::Result<PathBuf> {
    let program = cross::program(arch)?;
    if arch != arch::OWN && image::inputs::is_other_build(&program) {
        eprintln!(
            "Warning: `{}` is another version of bootfabric than this one. To replace it: {}",
            program.display(),
            cross::install_commands(arch)
        );
    }
    Ok(program)
}

#[derive(Debug, clap::Args)]
pub(super) struct Parts {
    /// Packages, directory or vmlinuz [default: root's]
    #[arg(long, value_name = "PATH")]
    kernel: Vec<PathBuf>,
    /// Modules of a vmlinuz: lib/modules/VERSION
    #[arg(long, value_name = "DIR", requires = "kernel")]
    module_dir: Option<PathBuf>,
    /// Kernel arguments [default: tty0 and serial console]
    #[arg(long, value_name = "ARGS", value_parser = kernel_arguments)]
    cmdline: Option<String>,
    /// overlay, zram or tmpfs [default: first that works]
    #[arg(long, value_name = "MODE")]
    root_mode: Option<RootMode>,
    /// Kernel modules: sets or names [default: pc]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    modules: Vec<String>,
    /// Add no kernel modules to the root
    #[arg(long)]
    no_root_modules: bool,
    /// Firmware directory [default: the root's]
    #[arg(long, value_name = "DIR", conflicts_with = "no_firmware")]
    firmware: Option<PathBuf>,
    /// Add no firmware to the first stage
    #[arg(long)]
    no_firmware: bool,
    /// Add a program to the first stage (repeatable)
    #[arg(long = "tool", value_name = "PATH")]
    tools: Vec<PathBuf>,
    /// Allow machines to install the image on their disks
    #[arg(long)]
    disk: bool,
    /// Add or replace a boot loader (repeatable)
    #[arg(long = "loader", value_name = "NAME=PATH")]
    loaders: Vec<LoaderFile>,
    /// Program of the first stage [default: this one]
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Add no emergency shell to the first stage
    #[arg(long)]
    no_shell: bool,
    /// Compress less, for a faster build
    #[arg(long)]
    fast: bool,
}

impl Parts {
    /// Converts these arguments to build options. `shim` is the value of `--shim`.
    pub(super) fn options(self, shim: bool) -> Options {
        let no_firmware = self.no_firmware.then_some(FirmwareSource::None);
        Options {
            kernel: self.kernel,
            module_dir: self.module_dir,
            cmdline: self.cmdline,
            root_mode: self.root_mode.map(WantedMode::Named),
            modules: self.modules,
            no_root_modules: self.no_root_modules,
            firmware: no_firmware.or(self.firmware.map(FirmwareSource::Directory)),
            tools: self.tools,
            disk: self.disk,
            loaders: self.loaders,
            program: self.program,
            no_shell: self.no_shell,
            fast: self.fast,
            shim,
        }
    }
}

/// Returns the request for an image `name` with this `root`, for a private fabric or an open one.
pub(super) fn request(
    options: Options,
    name: String,
    version: String,
    arch: Arch,
    root: RootSource,
    private: bool,
) -> anyhow::Result<BuildRequest> {
    let program = match options.program {
        Some(program) => program,
        None => installed_program(arch)?,
    };
    image::build::check_program(&program, arch)?;
    let kernel = KernelSource::detect_all(&options.kernel, options.module_dir.as_deref())?;
    if let Some(FirmwareSource::Directory(path)) = &options.firmware {
        std::fs::read_dir(path)
            .with_context(|| format!("cannot read the firmware directory `{}`", path.display()))?;
    }
    let root_mode = match options.root_mode {
        Some(WantedMode::Named(mode) | WantedMode::Kept(mode)) => mode,
        Some(WantedMode::Any) | None => RootMode::Overlay,
    };
    Ok(BuildRequest {
        private,
        root,
        kernel,
        name,
        version,
        cmdline: options.cmdline.unwrap_or_else(|| default_arguments(arch)),
        root_mode,
        modules: if options.modules.is_empty() { vec![DEFAULT_MODULES.to_owned()] } else { options.modules },
        root_modules: if options.no_root_modules { RootModules::Leave } else { RootModules::Add },
        firmware: options.firmware.unwrap_or_default(),
        tools: options.tools,
        disk: options.disk,
        loaders: options.loaders,
        program,
        shell: !options.no_shell,
        allows_secrets: false,
        effort: if options.fast { Effort::Fast } else { Effort::Full },
    })
}
