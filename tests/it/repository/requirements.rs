//! `tests/requirements.sh` accepts this computer, and names the remedy for what another one forbids.

use std::process::{Command, Output};

use testkit::parts::{done, refused};

use testkit::parts::has;

/// Runs the script with a mount namespace of its own, after the shell commands in `prefix`. `$1` is an empty directory.
fn check(prefix: &str) -> Output {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/requirements.sh");
    let line = format!("{prefix} \"$0\"");
    let empty = tempfile::tempdir().unwrap();
    Command::new("unshare").args(["--mount", "sh", "-ec", &line, script]).arg(empty.path()).output().unwrap()
}

#[test]
fn what_a_computer_forbids_is_named_with_its_remedy() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    done(&check(""));
    has(&refused(&check("setpriv --bounding-set=-sys_admin")), &["namespaces", "--privileged"]);
    let message = refused(&check("mount -t tmpfs -o noexec tmpfs $1; TMPDIR=$1"));
    has(&message, &["set TMPDIR"]);
    assert_eq!(message.matches("remedy:").count(), 1, "{message}");
    // The kernel refuses user namespaces in a chroot.
    let message = refused(&check("mount --rbind / $1; chroot $1"));
    has(&message, &["user namespaces", "kernel.apparmor_restrict_unprivileged_userns=0"]);
}
