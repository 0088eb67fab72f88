//! The names that a node serves over HTTP and TFTP. `docs/10-reference/04-routes.md` lists them.

use fabric::id::ObjectId;
use model::event::REPORT;
use model::foreign::FORWARDED;
use model::identity::ROUTE;

/// The name of [`Route::Hardware`].
pub(crate) const HARDWARE: &str = "hardware.json";
/// The name of [`Route::Diagnostics`].
pub(crate) const DIAGNOSTICS: &str = "diagnostics.json";
/// The beginning of the name of [`Route::BootLog`].
pub(crate) const BOOT_LOG: &str = "boot-log/";
/// The names of [`Route::SpeedTest`] and [`Route::SpeedSample`].
pub(crate) const SPEED_TEST: &str = "speed-test";
pub(crate) const SPEED_SAMPLE: &str = "speed-sample";
/// The name under which members get the work that a reboot of this machine would end. The public port does not serve it.
pub(crate) const BUSY: &str = "busy.txt";
/// The name under which members get this machine's drift from its configuration. The public port does not serve it.
pub(crate) const DIFFERENCES: &str = "differences.json";
/// The name of [`Route::Clock`].
pub(crate) const CLOCK: &str = "clock";

/// What a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route<'a> {
    /// The boot script, made for each client.
    Script,
    /// A boot blob, as `RELEASE/ROLE`.
    Boot(&'a str),
    /// A request of a machine that boots the foreign release with this id.
    Foreign(ObjectId, Foreign<'a>),
    /// The blob with this id, or the ranges of it that are held, for other nodes.
    Blob(&'a str),
    /// No file: with this request a machine reports the progress of its first stage.
    Report,
    /// The log of a failed boot of the machine with this MAC address, for other nodes.
    BootLog(&'a str),
    /// A request from or to a machine that is no member yet.
    Applicant(&'a str),
    /// The hardware of this machine, or of the one that the query names.
    Hardware,
    /// The logs of this machine, or the packets of the one that the query names, for bug reports.
    Diagnostics,
    /// How fast the asking node sends, and how fast others do.
    SpeedTest,
    /// The bytes that another node downloads to measure this one.
    SpeedSample,
    /// The time of this computer.
    Clock,
    /// A page about the node itself.
    Page(Page),
    /// The whole fabric, for browsers and scripts. Only HTTP serves it.
    View(View),
    /// One of the operator's own files, else a loader of the images in use.
    File(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreign<'a> {
    /// A file of the image.
    File(&'a str),
    /// The machine has loaded the image, and starts it.
    Started,
    /// The machine cannot start it, for this reason.
    Failed(Failure),
}

/// Why a machine cannot start a foreign image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    NeedsBios,
    NeedsUefi,
    Program,
    Disk,
}

impl Failure {
    pub(crate) const ALL: [Self; 4] = [Self::NeedsBios, Self::NeedsUefi, Self::Program, Self::Disk];

    /// Returns the failure's name in the route.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::NeedsBios => "needs-bios",
            Self::NeedsUefi => "needs-uefi",
            Self::Program => "program",
            Self::Disk => "disk",
        }
    }

    /// Describes the failure for a console and for the status.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::NeedsBios => "the image needs a BIOS, and the machine has UEFI",
            Self::NeedsUefi => "the image needs UEFI, and the machine has a BIOS",
            Self::Program => "the image did not start, or ended with an error",
            Self::Disk => "the first disk has no system that starts",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// The output of `bootfabric status`, as JSON.
    Status,
    /// Counters for Prometheus, with those of other programs of this machine.
    Metrics,
    /// All running machines, for Prometheus.
    Targets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    /// The page.
    Document,
    /// The page's data.
    Json,
    /// The summary of `bootfabric status`.
    Text,
}

impl<'a> Route<'a> {
    pub(crate) fn of(name: &'a str) -> Self {
        match (name, name.split_once('/')) {
            ("boot.ipxe" | FORWARDED, _) => Self::Script,
            (HARDWARE, _) => Self::Hardware,
            (DIAGNOSTICS, _) => Self::Diagnostics,
            (SPEED_TEST, _) => Self::SpeedTest,
            (SPEED_SAMPLE, _) => Self::SpeedSample,
            (CLOCK, _) => Self::Clock,
            ("status", _) => Self::Page(Page::Status),
            ("metrics", _) => Self::Page(Page::Metrics),
            ("targets.json", _) => Self::Page(Page::Targets),
            ("", _) => Self::View(View::Document),
            ("fleet.json", _) => Self::View(View::Json),
            ("fleet.txt", _) => Self::View(View::Text),
            // The trees of GRUB, FreeBSD and Windows are in a directory of that name too.
            (_, Some(("boot", path)))
                if path.split('/').next().is_some_and(|id| id.parse::<ObjectId>().is_ok()) =>
            {
                Self::foreign(path).unwrap_or(Self::Boot(path))
            }
            (_, Some(("blob", id))) => Self::Blob(id),
            (_, Some(("boot-log", mac))) => Self::BootLog(mac),
            _ if name.starts_with(REPORT) => Self::Report,
            _ => name.strip_prefix(ROUTE).map_or(Self::File(name), Self::Applicant),
        }
    }

    fn foreign(path: &'a str) -> Option<Self> {
        let (release, rest) = path.split_once('/')?;
        let request = match (rest, rest.split_once('/')) {
            ("started", _) => Foreign::Started,
            (_, Some(("files", name))) => Foreign::File(name),
            (_, Some(("failed", why))) => {
                Foreign::Failed(Failure::ALL.into_iter().find(|failure| failure.word() == why)?)
            }
            _ => return None,
        };
        Some(Self::Foreign(release.parse().ok()?, request))
    }

    /// Whether this route can serve a file that a machine boots. A view counts, because TFTP treats its name as a file name.
    pub(crate) fn boots_machines(self) -> bool {
        matches!(self, Self::Script | Self::Boot(_) | Self::Foreign(..) | Self::File(_) | Self::View(_))
    }

    /// Whether only members get it. Firmware has no token to show, so the files that boot a machine are public.
    pub(crate) fn is_for_members(self) -> bool {
        match self {
            Self::Blob(_)
            | Self::BootLog(_)
            | Self::Hardware
            | Self::Diagnostics
            | Self::Page(Page::Status) => true,
            Self::Script
            | Self::Boot(_)
            | Self::Foreign(..)
            | Self::Report
            | Self::Applicant(_)
            | Self::SpeedTest
            | Self::SpeedSample
            | Self::Clock
            | Self::Page(Page::Metrics | Page::Targets)
            | Self::View(_)
            | Self::File(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_every_route() {
        let rows = include_str!("../../../docs/10-reference/04-routes.md")
            .lines()
            .filter(|line| line.starts_with("| `/"));
        let mut listed = [false; 18];
        for row in rows {
            for name in row.split(" | ").next().unwrap().split('`').skip(1).step_by(2) {
                let name = name.replace("RELEASE", &"0".repeat(64));
                let route = Route::of(&name[1..]);
                // A new route gets the next number here, and a row on the page.
                let number = match route {
                    Route::Script => 0,
                    Route::Boot(_) => 1,
                    Route::Blob(_) => 2,
                    Route::Report => 3,
                    Route::Page(Page::Status) => 4,
                    Route::Page(Page::Metrics) => 5,
                    Route::Page(Page::Targets) => 6,
                    Route::View(View::Document) => 7,
                    Route::View(View::Json) => 8,
                    Route::View(View::Text) => 9,
                    Route::Applicant(_) => 10,
                    Route::Hardware => 11,
                    Route::BootLog(_) => 12,
                    Route::Foreign(..) => 13,
                    Route::SpeedTest => 14,
                    Route::SpeedSample => 15,
                    Route::Clock => 16,
                    Route::Diagnostics => 17,
                    Route::File(_) => panic!("{name} is no route"),
                };
                listed[number] = true;
                assert_eq!(route.is_for_members(), row.contains("members only"), "{name}");
            }
        }
        assert_eq!(listed, [true; 18]);
        assert_eq!(Route::of("boot/grub/grub.cfg"), Route::File("boot/grub/grub.cfg"));
        assert_eq!(Route::of("status/x.efi"), Route::File("status/x.efi"));
    }
}
