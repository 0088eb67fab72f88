//! The progress of a build.

/// The steps of a build that take time, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Fetching lists of packages.
    PackageLists,
    /// Fetching packages.
    Packages,
    /// Unpacking and installing packages.
    Install,
    /// Placing the files and running the commands of a recipe.
    Customize,
    /// Writing the installed system to an archive.
    PackUp,
    /// Unpacking an archive with a container image.
    Archive,
    /// Downloading a container image from its registry.
    Download,
    /// Checking the layers of a container image.
    Layers,
    /// Reading the root to check it.
    Survey,
    /// Unpacking the kernel and choosing its modules.
    Kernel,
    /// Checking and indexing the root of an earlier version.
    Earlier,
    /// Packing the root into a squashfs.
    Root,
    /// Finishing the compression of the initramfs, which runs in parallel with the packing.
    FirstStage,
    /// Cutting the blobs into chunks and storing them.
    Store,
    /// Replacing the program in the first stage of a version.
    Program,
    /// Moving the blobs to the fabric's store, and announcing the image.
    Publish,
    /// Writing a file for other tools.
    Export,
}

impl Step {
    /// Describes the step.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::PackageLists => "fetching package lists",
            Self::Packages => "fetching packages",
            Self::Install => "installing packages",
            Self::Customize => "placing files, running commands",
            Self::PackUp => "archiving the system",
            Self::Archive => "unpacking the archive",
            Self::Download => "downloading the container image",
            Self::Layers => "checking layers",
            Self::Survey => "checking the root",
            Self::Kernel => "collecting kernel and modules",
            Self::FirstStage => "compressing the first stage",
            Self::Earlier => "reading the earlier version",
            Self::Root => "packing the root",
            Self::Store => "storing blobs",
            Self::Program => "replacing the program",
            Self::Publish => "publishing",
            Self::Export => "checking and writing",
        }
    }
}

/// Receives the progress of a build. Called from one thread.
pub trait Progress {
    /// Begins a step of `total` bytes, if that is known.
    fn begin(&self, step: Step, total: Option<u64>);

    /// Reports that `bytes` more are done.
    fn advance(&self, bytes: u64);

    /// Ends the step.
    fn end(&self);
}

/// Shows nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Silent;

impl Progress for Silent {
    fn begin(&self, _: Step, _: Option<u64>) {}
    fn advance(&self, _: u64) {}
    fn end(&self) {}
}
