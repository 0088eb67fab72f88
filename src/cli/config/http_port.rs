//! Says what an operator must do after a change of `http-port`.

use config::configuration::Configuration;
use model::secure_boot;
use operator::publish::Fabric;

/// Prints what still has the old port, if the `next` configuration changes it.
pub(super) fn warn(fabric: &Fabric, next: &Configuration) -> anyhow::Result<()> {
    let old = fabric.settings_with_port()?.http_port;
    let new = next.ports().http;
    if old == new {
        return Ok(());
    }
    eprintln!(
        "Note: nodes serve port {new} at once, and port {old} for ten more minutes. Open port {new} in your own \
         firewalls first, and change the URLs in other DHCP servers and in Prometheus."
    );
    if next.admits_listed() && secure_boot::certificate(&fabric.heads).is_some() {
        eprintln!(
            "Warning: a signed image asks port {old} to admit a listed machine. Build and release a new version of each \
             image now, or such machines will wait for `member admit`."
        );
    }
    Ok(())
}
