//! `seed` and `fetch`: copying files between machines without a fabric, keys or configuration.

use std::io::{BufRead, BufReader, Lines};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use netlab::{Host, Lab, LinkShape};
use serde_json::Value;
use testkit::{eventually, this_program};

/// Deadline for a crowd on shaped links, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

/// A running program and its standard output. Killed when dropped.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// Holds the temporary files that a killed program leaves behind.
    _temporary: tempfile::TempDir,
}

impl Running {
    fn start(command: &mut Command) -> Self {
        let temporary = tempfile::tempdir().unwrap();
        command.env("TMPDIR", temporary.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::null()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines, _temporary: temporary }
    }

    /// Returns the next event of this name; skips the lines before it.
    fn event(&mut self, name: &str) -> Value {
        for line in self.lines.by_ref() {
            let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
            if event["event"] == name {
                return event;
            }
        }
        panic!("the program ended before `{name}`");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn noise(path: &Path, len: usize) {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(b"share").finalize_xof().fill(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

fn seed(file: &Path) -> (Running, String) {
    seed_at(file, "127.0.0.1")
}

fn seed_at(file: &Path, at: &str) -> (Running, String) {
    let mut seeder =
        Running::start(Command::new(this_program()).arg("seed").arg(file).args(["--listen", at]));
    let ticket = seeder.lines.next().unwrap().unwrap();
    (seeder, ticket)
}

fn fetch(ticket: &str, to: &Path, more: &[&str]) -> Output {
    Command::new(this_program()).args(["fetch", ticket, "-o"]).arg(to).args(more).output().unwrap()
}

fn same(one: &Path, other: &Path) -> bool {
    std::fs::read(one).unwrap() == std::fs::read(other).unwrap()
}

/// Returns the error message of a program that failed.
fn error(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "exit status of a failure: {output:?}");
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// Returns the first of two consecutive free ports.
fn free_port() -> u16 {
    let pair = || {
        let port = TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?.port();
        TcpListener::bind(("127.0.0.1", port.checked_add(1)?)).ok().map(|_| port)
    };
    std::iter::from_fn(|| Some(pair())).flatten().next().unwrap()
}

#[test]
fn a_file_is_copied_by_its_ticket() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let copy = dir.path().join("copy");
    noise(&source, 3_000_001);
    let (_seeder, ticket) = seed(&source);
    let done = fetch(&ticket, &copy, &[]);
    assert!(done.status.success() && done.stdout.is_empty(), "{done:?}");
    assert!(same(&source, &copy));
    let left: Vec<_> =
        std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left.len(), 2, "more than the two files: {left:?}");
}

#[test]
fn the_seeder_reports_that_a_single_machine_has_the_whole_file() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    noise(&source, 3_000_001);
    let mut seeder = Running::start(Command::new(this_program()).arg("seed").arg(&source).args([
        "--json",
        "--listen",
        "127.0.0.1",
    ]));
    let ticket = seeder.event("seeding")["ticket"].as_str().unwrap().to_owned();
    assert!(fetch(&ticket, &dir.path().join("copy"), &[]).status.success());
    seeder.event("first-copy-out");
}

#[test]
fn a_disk_is_written_in_place_and_other_devices_are_refused() {
    use std::os::unix::fs::FileTypeExt;
    // Loop devices need root, like labs.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    noise(&path("source"), 3_000_001);
    let (_seeder, ticket) = seed(&path("source"));
    for (name, size) in [("disk", 4 << 20), ("small", 1 << 20)] {
        std::fs::write(path(name), vec![7; size]).unwrap();
        let made = Command::new("losetup").args(["--find", "--show"]).arg(path(name)).output().unwrap();
        let device = String::from_utf8(made.stdout).unwrap().trim().to_owned();
        let done = fetch(&ticket, Path::new(&device), &[]);
        let is_device = std::fs::metadata(&device).unwrap().file_type().is_block_device();
        assert!(Command::new("losetup").args(["--detach", &device]).status().unwrap().success());
        assert!(is_device, "{device} is still a device");
        if name == "small" {
            assert!(error(&done).contains("larger disk"));
            continue;
        }
        assert!(done.status.success(), "{done:?}");
        let disk = std::fs::read(path("disk")).unwrap();
        let source = std::fs::read(path("source")).unwrap();
        assert!(disk[..source.len()] == source && disk[source.len()..].iter().all(|byte| *byte == 7));
    }
    let null = path("null");
    assert!(Command::new("mknod").arg(&null).args(["c", "1", "3"]).status().unwrap().success());
    assert!(error(&fetch(&ticket, &null, &[])).contains("neither a file nor a disk"));
    assert!(std::fs::metadata(&null).unwrap().file_type().is_char_device());
}

#[test]
fn a_download_to_a_link_replaces_the_file_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    noise(&path("source"), 9_000);
    std::fs::write(path("old"), "old").unwrap();
    std::os::unix::fs::symlink("old", path("link")).unwrap();
    let (_seeder, ticket) = seed(&path("source"));
    assert!(fetch(&ticket, &path("link"), &[]).status.success());
    assert!(path("link").is_symlink() && same(&path("old"), &path("source")));
}

#[test]
fn small_and_empty_files_are_copied() {
    let dir = tempfile::tempdir().unwrap();
    for len in [0, 1, 9_000] {
        let source = dir.path().join("source");
        let copy = dir.path().join(format!("copy{len}"));
        noise(&source, len);
        let (_seeder, ticket) = seed(&source);
        let done = fetch(&ticket, &copy, &[]);
        assert!(done.status.success() && same(&source, &copy), "{len} bytes: {done:?}");
    }
}

#[test]
fn a_node_that_has_fetched_a_file_serves_it() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let one = dir.path().join("one");
    let other = dir.path().join("other");
    noise(&source, 2_000_000);
    let (seeder, ticket) = seed(&source);
    let at = format!("127.0.0.1:{}", free_port());
    let mut first = Running::start(
        Command::new(this_program())
            .args(["fetch", &ticket, "--seed-after", "--listen", &at, "-o"])
            .arg(&one),
    );
    assert_eq!(first.lines.next().unwrap().unwrap(), "done");
    assert!(same(&source, &one), "the file is in its place before `done`");
    drop(seeder);
    let done = fetch(&ticket, &other, &["--peer", &at]);
    assert!(done.status.success() && same(&source, &other), "{done:?}");
}

/// In a crowd the first peer that answers may be another fetching node, while the seeder is busy.
#[test]
fn a_node_that_meets_only_fetching_nodes_waits_for_a_seeder() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let one = dir.path().join("one");
    let other = dir.path().join("other");
    noise(&source, 2_000_000);
    let [seeder_at, at] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let (seeder, ticket) = seed_at(&source, &seeder_at);
    drop(seeder);
    let fetch = |to: &Path, more: &[&str]| {
        Running::start(
            Command::new(this_program()).args(["fetch", &ticket, "--json", "-o"]).arg(to).args(more),
        )
    };
    let mut first = fetch(&one, &["--listen", &at]);
    let mut second = fetch(&other, &["--listen", "127.0.0.1", "--peer", &at]);
    second.event("peer-up");
    let _seeder = seed_at(&source, &seeder_at);
    second.event("done");
    first.event("done");
    assert!(same(&source, &one) && same(&source, &other));
}

#[test]
fn errors_name_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let copy = dir.path().join("copy");
    noise(&source, 10_000);
    let no_ticket = fetch("magnet:?xt=urn", &copy, &[]);
    assert_eq!(no_ticket.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&no_ticket.stderr).contains("bootfabric seed"), "{no_ticket:?}");
    let (seeder, ticket) = seed(&source);
    assert!(error(&fetch(&ticket, dir.path(), &[])).contains("is a directory"));
    assert!(error(&fetch(&ticket, &dir.path().join("no/copy"), &[])).contains("make it first"));
    drop(seeder);
    assert!(error(&fetch(&ticket, &copy, &["--patience", "1"])).contains("no peer answers"));
    assert!(!copy.exists());
    let missing = Command::new(this_program()).arg("seed").arg(dir.path()).output().unwrap();
    assert!(error(&missing).contains("is not a file"), "{missing:?}");
}

/// Creates `count` hosts on one switch, 10.9.0.1 and up, with links of this rate if there is one.
fn hosts(lab: &Lab, count: usize, rate_bit: Option<u64>) -> Vec<Host> {
    let switch = lab.switch("sw0").unwrap();
    let host = |number: usize| {
        let host = lab
            .host_at(&format!("n{number}"), format!("10.9.0.{}/24", number + 1).parse().unwrap(), &switch)
            .unwrap();
        if let Some(rate_bit) = rate_bit {
            host.port().shape(LinkShape::rate(rate_bit)).unwrap();
        }
        host
    };
    (0..count).map(host).collect()
}

#[test]
fn a_crowd_completes_the_file_without_its_seeder() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("share")?;
    let dir = tempfile::tempdir()?;
    let source = dir.path().join("source");
    noise(&source, 8 << 20);
    let hosts = hosts(&lab, 6, Some(50_000_000));
    let mut seeder = Running::start(
        hosts[0].command(this_program()).arg("seed").arg(&source).args(["--json", "--listen", "10.9.0.1"]),
    );
    let ticket = seeder.event("seeding")["ticket"].as_str().unwrap().to_owned();
    let copy = |number: usize| dir.path().join(format!("copy{number}"));
    let fetch = |number: usize, more: &[&str]| {
        let mut command = hosts[number].command(this_program());
        command.args(["fetch", &ticket, "--json", "--seed-after", "-o"]).arg(copy(number)).args(more);
        Running::start(&mut command)
    };
    let mut nodes: Vec<(usize, Running)> = vec![(1, fetch(1, &["--listen", "10.9.0.2:7000"]))];
    nodes.extend((2..5).map(|number| (number, fetch(number, &[]))));
    seeder.event("first-copy-out");
    drop(seeder);
    // A node that never met the seeder, while the others may still lack chunks.
    nodes.push((5, fetch(5, &["--peer", "10.9.0.2:7000"])));
    for (number, node) in &mut nodes {
        node.event("done");
        assert!(same(&source, &copy(*number)), "node {number}");
    }
    Ok(())
}

/// There are more nodes than one has neighbours or partners. Old nodes never agree to a quiet link.
#[test]
#[ignore = "soak: forty nodes, and the optimised program of the last release"]
fn forty_nodes_of_two_releases_complete_a_file_beside_a_slow_one() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let old = crate::network::released::optimised_last_release()?;
    let lab = Lab::new("mixed")?;
    let dir = tempfile::tempdir()?;
    let source = dir.path().join("source");
    noise(&source, 16 << 20);
    let hosts = hosts(&lab, 42, Some(20_000_000));
    hosts[41].port().shape(LinkShape::rate(1_000_000))?;
    let mut seeder = Running::start(
        hosts[0].command(this_program()).arg("seed").arg(&source).args(["--json", "--listen", "10.9.0.1"]),
    );
    let ticket = seeder.event("seeding")["ticket"].as_str().unwrap().to_owned();
    let copy = |number: usize| dir.path().join(format!("copy{number}"));
    let mut nodes = Vec::new();
    for (number, host) in hosts.iter().enumerate().skip(1) {
        let program = if number % 3 == 0 { &old } else { Path::new(this_program()) };
        let mut command = host.command(program);
        command.args(["fetch", &ticket, "--json", "--seed-after", "-o"]).arg(copy(number));
        nodes.push(Running::start(&mut command));
    }
    eventually("forty copies", DEADLINE, || (1..=40).all(|number| copy(number).exists()).then_some(()))?;
    for number in 1..=40 {
        assert!(same(&source, &copy(number)), "node {number}");
    }
    assert!(!copy(41).exists(), "the others have waited for the slow node");
    Ok(())
}

/// Creates a file of `size` bytes with a new chunk every 40 KiB, as many as noise would have. It is sparse and needs a
/// tenth of the disk.
fn sparse(path: &Path, size: u64) {
    const ZSTD_FRAME: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let file = std::fs::File::create(path).unwrap();
    file.set_len(size).unwrap();
    for at in (0..size - 12).step_by(40 << 10) {
        file.write_all_at(&[&ZSTD_FRAME[..], &at.to_le_bytes()].concat(), at).unwrap();
    }
}

#[test]
#[ignore = "bench: how long a large file takes; writes 24 GB to the disk"]
fn a_file_of_12_gb_goes_to_two_machines_at_once() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("large")?;
    let dir = tempfile::tempdir()?;
    let source = dir.path().join("source");
    sparse(&source, 12_000_000_000);
    let hosts = hosts(&lab, 3, None);
    let mut seeder = Running::start(
        hosts[0].command(this_program()).arg("seed").arg(&source).args(["--json", "--listen", "10.9.0.1"]),
    );
    let ticket = seeder.event("seeding")["ticket"].as_str().unwrap().to_owned();
    let copies = [1, 2].map(|number| dir.path().join(format!("copy{number}")));
    let mut nodes: Vec<Running> = std::iter::zip(&hosts[1..], &copies)
        .map(|(host, copy)| {
            let mut fetch = host.command(this_program());
            Running::start(fetch.args(["fetch", &ticket, "--json", "--seed-after", "-o"]).arg(copy))
        })
        .collect();
    for (node, copy) in nodes.iter_mut().zip(&copies) {
        println!("fetched in {} ms", node.event("done")["millis"]);
        assert!(Command::new("cmp").args([&source, copy]).status()?.success());
    }
    Ok(())
}

#[test]
fn a_killed_fetch_resumes() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("resume")?;
    let dir = tempfile::tempdir()?;
    let source = dir.path().join("source");
    let copy = dir.path().join("copy");
    noise(&source, 16 << 20);
    let hosts = hosts(&lab, 2, Some(50_000_000));
    let mut seeder = Running::start(
        hosts[0].command(this_program()).arg("seed").arg(&source).args(["--json", "--listen", "10.9.0.1"]),
    );
    let ticket = seeder.event("seeding")["ticket"].as_str().unwrap().to_owned();
    let begin = || {
        Running::start(hosts[1].command(this_program()).args(["fetch", &ticket, "--json", "-o"]).arg(&copy))
    };
    let mut first = begin();
    let had = std::iter::from_fn(|| first.event("progress")["bytes"].as_u64())
        .find(|&bytes| bytes > 1 << 20)
        .unwrap();
    drop(first);
    assert!(!copy.exists(), "an incomplete file has its final name");
    let sent = || hosts[0].port().counters().unwrap().from_node.bytes;
    // Bytes that were under way when the fetch was killed do not count.
    let mut last = sent();
    eventually("an idle link", DEADLINE, || {
        let before = std::mem::replace(&mut last, sent());
        (before == last).then_some(())
    })?;
    let mut second = begin();
    second.event("done");
    assert!(same(&source, &copy));
    let fetched = sent() - last;
    assert!(fetched < (16 << 20) - had / 2, "{fetched} bytes were sent again although {had} were stored");
    Ok(())
}
