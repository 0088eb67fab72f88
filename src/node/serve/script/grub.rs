//! Renders the boot script as a configuration of GRUB.
//!
//! The script loads by TFTP, because the signed GRUB of Debian has no HTTP. So the script cannot wait for a download slot at a
//! busy peer, and goes on to the next peer. Once the kernel is loaded, a retry loads only the first stage: under Secure
//! Boot, Debian 12's GRUB frees the memory of a second kernel.

use machine::disk::grub::{quoted, quoted_line};
use model::crowd::script::MAX_SCRIPT_PEERS;

use super::{Script, printable};

/// The pauses in seconds after each round over all peers. After the last, the machine reboots and asks for another script.
const PAUSES: &str = "1 2 4 8 16 30";
/// A placeholder for the MAC address. `$net_default_mac` replaces it after quoting, so that GRUB expands that variable.
const MAC: &str = "MAC-OF-THE-CARD";

impl Script<'_> {
    /// Renders the configuration.
    pub(crate) fn render_for_grub(&self) -> String {
        let peers: Vec<String> =
            self.peers.iter().take(MAX_SCRIPT_PEERS).map(|peer| peer.ip().to_string()).collect();
        // `retaining` adds the kernel argument that keeps the first stage in memory, where that is possible.
        let line = quoted_line(&self.retaining(self.kernel_cmdline(MAC, "")));
        let line = line.replace(&format!("bootfabric.mac={MAC}"), "bootfabric.mac=$net_default_mac");
        format!(
            "echo {title}
set kernel=
for pause in {PAUSES}; do
  for peer in {peers}; do
    echo Loading from $peer
    if [ -z \"$kernel\" ]; then
      if linux (tftp,$peer)/boot/{release}/kernel {line}; then set kernel=loaded; fi
    fi
    if [ -n \"$kernel\" ]; then
      if initrd (tftp,$peer)/boot/{release}/first-stage; then boot; reboot; fi
    fi
  done
  sleep $pause
done
reboot
",
            title = quoted(&format!("bootfabric: {}", printable(&self.title))),
            peers = peers.join(" "),
            release = self.release,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::serve::script::tests::make;

    #[test]
    fn grub_accepts_the_script_and_arguments_stay_text() {
        let text = Script { more_args: "a=$b;reboot c='d {e}", ..make(3) }.render_for_grub();
        assert!(text.contains("for peer in 10.77.0.1 10.77.0.2 10.77.0.3; do"), "{text}");
        assert!(text.contains(" 'a=$b;reboot' ") && text.contains("mac=$net_default_mac "), "{text}");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &text).unwrap();
        assert!(Command::new("grub-script-check").arg(file.path()).status().unwrap().success(), "{text}");
    }
}
