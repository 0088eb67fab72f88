//! `seed` and `fetch`: copying files between machines without a fabric, keys or configuration.

use std::net::TcpListener;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use netlab::{Host, Lab, LinkShape};
use testkit::eventually;
use testkit::operator::Operator;
use testkit::parts::run;
use testkit::processes::Background;

/// Deadline for a crowd on shaped links, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);
const LOOPBACK: &str = "127.0.0.1";

/// Returns somebody who has `len` bytes of noise in the file `source`.
fn with_source(len: usize) -> Operator {
    let user = Operator::temporary();
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(b"share").finalize_xof().fill(&mut bytes);
    user.write("source", bytes);
    user
}

/// Starts a command on a `host`, or on this computer. The temporary files that it leaves behind are in `tmp`.
fn start(user: &Operator, host: Option<&Host>, words: &str) -> anyhow::Result<Background> {
    std::fs::create_dir_all(user.path("tmp"))?;
    let mut command = host.map_or_else(|| user.command(words), |host| user.command_on(host, words));
    Background::start(command.env("TMPDIR", user.path("tmp")).stderr(Stdio::null()))
}

/// Seeds `source` at an address of this computer, and returns the ticket too.
fn seed(user: &Operator, at: &str) -> anyhow::Result<(Background, String)> {
    let mut seeder = start(user, None, &format!("seed source --listen {at}"))?;
    let ticket = seeder.line_with("")?;
    Ok((seeder, ticket))
}

/// Seeds `source` with events, on the first of [`hosts`] or on this computer. Returns the ticket too.
fn seed_with_events(user: &Operator, host: Option<&Host>) -> anyhow::Result<(Background, String)> {
    let at = if host.is_some() { "10.9.0.1" } else { LOOPBACK };
    let mut seeder = start(user, host, &format!("seed source --json --listen {at}"))?;
    let ticket = seeder.event("seeding")?["ticket"].as_str().unwrap().to_owned();
    Ok((seeder, ticket))
}

fn is_copy(user: &Operator, name: &str) -> bool {
    std::fs::read(user.path("source")).unwrap() == std::fs::read(user.path(name)).unwrap()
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
fn a_file_is_copied_by_its_ticket() -> anyhow::Result<()> {
    let user = with_source(3_000_001);
    let (_seeder, ticket) = seed(&user, LOOPBACK)?;
    assert_eq!(user.printed(&format!("fetch {ticket} -o copy"))?, "");
    assert!(is_copy(&user, "copy"));
    let mut left: Vec<_> =
        std::fs::read_dir(&user.directory)?.map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["copy", "source", "tmp"]);
    Ok(())
}

#[test]
fn the_seeder_reports_that_a_single_machine_has_the_whole_file() -> anyhow::Result<()> {
    let user = with_source(3_000_001);
    let (mut seeder, ticket) = seed_with_events(&user, None)?;
    user.done(&format!("fetch {ticket} -o copy"))?;
    seeder.event("first-copy-out").map(drop)
}

#[test]
fn a_disk_is_written_in_place_and_other_devices_are_refused() -> anyhow::Result<()> {
    // Loop devices need root, like labs.
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let user = with_source(3_000_001);
    let (_seeder, ticket) = seed(&user, LOOPBACK)?;
    for (name, size) in [("disk", 4 << 20), ("small", 1 << 20)] {
        user.write(name, vec![7; size]);
        let made = run(user.other("losetup").args(["--find", "--show", name]));
        let device = String::from_utf8(made.stdout)?.trim().to_owned();
        let words = format!("fetch {ticket} -o {device}");
        let messages = if name == "small" { user.refused(&words) } else { user.done(&words) };
        let is_device = std::fs::metadata(&device)?.file_type().is_block_device();
        run(Command::new("losetup").args(["--detach", &device]));
        assert!(is_device, "{device} is still a device");
        assert_eq!(messages?.contains("larger disk"), name == "small");
    }
    let disk = std::fs::read(user.path("disk"))?;
    let source = std::fs::read(user.path("source"))?;
    assert!(disk[..source.len()] == source && disk[source.len()..].iter().all(|byte| *byte == 7));

    run(user.other("mknod").args(["null", "c", "1", "3"]));
    assert!(user.refused(&format!("fetch {ticket} -o null"))?.contains("neither a file nor a disk"));
    assert!(std::fs::metadata(user.path("null"))?.file_type().is_char_device());
    Ok(())
}

#[test]
fn a_download_to_a_link_replaces_the_file_behind_it() -> anyhow::Result<()> {
    let user = with_source(9_000);
    user.write("old", "old");
    std::os::unix::fs::symlink("old", user.path("link"))?;
    let (_seeder, ticket) = seed(&user, LOOPBACK)?;
    user.done(&format!("fetch {ticket} -o link"))?;
    assert!(user.path("link").is_symlink() && is_copy(&user, "old"));
    Ok(())
}

#[test]
fn small_and_empty_files_are_copied() -> anyhow::Result<()> {
    for len in [0, 1, 9_000] {
        let user = with_source(len);
        let (_seeder, ticket) = seed(&user, LOOPBACK)?;
        user.done(&format!("fetch {ticket} -o copy"))?;
        assert!(is_copy(&user, "copy"), "{len} bytes");
    }
    Ok(())
}

#[test]
fn a_node_that_has_fetched_a_file_serves_it() -> anyhow::Result<()> {
    let user = with_source(2_000_000);
    let (seeder, ticket) = seed(&user, LOOPBACK)?;
    let at = format!("{LOOPBACK}:{}", free_port());
    let mut first = start(&user, None, &format!("fetch {ticket} --seed-after --listen {at} -o one"))?;
    assert_eq!(first.line_with("")?, "done");
    assert!(is_copy(&user, "one"), "the file is in its place before `done`");
    drop(seeder);
    user.done(&format!("fetch {ticket} -o other --peer {at}"))?;
    assert!(is_copy(&user, "other"));
    Ok(())
}

/// In a crowd the first peer that answers may be another fetching node, while the seeder is busy.
#[test]
fn a_node_that_meets_only_fetching_nodes_waits_for_a_seeder() -> anyhow::Result<()> {
    let user = with_source(2_000_000);
    let [seeder_at, at] = [(); 2].map(|()| format!("{LOOPBACK}:{}", free_port()));
    let (seeder, ticket) = seed(&user, &seeder_at)?;
    drop(seeder);
    let mut first = start(&user, None, &format!("fetch {ticket} --json -o one --listen {at}"))?;
    let mut second =
        start(&user, None, &format!("fetch {ticket} --json -o other --listen {LOOPBACK} --peer {at}"))?;
    second.event("peer-up")?;
    let _seeder = seed(&user, &seeder_at)?;
    second.event("done")?;
    first.event("done")?;
    assert!(is_copy(&user, "one") && is_copy(&user, "other"));
    Ok(())
}

#[test]
fn errors_name_the_remedy() -> anyhow::Result<()> {
    let user = with_source(10_000);
    let (seeder, ticket) = seed(&user, LOOPBACK)?;
    let wrong = ["fetch magnet:?xt=urn -o copy", "fetch TICKET -o .", "fetch TICKET -o no/copy", "seed ."];
    let refusals = wrong.map(|words| {
        testkit::transcript::of(words, &user.run(&words.replace("TICKET", &ticket)), &user.directory)
    });
    insta::assert_snapshot!(refusals.concat());
    drop(seeder);
    assert!(user.refused(&format!("fetch {ticket} -o copy --timeout 1"))?.contains("no peer answers"));
    assert!(!user.path("copy").exists());
    Ok(())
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
    let user = with_source(8 << 20);
    let hosts = hosts(&lab, 6, Some(50_000_000));
    let (mut seeder, ticket) = seed_with_events(&user, Some(&hosts[0]))?;
    let fetch = |number: usize, more: &str| {
        start(
            &user,
            Some(&hosts[number]),
            &format!("fetch {ticket} --json --seed-after -o copy{number} {more}"),
        )
    };
    let mut nodes = vec![fetch(1, "--listen 10.9.0.2:7000")?, fetch(2, "")?, fetch(3, "")?, fetch(4, "")?];
    seeder.event("first-copy-out")?;
    drop(seeder);
    // A node that never met the seeder, while the others may still lack chunks.
    nodes.push(fetch(5, "--peer 10.9.0.2:7000")?);
    for (number, node) in (1..).zip(&mut nodes) {
        node.event("done")?;
        assert!(is_copy(&user, &format!("copy{number}")), "node {number}");
    }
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
    let user = Operator::temporary();
    sparse(&user.path("source"), 12_000_000_000);
    let hosts = hosts(&lab, 3, None);
    let (_seeder, ticket) = seed_with_events(&user, Some(&hosts[0]))?;
    let fetch = |number: usize| {
        start(&user, Some(&hosts[number]), &format!("fetch {ticket} --json --seed-after -o copy{number}"))
    };
    let mut nodes = [fetch(1)?, fetch(2)?];
    for (node, copy) in nodes.iter_mut().zip(["copy1", "copy2"]) {
        println!("fetched in {} ms", node.event("done")?["millis"]);
        run(user.other("cmp").args(["source", copy]));
    }
    Ok(())
}

#[test]
fn a_killed_fetch_resumes() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("resume")?;
    let user = with_source(16 << 20);
    let hosts = hosts(&lab, 2, Some(50_000_000));
    let (_seeder, ticket) = seed_with_events(&user, Some(&hosts[0]))?;
    let begin = || start(&user, Some(&hosts[1]), &format!("fetch {ticket} --json -o copy"));
    let mut first = begin()?;
    let had = std::iter::from_fn(|| first.event("progress").unwrap()["bytes"].as_u64())
        .find(|&bytes| bytes > 1 << 20)
        .unwrap();
    drop(first);
    assert!(!user.path("copy").exists(), "an incomplete file has its final name");
    let sent = || hosts[0].port().counters().unwrap().from_node.bytes;
    // Bytes that were under way when the fetch was killed do not count.
    let mut last = sent();
    eventually("an idle link", DEADLINE, || {
        let before = std::mem::replace(&mut last, sent());
        (before == last).then_some(())
    })?;
    let mut second = begin()?;
    second.event("done")?;
    assert!(is_copy(&user, "copy"));
    let fetched = sent() - last;
    assert!(fetched < (16 << 20) - had / 2, "{fetched} bytes were sent again although {had} were stored");
    Ok(())
}
