//! Who gets the page, and that readers take nothing from machines that boot.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{Answer, get, get_with, send, served_by};
use testkit::TIMEOUT;
use testkit::eventually;
use testkit::link::*;
use testkit::operator::Operator;
use testkit::parts::{User, done, refused, run};
use testkit::processes::Background;

#[test]
fn foreign_and_malformed_requests_are_refused_and_a_thousand_pages_leave_room_for_firmware()
-> anyhow::Result<()> {
    let Some(link) = Link::new("readers")? else { return Ok(()) };
    let node = link.start("node1", 1, &link.make_home("readers", POOL)?, &["--max-connections", "128"])?;
    let client = link.host("client", "10.77.0.9/22")?;
    let at = SocketAddr::from((node.address, 80));
    let page = get(&client, &node, "/")?;
    ensure!(
        page.content.len() < 100_000 && page.head.contains("Content-Security-Policy: default-src 'none';")
    );
    for (target, fields, status) in [
        ("/", "Host: node1", 200),
        ("/", "Host: rebound.example", 403),
        ("/fleet.json", "Host: 10.77.0.1.rebound.example:80", 403),
        ("/fleet.txt", "Host: rebound.example", 403),
        ("/boot.ipxe", "Host: boot.example", 200),
        ("/metrics", "Host: monitoring.example", 200),
        ("/metrics", "Host: node1\r\nAccept-Language: en", 200),
        ("/status", "Host: node1", 403),
        ("/hardware.json", "Host: node1", 403),
        ("/metrics", "Host: rebound.example\r\nAccept-Language: en", 403),
        ("/targets.json", "Host: rebound.example\r\nAccept-Language: en", 403),
        ("/fleet.json?since=yesterday", "Host: localhost", 400),
        ("/fleet.json?wait=99999", "Host: localhost", 400),
        ("/fleet.json?machine=%ff", "Host: localhost", 400),
        ("/fleet.json?machine=nobody", "Host: localhost", 404),
    ] {
        let answer = get_with(&client, at, target, Some(fields))?;
        ensure!(answer.status == status, "{target} with {fields}: {answer:?}");
    }
    for (origin, may_read) in [("http://10.77.0.2", true), ("http://site.example", false), ("null", false)] {
        let answer = get_with(&client, at, "/fleet.json", Some(&format!("Host: {at}\r\nOrigin: {origin}")))?;
        ensure!(answer.head.contains("Access-Control-Allow-Origin") == may_read, "{answer:?}");
    }

    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let cursor = get(&client, &node, "/fleet.json")?.json()?["cursor"].clone();
    let target = format!("/fleet.json?wait=25&since={}", cursor.as_str().context("no cursor")?);
    // The node closes connections beyond its limit, perhaps before the request is written.
    let pages: Vec<TcpStream> =
        client.run_in(|| (0..1000).filter_map(|_| send(at, &target, None).ok()).collect())?;
    ensure!(pages.len() >= 128, "{} pages", pages.len());
    let release = status(&node)?["release"]["id"].as_str().context("no release")?.to_owned();
    let firmware = link.host("firmware", "10.77.0.10/22")?;
    ensure!(get(&firmware, &node, &format!("/boot/{release}/kernel"))?.content == "a kernel");
    ensure!(get(&firmware, &node, "/")?.status == 200, "one address has taken all places of pages");
    Ok(())
}

#[test]
fn a_private_fabric_shows_the_page_only_at_the_operators_secret_address() -> anyhow::Result<()> {
    let Some(link) = Link::new("secret")? else { return Ok(()) };
    let node =
        link.start("node1", 1, &link.make_home_with("secret", &["--private", "--pool", POOL])?, &[])?;
    let outsider = link.host("stranger", "10.77.0.9/22")?;
    for target in ["/", "/fleet.json", "/fleet.json?machine=node1", "/fleet.txt"] {
        for client in [&outsider, &node.host] {
            let answer = get(client, &node, target)?;
            ensure!(answer.status == 403 && answer.content.contains("bootfabric page"), "{answer:?}");
        }
    }
    let mut page = Background::start(&mut Operator::beside(&node)?.command_on(&node.host, "page"))?;
    let (at, secret) = served_by(&mut page)?;
    ensure!(at.ip().is_loopback() && secret.len() > 32, "{at}{secret}");
    let fleet = get_with(&node.host, at, &format!("{secret}fleet.json"), None)?.json()?;
    ensure!(fleet["overview"]["fabric"] == "secret" && fleet["overview"]["others"][0].is_null(), "{fleet}");
    ensure!(get_with(&node.host, at, &secret, None)?.head.contains("connect-src 'self';"));
    let other = format!("/{}/fleet.json", "0".repeat(32));
    for (target, fields) in
        [("/", None), ("/fleet.json", None), (&other, None), (&secret, Some("Host: site.example"))]
    {
        ensure!(get_with(&node.host, at, target, fields)?.status == 403, "{target}");
    }
    Ok(())
}

#[test]
fn a_user_opens_the_page_of_a_lab() -> anyhow::Result<()> {
    struct Deployed(User);
    impl Drop for Deployed {
        fn drop(&mut self) {
            self.0.run(&["lab", "destroy"]);
        }
    }
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Deployed(User::new());
    let user = &lab.0;
    done(&user.run(&["init", "--fabric", "own", "--name", "rehearsal"]));
    put_image(&user.path("own"))?;
    run(Command::new("chown").args(["-R", "nobody:"]).arg(user.path("own")));
    std::fs::write(
        user.path("lab.toml"),
        "fabric = 'own'\n[switch.s]\n[host.origin]\nswitch = 's'\nnode = true\n",
    )?;
    done(&user.run(&["lab", "deploy"]));
    done(&user.run(&["lab", "exec", "origin", "--within", "60s", "--", "bootfabric", "status"]));
    let mut page = Background::start(&mut user.command(&["lab", "page", "--no-open"]))?;
    let (at, secret) = served_by(&mut page)?;
    let fleet = || Answer::read(send(at, &format!("{secret}fleet.json"), None)?);
    ensure!(fleet()?.json()?["overview"]["fabric"] == "rehearsal");
    done(&user.run(&["lab", "power", "off", "origin"]));
    eventually("the node is gone", TIMEOUT, || fleet().ok().filter(|answer| answer.status == 503))?;
    ensure!(refused(&user.run(&["lab", "page", "--no-open"])).contains("none is running"));
    Ok(())
}

#[test]
#[ignore = "bench: the time of a boot, with and without open pages"]
fn soak_twenty_open_pages_do_not_slow_a_boot() -> anyhow::Result<()> {
    let Some(link) = Link::new("twenty")? else { return Ok(()) };
    let files = link.lab.directory().join("files");
    std::fs::create_dir(&files)?;
    std::fs::write(files.join("large"), vec![b'x'; 20_000_000])?;
    let more = ["--files", files.to_str().context("a path")?, "--upload-limit", "100mbit"];
    let node = link.start("node1", 1, &link.make_home("twenty", POOL)?, &more)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let firmware = link.host("firmware", "10.77.0.10/22")?;
    let readers = link.host("readers", "10.77.0.9/22")?;
    let mut clients = 0..=u8::MAX;
    // Each boot gives the pages new machines to show.
    let mut fastest_boot = || -> anyhow::Result<Duration> {
        let mut boot = || {
            let began = Instant::now();
            clients.by_ref().take(40).try_for_each(|n| farm.send(n, 1, [0; 4].into(), &PXE_CLIENT))?;
            ensure!(get(&firmware, &node, "/boot.ipxe")?.status == 200);
            ensure!(get(&firmware, &node, "/large")?.content.len() == 20_000_000);
            Ok(began.elapsed())
        };
        Ok(boot()?.min(boot()?).min(boot()?))
    };
    let alone = fastest_boot()?;
    let is_over = AtomicBool::new(false);
    let read = || -> anyhow::Result<usize> {
        let mut cursor = String::new();
        let mut answers = 0;
        while !is_over.load(Ordering::Relaxed) {
            let changes = get(&readers, &node, &format!("/fleet.json?wait=4&since={cursor}"))?.json()?;
            cursor = changes["cursor"].as_str().context("no cursor")?.to_owned();
            answers += 1;
        }
        Ok(answers)
    };
    let (watched, answers) = std::thread::scope(|scope| {
        let pages: Vec<_> = (0..20).map(|_| scope.spawn(read)).collect();
        let watched = fastest_boot();
        is_over.store(true, Ordering::Relaxed);
        (watched, pages.into_iter().map(|page| page.join().unwrap()).sum::<anyhow::Result<usize>>())
    });
    let watched = watched?;
    let answers = answers?;
    println!("alone {alone:?}, with twenty pages {watched:?}, {answers} answers");
    ensure!(answers >= 40 && watched.as_secs_f64() < 1.1 * alone.as_secs_f64());
    Ok(())
}
