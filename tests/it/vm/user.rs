//! An ordinary user of a booted Debian tries each row of "A user on a node" in `docs/07-security/02-threats.md`.

use anyhow::ensure;
use serde_json::Value;
use testkit::cluster::MachineNode;
use testkit::cluster::debian::Debian;

use super::configured::{SECOND, set};
use crate::network::untrusted_users::SERVER;

/// Defines `user`, which runs a script as the user, and `get`, with which such a script requests a path of a node.
const TOOLS: &str = r#"get() { exec 3<>/dev/tcp/$1/80; printf 'GET %s HTTP/1.0\r\n\r\n' "$2" >&3; cat <&3; }
user() { setpriv --reuid eve --regid eve --clear-groups bash -c "$(declare -f get); $1"; }"#;
const FILES: &str = "users.cy.uid = 1300
files.'/srv/app/conf/app.conf' = {text = 'x', owner = 'eve'}
files.'/var/tmp/token' = {text = 'x', mode = '0600'}
";

/// Runs the attempts on a machine with an overlay root and the [`SECOND`] configuration, and restores that.
pub(super) fn gains_nothing(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let run = |script: &str| bench.ssh(machine, &format!("set -e\n{TOOLS}\n{script}"));
    let own = machine.started()?.address;
    // The comment has a character of the private use area, as `chfn` would set it.
    run("useradd -c \"$(printf 'a\\356\\200\\212b')\" eve
         install -do eve /srv/app /etc/trap; chown root /etc/trap; grep ^eve: /etc/passwd >/run/eve")?;

    let closed =
        run("user 'ls /run/bootfabric/store || cat /run/bootfabric/node.key || echo closed' 2>/dev/null
                      user 'bootfabric status || echo closed' 2>/dev/null")?;
    ensure!(closed == "closed\nclosed", "{closed}");
    let blob = run("ls /run/bootfabric/store/blobs | grep -x '[0-9a-f]\\{64\\}' | head -1")?;
    let answer = run(&format!("user 'get {own} /blob/{blob} 2>&1 | head -1'"))?;
    ensure!(answer.contains(" 403 "), "a user gets a blob: {answer}");

    let layers = run("user 'chage -l eve >/dev/null && echo works'
                      for layer in lower/image upper/data; do
                          ls /run/bootfabric/$layer/etc >/dev/null
                          user \"ls /run/bootfabric/$layer/etc || echo closed\" 2>/dev/null
                      done")?;
    ensure!(layers == "works\nclosed\nclosed", "{layers}");

    let release = "$(tr ' ' '\\n' </proc/cmdline | sed -n s/^bootfabric.release=//p)";
    run(&format!("user \"get {own} /boot.ipxe; get {own} /boot/{release}/started\" >/dev/null"))?;

    run(&format!("cat >/run/server.pl <<'END'\nuse IO::Socket::INET; {SERVER}\nEND"))?;
    let serve = |port: u16| {
        format!(
            "systemd-run -q --uid eve --unit user-{port} perl /run/server.pl {port} 'forged 77'
             for n in $(seq 100); do (: </dev/tcp/127.0.0.1/{port}) 2>/dev/null && break; sleep 0.2; done"
        )
    };
    let metrics = run(&format!("{}\nget {own} /metrics; systemctl stop user-9100", serve(9100)))?;
    ensure!(metrics.contains("bootfabric_") && !metrics.contains("forged"), "{metrics}");
    let status: Value = serde_json::from_slice(&bench.origin.ask(&["status", "--json"]).output()?.stdout)?;
    let mut machines = status["machines"].as_array().into_iter().flatten();
    ensure!(
        machines.any(|machine| machine["address"] == own.to_string() && machine["stage"] == "running"),
        "{status}"
    );

    run(&format!(
        "user 'ln -s /etc/trap /srv/app/conf; touch /var/tmp/token'
         systemctl stop bootfabric
         {}
         systemctl is-active user-7744; systemctl start bootfabric",
        serve(7744)
    ))?;
    set(bench, &format!("{SECOND}{FILES}"))?;
    let applied = run("for n in $(seq 120); do [ -s /var/tmp/token ] && break; sleep 1; done
                       stat -c '%U %a %s' /var/tmp/token; ls /etc/trap; id -u cy; grep ^eve: /etc/passwd | cmp - /run/eve")?;
    ensure!(applied == "root 600 1\n1300", "{applied}");

    run("systemctl stop user-7744; rm /srv/app/conf; systemctl restart bootfabric")?;
    set(bench, SECOND)?;
    run("for n in $(seq 120); do id cy >/dev/null 2>&1 || exit 0; sleep 1; done; exit 1")?;
    bench.log("a user has gained nothing");
    Ok(())
}
