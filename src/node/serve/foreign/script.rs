//! Renders the iPXE script that boots a foreign image, or the local disk.
//!
//! The script loads everything from the node that wrote it, and reports there just before it starts the image. So a
//! download that fails does not use up an order (a one-time boot). After a failure it requests a new script.
//! If the node refuses to end the order, the script asks the other nodes first: one may have seen the machine's DHCP request.

use std::fmt::Write as _;
use std::net::SocketAddr;

use fabric::id::Hash;
use model::foreign::arguments::Values;
use model::foreign::{Manifest, STARTING, Start};
use pxe::http::NO_PROGRESS;

use crate::serve::route::Failure;
use crate::serve::script::printable;

/// Seconds for which the console shows why an image has failed or ended.
const PAUSE: u32 = 30;
/// Returns to the firmware. UEFI tries its next boot option only after an error, and opens its menu otherwise.
const NEXT_OPTION: &str = "exit 1";

/// The values in a script.
pub(super) struct Script<'a> {
    /// Name and version.
    pub(super) title: &'a str,
    /// The URL of the release at this node.
    pub(super) base: &'a str,
    /// The manifest and the arguments; `None` for the local disk.
    pub(super) image: Option<(&'a Manifest, &'a str)>,
    pub(super) values: Values<'a>,
    /// The order that this boot ends.
    pub(super) order: Option<Hash>,
    /// The nodes to ask for a new script, this one first.
    pub(super) peers: &'a [SocketAddr],
    /// The nodes to ask first if this one refuses to end the order.
    pub(super) others: &'a [SocketAddr],
}

impl Script<'_> {
    pub(super) fn render(&self) -> String {
        let (bios, uefi) = match self.image {
            Some((manifest, arguments)) => {
                let start = |start: &Option<Start>, failure| {
                    start.as_ref().map_or_else(|| self.fail(failure), |start| self.start(start, arguments))
                };
                (start(&manifest.bios, Failure::NeedsUefi), start(&manifest.uefi, Failure::NeedsBios))
            }
            // Under UEFI `sanboot` would start a disk's fallback loader, which may change the boot order.
            None => (
                format!(
                    "{}sanboot --no-describe --drive 0x80 ||\n{}",
                    self.report(),
                    self.fail(Failure::Disk)
                ),
                format!("{}{NEXT_OPTION}\n", self.report()),
            ),
        };
        let mut text = format!(
            "#!ipxe\necho bootfabric: loading {}\nimgfree\niseq ${{platform}} efi && goto uefi ||\n{bios}:uefi\n{uefi}\
             :failed\n{}:pause\nsleep {PAUSE}\n:again\nimgfree\nsleep 2\n",
            printable(self.title),
            self.fail(Failure::Program)
        );
        text += &request_script(self.peers.iter().rev());
        if self.order.is_some() {
            text += ":refused\nimgfree\nsleep 2\n";
            text += &request_script(self.others.iter());
        }
        text
    }

    fn start(&self, Start { program, initrds }: &Start, arguments: &str) -> String {
        let mut text = String::new();
        let url = self.values.url;
        let is_script = program == Manifest::SCRIPT;
        if is_script {
            for (name, value) in self.values.all() {
                let _ = writeln!(text, "set bootfabric-{name} {value} ||");
            }
        }
        // UEFI kernels find their initrds by these names.
        let names: String = initrds.iter().map(|name| format!("initrd={name} ")).collect();
        let arguments = self.values.fill(arguments);
        let _ = writeln!(text, "kernel {} {url}/{program} {names}{arguments} || goto again", timeout());
        for name in initrds {
            let _ = writeln!(text, "initrd {} {url}/{name} || goto again", timeout());
        }
        // A script that ends means to return to the firmware.
        let afterwards = if is_script { NEXT_OPTION } else { "goto pause" };
        format!("{text}{}boot || goto failed\n{afterwards}\n", self.report())
    }

    /// Renders the report that the machine starts. A kernel would get the answer as an initrd, so it is freed.
    /// A BIOS may never send the last character to its serial port, so dots follow the text that the lab waits for.
    fn report(&self) -> String {
        let order = self.order.map_or_default(|order| format!("?order={order}"));
        let label = if self.order.is_some() { "refused" } else { "again" };
        format!(
            "imgfetch {} --name report {}/started{order} || goto {label}\nimgfree report\necho {STARTING}...\n",
            timeout(),
            self.base
        )
    }

    fn fail(&self, failure: Failure) -> String {
        let base = self.base;
        let word = failure.word();
        let text = failure.text();
        format!("echo bootfabric: {text}\nimgfetch {} {base}/failed/{word} ||\ngoto pause\n", timeout())
    }
}

/// Renders the lines that request a new script from each of the `nodes` in turn.
fn request_script<'a>(nodes: impl Iterator<Item = &'a SocketAddr>) -> String {
    let mut text = String::new();
    for node in nodes {
        let _ = writeln!(text, "chain --replace {} http://{node}/boot.ipxe ||", timeout());
    }
    text + "goto again\n"
}

fn timeout() -> String {
    format!("--timeout={}", NO_PROGRESS.as_millis())
}
