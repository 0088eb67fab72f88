//! What the lab adds to its machines to watch them: kernel arguments, a shell, and a health check.

use linux::command::quoted;

/// How long the health command may fail after the system has started, in seconds.
pub(crate) const HEALTH_LIMIT: u64 = 60;
/// Maximum encoded command length, limited by the serial port's input buffer.
const MAX_COMMAND: usize = 3900;
/// Most bytes of output that a command in a machine may have. A serial port carries about 5 kB a second.
pub(crate) const MAX_OUTPUT: u64 = 500_000;
/// The kernel arguments of lab machines: the console on the first serial port, and events on the second.
/// Without `norandmaps` QEMU translates the same libraries again for every process.
pub(crate) const KERNEL_ARGS: &str =
    "console=ttyS0 systemd.log_target=kmsg printk.devkmsg=on norandmaps bootfabric.events=/dev/ttyS1";

/// Returns the names and contents of the configuration files for each machine's health check.
///
/// `command` succeeds on a healthy machine; if it is empty, only the system state is checked. `boot_timeout` is in seconds.
#[must_use]
pub(crate) fn health_files(command: &str, boot_timeout: u64) -> [(&'static str, String); 3] {
    let script = HEALTH_SCRIPT
        .replace("PATIENCE", &boot_timeout.to_string())
        .replace("LIMIT", &HEALTH_LIMIT.to_string())
        .replace("COMMAND", &quoted(command));
    let timeout = boot_timeout + 2 * HEALTH_LIMIT;
    let text = format!(
        "[all.packages]\n00-lab = {{ run = \"lab-shell.sh\" }}\nlab-health = {{ run = \"lab-health.sh\", timeout = {timeout} }}\n"
    );
    // One more byte shows that there is too much.
    let shell = SHELL_SCRIPT.replace("MOST", &(MAX_OUTPUT + 1).to_string());
    [("lab-health.toml", text), ("lab-health.sh", script), ("lab-shell.sh", shell)]
}

/// Returns the shell command that checks a booted machine once. It prints only why the machine is not healthy.
pub(crate) fn health_command(command: &str) -> String {
    HEALTH_COMMAND.replace("COMMAND", &quoted(command))
}

const HEALTH_COMMAND: &str = r#"if [ -d /run/systemd/system ] && ! state=$(systemctl is-system-running); then
echo "the system is $state" $(systemctl --failed --plain --no-legend | cut -d' ' -f1); exit 1; fi
command=COMMAND
why=$(sh -c "$command" 2>&1) || { echo "\`$command\` fails${why:+: $why}"; exit 1; }"#;

/// Whether a machine can receive this command.
pub(crate) fn fits(command: &str) -> bool {
    escape(command).len() <= MAX_COMMAND
}

/// Writes a command on one line, for `printf %b`.
pub(crate) fn escape(command: &str) -> String {
    let mut line = String::new();
    for (at, byte) in command.bytes().enumerate() {
        // `read` drops the spaces at both ends.
        let is_inner_space = byte == b' ' && at > 0 && at + 1 < command.len();
        if is_inner_space || (byte.is_ascii_graphic() && byte != b'\\') {
            line.push(byte.into());
        } else {
            line.push_str(&format!("\\0{byte:03o}"));
        }
    }
    line
}

/// Starts the shell that the daemon sends commands to. It runs until the machine is off.
const SHELL_SCRIPT: &str = r#"#!/bin/sh
serve='
say() { cat >/dev/ttyS1; }
# In a child, which cannot become the controlling process: its exit would hang up the port for the node.
( while read -r id command; do
    (
        printf "{\"event\":\"executing\",\"id\":\"%s\"}\n" "$id" | say
        output=/run/lab-output.$id
        sh -c "$(printf %b "$command")" >"$output" 2>&1 </dev/null
        status=$?
        # What the command left in the background may still write there.
        bytes=$(head -c MOST "$output" | wc -c)
        head -c "$bytes" "$output" | od -An -v -tx1 | tr -d " \n" | fold -w 3000 | while read -r part || [ -n "$part" ]; do
            printf "{\"event\":\"output\",\"id\":\"%s\",\"hex\":\"%s\"}\n" "$id" "$part" | say
        done
        printf "{\"event\":\"executed\",\"id\":\"%s\",\"status\":%s,\"bytes\":%s}\n" "$id" "$status" "${bytes:-0}" | say
        # It may have been damaged on the way, and is then requested again.
        sleep 20
        rm -f "$output"
    ) &
done </dev/ttyS1 )
:'
if [ -d /run/systemd/system ]; then
    exec systemd-run --quiet --collect --unit=bootfabric-lab sh -c "$serve"
fi
setsid sh -c "$serve" >/dev/null 2>&1 </dev/null &
"#;

const HEALTH_SCRIPT: &str = r#"#!/bin/sh
say() {
    why=$(printf %s "$2" | tr '\n\t' '  ' | LC_ALL=C tr -cd ' !#-[]-~' | cut -c1-400)
    # Through a child: this process would control the port, and its exit would hang it up for the node.
    printf '{"event":"health","ok":"%s","why":"%s"}\n' "$1" "$why" | cat >/dev/ttyS1
    exit 0
}
if [ -d /run/systemd/system ]; then
    state=$(timeout PATIENCE systemctl is-system-running --wait)
    failed=$(systemctl --failed --plain --no-legend | while read -r unit _; do
        printf '%s (%s) ' "$unit" "$(journalctl -u "$unit" -n 1 -o cat)"
    done)
    [ -z "$failed" ] || say no "these units fail: $failed"
    [ "$state" = running ] || say no "the system has not started after PATIENCE s: $(systemctl list-jobs --no-legend)"
fi
command=COMMAND
[ -n "$command" ] || say yes
end=$(($(date +%s) + LIMIT))
while :; do
    why=$(timeout LIMIT sh -c "$command" 2>&1) && say yes
    [ "$(date +%s)" -lt "$end" ] || say no "\`$command\` fails: $why"
    sleep 1
done
"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_decodes_escaped_commands() {
        for command in ["echo 'a  b' \"$HOME\" %s \\n", " x\ny\t ä "] {
            let script = "read -r id command; printf %b \"$command\"";
            let mut shell = std::process::Command::new("sh");
            shell
                .args(["-c", script])
                .stdin(std::process::Stdio::piped())
                .stdout(std::process::Stdio::piped());
            let mut child = shell.spawn().unwrap();
            std::io::Write::write_all(
                &mut child.stdin.take().unwrap(),
                format!("7 {}\n", escape(command)).as_bytes(),
            )
            .unwrap();
            let output = child.wait_with_output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), command);
        }
    }

    #[test]
    fn the_health_check_takes_any_command() {
        let [(_, text), (_, script), _] = health_files("test \"$(echo 'a b')\" = 'a b'", 5);
        assert!(text.contains("timeout = 125"), "{text}");
        let directory = tempfile::tempdir().unwrap();
        let port = directory.path().join("port");
        let file = directory.path().join("lab-health.sh");
        let script =
            script.replace("/dev/ttyS1", port.to_str().unwrap()).replace("/run/systemd/system", "/none");
        std::fs::write(&file, script).unwrap();
        assert!(std::process::Command::new("sh").arg(&file).status().unwrap().success());
        let written = std::fs::read_to_string(&port).unwrap();
        assert_eq!(written, "{\"event\":\"health\",\"ok\":\"yes\",\"why\":\"\"}\n");
    }
}
