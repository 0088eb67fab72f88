//! Renders the iPXE lines that make a client request another script, from this node or from others.

use std::fmt::Write as _;
use std::net::SocketAddr;

use super::{FIRST_TIMEOUT, printable};

/// The query with which a machine describes itself.
const IDENTITY: &str = "mac=${netX/mac}&uuid=${uuid}&arch=${buildarch}";

/// Renders the lines that request `boot.ipxe` with this `query` from each of the `others` in turn.
fn ask_others(others: &[SocketAddr], query: &str) -> String {
    let timeout = FIRST_TIMEOUT.as_millis();
    let mut text = String::new();
    for peer in others {
        let _ = writeln!(text, "chain --replace --timeout={timeout} http://{peer}/boot.ipxe{query} ||");
    }
    text
}

/// Renders a script for a client that this node cannot boot now: it shows the reason, waits, and requests a script
/// from the `others`, else from `base` again.
pub(crate) fn wait_script(reason: &str, seconds: u32, base: &str, others: &[SocketAddr]) -> String {
    format!(
        "#!ipxe\necho bootfabric: {}\n:again\nsleep {seconds}\n{}chain --replace {base}/boot.ipxe || goto again\n",
        printable(reason),
        ask_others(others, "")
    )
}

/// Renders a script for an unknown client: it requests a script again, with its MAC address, UUID and
/// architecture. It asks `base`, else the `others`.
pub(crate) fn identify_script(base: &str, others: &[SocketAddr]) -> String {
    let others = ask_others(others, &format!("?{IDENTITY}"));
    format!("#!ipxe\n:again\nchain --replace {base}/boot.ipxe?{IDENTITY} ||\n{others}sleep 2\ngoto again\n")
}

/// Makes a client run `script` only if none of the `others` sends one.
pub(crate) fn only_as_last_resort(script: &str, others: &[SocketAddr]) -> String {
    script.replacen('\n', &format!("\n{}", ask_others(others, "")), 1)
}

/// Makes an iPXE for arm64 leave `script`, and request its own from `base`. Other clients need no second request.
pub(crate) fn only_for_x86(script: &str, base: &str) -> String {
    let guard = format!("\niseq ${{buildarch}} arm64 && chain --replace {base}/boot.ipxe?{IDENTITY} ||\n");
    script.replacen('\n', &guard, 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::script::tests::make;

    /// Returns the hosts from which a script requests another one, in order.
    fn asked(text: &str) -> Vec<&str> {
        let urls = text.lines().filter(|line| line.starts_with("chain "));
        urls.map(|line| line.split('/').nth(2).unwrap()).collect()
    }

    #[test]
    fn a_client_asks_again_while_there_is_no_release() {
        let text = wait_script("no release here yet", 2, "http://10.77.0.1:8080", &[]);
        assert!(text.contains("chain --replace http://10.77.0.1:8080/boot.ipxe || goto again\n"), "{text}");
    }

    #[test]
    fn no_script_depends_on_its_author_alone() {
        let others = make(2).peers;
        let waiting = wait_script("no kernel", 2, "http://author", &others);
        assert_eq!(asked(&waiting), ["10.77.0.1:80", "10.77.0.2:80", "author"]);
        let identifying = identify_script("http://author", &others);
        assert_eq!(asked(&identifying), ["author", "10.77.0.1:80", "10.77.0.2:80"]);
        assert_eq!(identifying.matches(&format!("?{IDENTITY} ||\n")).count(), 3, "{identifying}");
        let referring = only_as_last_resort("#!ipxe\nboot\n", &others);
        assert_eq!(asked(&referring), ["10.77.0.1:80", "10.77.0.2:80"]);
        assert!(referring.starts_with("#!ipxe\nchain ") && referring.ends_with(" ||\nboot\n"), "{referring}");
    }
}
