//! Labs without machines: hosts, cables, split switches, shaped links, captures, events.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use netlab::{Error, Impairment, Lab, LinkShape, PortFilter, Result, ready_or_skip, wait_until};

use nix::sys::socket::{setsockopt, sockopt};

use crate::common::{A, B, LONG, reaches, socket, two_hosts};

#[test]
fn hosts_reach_each_other() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("reach")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    reaches(&socket(&a), &socket(&b), B, "hello")?;
    let counters = a.port().counters()?;
    assert!(counters.from_node.packets > 0 && counters.to_node.packets > 0, "{counters:?}");
    lab.tear_down()
}

#[test]
fn a_disconnected_cable_loses_frames() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("cut")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let at_a = socket(&a);
    let at_b = socket(&b);
    reaches(&at_a, &at_b, B, "before")?;
    b.port().down()?;
    at_a.send_to(b"lost", SocketAddrV4::new(B, 4000)).unwrap();
    b.port().up()?;
    // Frames of one sender keep their order, so the lost one would have arrived first.
    let mut buffer = [0; 100];
    let received = wait_until("the datagram after the cut", LONG, || {
        at_a.send_to(b"after", SocketAddrV4::new(B, 4000)).ok()?;
        let length = at_b.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned()).filter(|word| word != "before")
    })?;
    assert_eq!(received, "after");
    let cuts: Vec<_> =
        lab.timeline().events().iter().filter_map(|event| event.name().map(str::to_owned)).collect();
    assert!(cuts.windows(2).any(|pair| pair == ["port-down", "port-up"]), "{cuts:?}");
    Ok(())
}

#[test]
fn a_split_switch_isolates_its_halves_until_it_heals() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("split")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let c = lab.host("c", &switch)?;
    c.add_address("10.77.0.3/24".parse().unwrap())?;
    let at_a = socket(&a);
    let at_b = socket(&b);
    let at_c = socket(&c);
    reaches(&at_a, &at_b, B, "before")?;

    switch.split(&[b.port(), c.port()])?;
    assert_matches!(switch.split(&[a.port()]), Err(Error::Name { .. }));
    reaches(&at_c, &at_b, B, "in the other half")?;
    at_a.send_to(b"lost", SocketAddrV4::new(B, 4000)).unwrap();
    c.delete()?;

    switch.heal()?;
    switch.heal()?;
    let mut buffer = [0; 100];
    let received = wait_until("the word after the split", LONG, || {
        at_a.send_to(b"after", SocketAddrV4::new(B, 4000)).ok()?;
        let length = at_b.recv(&mut buffer).ok()?;
        let word = String::from_utf8_lossy(&buffer[..length]).into_owned();
        Some(word).filter(|word| word == "after" || word == "lost")
    })?;
    assert_eq!(received, "after");
    Ok(())
}

/// Neighbour discovery needs multicast, so it must also pass a port that filters that.
#[test]
fn a_switch_without_ipv4_carries_only_ipv6() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("no-ipv4")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let at_a = socket(&a);
    let at_b = socket(&b);
    reaches(&at_a, &at_b, B, "before")?;
    switch.drop_ipv4()?;
    at_a.send_to(b"lost", SocketAddrV4::new(B, 4000)).unwrap();

    for (host, address) in [(&a, "fd31::1/64"), (&b, "fd31::2/64")] {
        host.port().filter(PortFilter { multicast: true, dhcp_replies: true })?;
        host.namespace().ip(&["address", "add", address, "dev", host.interface(), "nodad"])?;
    }
    let sender = a.run_in(|| UdpSocket::bind("[fd31::1]:4001"))?.unwrap();
    let receiver = b.run_in(|| UdpSocket::bind("[fd31::2]:4001"))?.unwrap();
    receiver.set_nonblocking(true).unwrap();
    let mut buffer = [0; 100];
    wait_until("a datagram over IPv6", LONG, || {
        sender.send_to(b"after", "[fd31::2]:4001").ok()?;
        receiver.recv(&mut buffer).ok()
    })?;
    // Frames of one sender keep their order, so the lost one would have arrived by now.
    while let Ok(length) = at_b.recv(&mut buffer) {
        assert_eq!(&buffer[..length], b"before");
    }
    Ok(())
}

#[test]
fn a_shaped_link_drops_what_exceeds_it_in_either_direction() -> Result<()> {
    const SENT: u64 = 500;
    const SIZE: u64 = 1000;
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("shape")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let at_a = socket(&a);
    let at_b = socket(&b);
    reaches(&at_a, &at_b, B, "hello")?;
    reaches(&at_b, &at_a, A, "hello")?;
    // At 64 kbit/s the load would take a minute. Bucket and queue hold a small part of it; the link drops the rest.
    let slow = LinkShape { rate_bit: 64_000, burst_bytes: 4_000, queue_bytes: 20_000 };
    let passed = |from: &std::net::UdpSocket, to| -> Result<(u64, u64)> {
        let before = a.port().counters()?;
        for _ in 0..SENT {
            from.send_to(&[0; SIZE as usize], SocketAddrV4::new(to, 4000)).unwrap();
        }
        let after = a.port().counters()?;
        Ok((after.from_node.bytes - before.from_node.bytes, after.to_node.bytes - before.to_node.bytes))
    };
    a.port().shape(slow)?;
    assert!(passed(&at_a, B)?.0 < SENT * SIZE / 2);
    assert!(passed(&at_b, A)?.1 < SENT * SIZE / 2);
    // Shaping can be changed and removed while the link is up.
    a.port().shape_each(Some(slow), Some(LinkShape::rate(1_000_000_000)))?;
    assert!(passed(&at_a, B)?.0 >= SENT * SIZE);
    assert!(passed(&at_b, A)?.1 < SENT * SIZE / 2);
    a.port().unshape()?;
    a.port().unshape()?;
    assert!(passed(&at_b, A)?.1 >= SENT * SIZE);
    Ok(())
}

/// The kernel passes TCP data in frames of up to 64 KiB between hosts, and UDP data when the sender asks for that.
#[test]
fn a_cable_with_faults_carries_long_frames() -> Result<()> {
    const SENT: usize = 4 << 20;
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("faults")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let data: Vec<u8> = (0..SENT).map(|at| (at / 7) as u8).collect();
    let delay = Duration::from_micros(100);
    let single = Impairment { loss: 0.001, delay, ..Impairment::default() };
    let faults = [Impairment { delay, ..Impairment::default() }, single, Impairment::default()];
    for (number, faults) in faults.into_iter().enumerate() {
        a.port().impair(faults)?;
        let address = SocketAddrV4::new(B, 5000 + number as u16);
        let listener = b.run_in(|| TcpListener::bind(address))?.unwrap();
        let mut sender = a.run_in(|| TcpStream::connect(address))?.unwrap();
        let mut receiver = listener.accept().unwrap().0;
        let received = std::thread::scope(|scope| {
            scope.spawn(|| {
                sender.write_all(&data).unwrap();
                sender.shutdown(Shutdown::Write).unwrap();
            });
            let mut received = Vec::new();
            receiver.read_to_end(&mut received).unwrap();
            received
        });
        assert!(received == data, "{faults:?} changed the data");
    }

    a.port().impair(Impairment { delay, ..Impairment::default() })?;
    let at_a = socket(&a);
    let at_b = socket(&b);
    reaches(&at_a, &at_b, B, "hello")?;
    setsockopt(&at_a, sockopt::UdpGsoSegment, &1000).unwrap();
    let mut buffer = [0; 2000];
    let lengths = wait_until("datagrams that were sent together", LONG, || {
        at_a.send_to(&data[..2500], SocketAddrV4::new(B, 4000)).unwrap();
        let lengths: Vec<_> = (0..3).map_while(|_| at_b.recv(&mut buffer).ok()).collect();
        (lengths.len() == 3).then_some(lengths)
    })?;
    assert_eq!(lengths, [1000, 1000, 500]);
    lab.tear_down()
}

#[test]
fn a_capture_counts_who_sent_what() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("capture")?;
    let switch = lab.switch("sw0")?;
    let (a, b) = two_hosts(&lab, &switch)?;
    let capture = switch.capture("udp", "udp")?;
    let cable = b.port().capture("cable", "")?;
    reaches(&socket(&a), &socket(&b), B, "hello")?;
    let seen = |trace: &netlab::pcap::Trace| {
        let bytes =
            trace.sum(|flow| flow.source == A && flow.destination == B && flow.destination_port == 4000);
        (bytes.payload >= 5).then_some(())
    };
    capture.wait_for("the datagram", LONG, seen)?;
    cable.wait_for("the datagram", LONG, seen)?;
    // Captured frames appear in a trace immediately.
    let from = socket(&a);
    let before = capture.trace()?.frames;
    for sent in 1..=500 {
        from.send_to(b"more", SocketAddrV4::new(B, 4000)).unwrap();
        if sent % 50 == 0 {
            assert_eq!(capture.trace()?.frames, before + sent);
        }
    }
    let stats = capture.stop()?;
    assert!(stats.captured >= 1 && stats.dropped == 0, "{stats:?}");
    assert_eq!(capture.trace()?.frames, stats.captured);
    assert_matches!(capture.wait_for("more", LONG, |_| None::<()>), Err(Error::Hopeless { .. }));

    let error = switch.capture("bad", "this is no filter").err().expect("tcpdump refuses it");
    assert!(error.to_string().contains("syntax error"), "{error}");
    Ok(())
}

#[test]
fn processes_and_events_belong_to_their_host() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let keep = tempfile::tempdir().unwrap();
    let lab = Lab::keeping("events", Some(keep.path()))?;
    let switch = lab.switch("sw0")?;
    let host = lab.host("origin", &switch)?;
    let mut live = lab.timeline().subscribe();
    let script =
        r#"echo '{"event":"ready","interfaces":"'$(ls -m /proc/sys/net/ipv4/conf)'"}' >> "$1"; sleep 1000"#;
    let process =
        host.spawn("agent", host.command("sh").args(["-c", script, "sh"]).arg(host.events_path()))?;
    let ready = host.events().wait_for_name("ready", LONG)?;
    assert!(ready.text("interfaces").is_some_and(|names| names.contains("eth0")), "{ready}");
    let names: Vec<_> = std::iter::from_fn(|| live.next_within(Duration::ZERO))
        .map(|e| e.name().unwrap().to_owned())
        .collect();
    assert_eq!(names, ["start", "ready"]);

    host.delete()?;
    assert!(!process.is_running() && !host.namespace().exists());
    assert!(host.run_in(|| ()).is_err() && host.command("true").spawn().is_err());
    host.delete()?;
    // The name is free again.
    let again = lab.host("origin", &switch)?;
    assert!(lab.host("origin", &switch).is_err());
    again.spawn("agent", &mut again.command("true"))?.wait(LONG)?;
    // The second `origin` takes no name that another host may want.
    lab.host("origin-2", &switch)?;

    let namespaces = [switch.namespace().clone(), again.namespace().clone()];
    lab.tear_down()?;
    assert!(namespaces.iter().all(|namespace| !namespace.exists()));
    for file in ["timeline.jsonl", "origin.events", "origin.agent.log", "origin+2.agent.log"] {
        assert!(keep.path().join("events").join(file).exists(), "{file}");
    }
    Ok(())
}
