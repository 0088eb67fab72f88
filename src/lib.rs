//! Network booting without a server: every machine that was booted boots the next one.
//!
//! The program is built in layers. Each folder of `src/` is a crate, and imports only the rows below it:
//!
//! | folder | owns |
//! |---|---|
//! | [`cli`] | the command line; part of this crate |
//! | `node`, `stage`, `image`, `lab`, `bmc` | the running node, the first stage, building images, the lab's scenarios, BMCs |
//! | `fleet` | the state of each machine as people see it |
//! | `machine`, `operator` | changes of the machine that the program runs on; an operator's directory and what it signs |
//! | `config` | the configuration: its language and its checks |
//! | `model` | what processes tell each other, with its rules |
//! | `linux`, `rollout` | file formats and system calls; the rules of rollouts |
//!
//! Those crates are internal. The modules of this file are the library's interface: their paths stay when code moves.

#![expect(missing_docs, reason = "the modules here only re-export documented items")]

pub mod cli;

pub use config::configuration::isolate_templates;

pub mod disk {
    pub use machine::disk::{
        Ext, Image, Installed, KEY_FILE, Prepared, ROOT_LABEL, Request, STORE_LABEL, Sizes, Step, check,
        earlier_store, ext, install, installed, is_removable, present, volumes,
    };
    pub use model::disk_name::DiskName;
    pub use model::kernel_line::installed::kept_words;
    pub mod loader {
        pub use machine::disk::loader::{BOOT, CORE, EFI};
    }
}

pub mod distribute {
    pub use node::distribute::Ticket;
    pub mod address {
        pub use node::distribute::address::ListenAt;
    }
    pub mod ticket {
        pub use node::distribute::ticket::{MAX_PEERS, Ticket};
    }
}

pub mod event {
    pub use model::event::{Event, Events, Record, Source};
}

pub mod home {
    pub use model::settings::{CONFIGURATION_HEAD, RELEASE_HEAD, SETTINGS_HEAD, read as settings};
    pub use operator::home::Home;
}

pub mod image {
    pub use image::{
        Absent, Effort, KernelSource, ModuleSet, Part, RootSource, SETS, Secret, parts, squashfs_options,
    };
    pub mod build {
        pub use image::build::{BuildRequest, Built, RootModules, build, check};
    }
    pub mod build_store {
        pub use image::build_store::BuildStore;
    }
    pub mod diff {
        pub use image::diff::{BlobDiff, DownloadSize, ImageDiff, diff};
    }
    pub mod export {
        pub use image::export::{export_blob, export_root};
    }
    pub mod firmware {
        pub use image::firmware::{FirmwareReport, FirmwareSource};
    }
    pub mod grub {
        pub use machine::disk::grub::parts;
    }
    pub mod loaders {
        pub use image::loaders::LoaderFile;
    }
    pub mod oci {
        pub use image::oci::{Digest, ImageSource, SourceError, open};
    }
    pub mod overlay {
        pub use image::overlay::{Changes, changes};
    }
    pub mod progress {
        pub use image::progress::{Progress, Silent, Step};
    }
    pub mod recipe {
        pub use image::recipe::{Problem, Recipe, RecipeOutput, make};
    }
    pub mod uki {
        pub use image::uki::{STUB, Uki};
    }
    pub mod update {
        pub use image::update::{Update, update};
    }
    pub mod versions {
        pub use image::versions::{
            BootedBy, Version, add, check_new, default_version, find, list, next_version, release, remove,
        };
    }
}

pub mod lab {
    pub use lab::{damage, spawn_up};
    pub use model::paths::assets_directory;
    pub mod plot {
        pub use lab::plot::{Mark, Plot, Series, Style};
    }
    pub mod sim {
        pub use lab::sim::Figures;
    }
}

pub mod limits {
    pub use model::limits::{Limits, Rate};
}

pub mod link {
    pub use linux::interface::{by_hardware_address, hardware_address};
}

pub mod node {
    pub use node::{Ended, Start, run};
    pub mod config {
        pub use model::node_options::{DhcpMode, NodeConfig};
    }
    pub mod status {
        pub use node::control::status::{
            BanStatus, BlobStatus, BootStatus, DhcpStatus, ImageStatus, LeaseStatus, MachineStatus,
            PeerStatus, ReleaseStatus, ShareStatus, Status,
        };
    }
}

pub mod publish {
    pub use operator::publish::{Fabric, Publication, Published, Signature, Signer, publish};
}

pub mod stage {
    pub use model::kernel_line::root::{Compression, RootOptions, RootSize, Seed};
    pub use stage::modprobe_main;
    pub mod config {
        pub use model::paths::{CONFIG, PROGRAM, STATE, STORE};
    }

    /// Runs as PID 1 until the root's init takes over. For `/init` of the initramfs only.
    pub fn main() -> ! {
        crate::cli::announce_commit();
        stage::main()
    }
}
