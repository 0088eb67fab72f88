//! Tests with hostile peers: bare libp2p nodes that send arbitrary bytes over the channel.

use std::assert_matches;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::io::{AsyncReadExt, AsyncWriteExt};
use libp2p::swarm::SwarmEvent as Libp2pEvent;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::address::multiaddr;
use super::behaviour::{self, Behaviour};
use super::frame::{Frame, Goodbye, Hello, MAX_FRAME, MAX_HELLO, MAX_LISTED, TableDigests};
use super::key::NodeKey;
use super::member::{Description, MemberInfo, Presence, Revision, SignedMember};
use super::members::{News, State};
use super::objects;
use super::places::MAX_ACCEPTED;
use super::protocol::{FabricTag, Names, ProtocolRange};
use super::records::NewRecord;
use super::records::batch::{Batch, Leaf, Signer};
use super::records::table::Table;
use super::replicate::Message;
use super::streams::{Opened, Stream};
use super::{ObjectSource, Swarm, SwarmConfig, SwarmEvent, SwarmHandle};
use crate::codec;
use crate::heads::Heads;
use crate::heads::tests::{head, operator};
use crate::id::{Hash, NodeId, ObjectId};
use crate::trust::{Head, Operator};

const DEADLINE: Duration = Duration::from_secs(30);

struct Nothing;

impl ObjectSource for Nothing {
    fn object(&self, _: &ObjectId) -> Option<Bytes> {
        None
    }
}

struct Victim {
    handle: SwarmHandle,
    events: mpsc::Receiver<SwarmEvent>,
    shutdown: CancellationToken,
}

fn tag() -> FabricTag {
    FabricTag::of(b"test")
}

async fn victim() -> Victim {
    victim_with(Heads::default(), vec![]).await
}

async fn victim_with(heads: Heads, first_peers: Vec<SocketAddr>) -> Victim {
    let shutdown = CancellationToken::new();
    let (handle, events) = Swarm::start(SwarmConfig {
        key: NodeKey::generate(),
        fabric: tag(),
        heads,
        listen: vec![(Ipv4Addr::LOCALHOST, 0).into()],
        first_peers,
        mdns: false,
        me: MemberInfo::new("victim", Ipv4Addr::LOCALHOST),
        objects: Arc::new(Nothing),
        shutdown: shutdown.clone(),
    })
    .await
    .unwrap();
    Victim { handle, events, shutdown }
}

impl Victim {
    async fn until(&mut self, what: &str, is: impl Fn(&SwarmEvent) -> bool) -> SwarmEvent {
        let wait = async {
            while let Some(event) = self.events.recv().await {
                if is(&event) {
                    return event;
                }
            }
            panic!("the swarm ended");
        };
        tokio::time::timeout(DEADLINE, wait)
            .await
            .unwrap_or_else(|_| panic!("timeout while waiting for {what}"))
    }

    /// Checks that an honest node can still connect, and that the swarm stops.
    async fn end_well(mut self) {
        let mut honest = Attacker::connect(&self).await;
        self.accept(&mut honest).await;
        self.shutdown.cancel();
        tokio::time::timeout(DEADLINE, self.handle.stopped()).await.unwrap();
    }
}

impl Victim {
    fn address(&self) -> SocketAddr {
        self.handle.listening()[0]
    }

    /// Sends a valid greeting and waits until the node is a peer.
    async fn accept(&mut self, node: &mut Attacker) {
        node.greet().await;
        let id = node.key.node_id();
        self.until("the peer", |event| matches!(event, SwarmEvent::PeerUp(peer, ..) if *peer == id)).await;
    }
}

/// Forwards one connection to `to` from another IP address, and returns where to connect.
async fn from_another_address(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut inside, _) = listener.accept().await.unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::new(127, 0, 0, 2), 0).into()).unwrap();
        let mut outside = socket.connect(to).await.unwrap();
        // Either end may close the connection.
        let _ = tokio::io::copy_bidirectional(&mut inside, &mut outside).await;
    });
    at
}

struct Attacker {
    key: NodeKey,
    stream: Stream,
    objects: mpsc::Sender<oneshot::Sender<Opened>>,
    closed: CancellationToken,
}

impl Attacker {
    async fn connect(victim: &Victim) -> Self {
        Self::connect_to(victim.address(), NodeKey::generate()).await
    }

    async fn connect_to(address: SocketAddr, key: NodeKey) -> Self {
        let names = Names::new(tag()).unwrap();
        let mut swarm: libp2p::Swarm<Behaviour> = behaviour::build(&key, &names, None).unwrap();
        swarm.dial(multiaddr(address)).unwrap();
        let (peer, connection) = loop {
            if let Libp2pEvent::ConnectionEstablished { peer_id, connection_id, .. } =
                swarm.select_next_some().await
            {
                break (peer_id, connection_id);
            }
        };
        let opened = swarm.behaviour_mut().streams.open(peer, connection, names.channel);
        let closed = CancellationToken::new();
        let notice = closed.clone();
        let (objects, mut opens) = mpsc::channel::<oneshot::Sender<Opened>>(1);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    event = swarm.select_next_some() => {
                        if let Libp2pEvent::ConnectionClosed { .. } = event {
                            notice.cancel();
                        }
                    }
                    Some(open) = opens.recv() => {
                        let streams = &mut swarm.behaviour_mut().streams;
                        let _ = open.send(streams.open(peer, connection, names.object.clone()));
                    }
                }
            }
        });
        Self { key, stream: opened.await.unwrap().unwrap(), objects, closed }
    }

    /// Opens a stream for a request for an object.
    async fn request_object(&self) -> Stream {
        let (open, opened) = oneshot::channel();
        self.objects.send(open).await.unwrap();
        opened.await.unwrap().await.unwrap().unwrap()
    }

    fn hello(&self) -> Hello {
        let info =
            MemberInfo { node: self.key.node_id(), ..MemberInfo::new("attacker", Ipv4Addr::UNSPECIFIED) };
        let member = SignedMember::sign(&self.key, tag(), &info, Revision(0)).unwrap();
        Hello { protocols: ProtocolRange::OURS, member, digests: TableDigests::default() }
    }

    async fn greet(&mut self) {
        let hello = self.hello().encode().unwrap();
        self.send_bytes(&hello).await;
    }

    async fn send_bytes(&mut self, bytes: &[u8]) {
        // The victim may close the connection meanwhile.
        let _: io::Result<()> = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        }
        .await;
    }

    /// Signs a record.
    fn batch(&self, record: NewRecord) -> Batch {
        let signer = Signer { key: self.key.clone(), tag: tag() };
        Table::new(signer).put(vec![record], Instant::now()).0.remove(0)
    }

    async fn send_records<const N: usize>(&mut self, batches: [Batch; N]) {
        let frame = Frame::Records(Message::Items(batches.to_vec()));
        self.send_bytes(&frame.encode().unwrap()).await;
    }

    /// Reads frames until `find` accepts one.
    async fn receive<T>(&mut self, find: impl Fn(&[u8]) -> Option<T>) -> T {
        let receive = async {
            loop {
                let mut length = [0; 4];
                self.stream.read_exact(&mut length).await.unwrap();
                let mut frame = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
                self.stream.read_exact(&mut frame).await.unwrap();
                if let Some(found) = find(&frame) {
                    return found;
                }
            }
        };
        tokio::time::timeout(DEADLINE, receive).await.expect("the expected frame does not come")
    }

    /// Waits until the victim closes the connection.
    async fn is_dropped(&mut self) {
        tokio::time::timeout(DEADLINE, self.closed.cancelled())
            .await
            .expect("the victim does not close the connection");
    }
}

fn framed(kind: u8, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len() + 1).unwrap();
    [len.to_be_bytes().as_slice(), &[kind], body].concat()
}

#[tokio::test]
async fn a_malformed_greeting_ends_the_connection() {
    let victim = victim().await;
    let long = u32::try_from(MAX_HELLO + 1).unwrap().to_be_bytes();
    let huge = u32::MAX.to_be_bytes();
    for bytes in
        [long.as_slice(), &huge, &[0, 0, 0, 0], &framed(1, &[0xff; 40]), &framed(1, &[]), &framed(9, &[1, 2])]
    {
        let mut attacker = Attacker::connect(&victim).await;
        attacker.send_bytes(bytes).await;
        attacker.is_dropped().await;
    }
    victim.end_well().await;
}

#[tokio::test]
async fn a_greeting_of_another_node_ends_the_connection() {
    let victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    let other = NodeKey::generate();
    let info = MemberInfo { node: other.node_id(), ..MemberInfo::new("other", Ipv4Addr::LOCALHOST) };
    let member = SignedMember::sign(&other, tag(), &info, Revision(0)).unwrap();
    let hello = Hello { member, ..attacker.hello() };
    attacker.send_bytes(&hello.encode().unwrap()).await;
    attacker.is_dropped().await;
    victim.end_well().await;
}

#[tokio::test]
async fn an_unsupported_version_ends_the_connection() {
    let victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    let hello = Hello { protocols: ProtocolRange { oldest: 7, newest: 9 }, ..attacker.hello() };
    attacker.send_bytes(&hello.encode().unwrap()).await;
    attacker.is_dropped().await;
    victim.end_well().await;
}

#[tokio::test]
async fn too_long_frames_and_forged_members_end_the_connection() {
    let mut victim = victim().await;
    let too_long = u32::try_from(MAX_FRAME + 1).unwrap().to_be_bytes().to_vec();
    for bytes in [too_long, members_and_a_forgery(0).to_vec()] {
        let mut attacker = Attacker::connect(&victim).await;
        victim.accept(&mut attacker).await;
        let node = attacker.key.node_id();
        attacker.send_bytes(&bytes).await;
        victim.until("its end", |event| *event == SwarmEvent::PeerDown(node)).await;
        attacker.is_dropped().await;
    }
    victim.end_well().await;
}

#[tokio::test]
async fn a_peer_cannot_declare_a_running_member_dead() {
    let mut victim = victim().await;
    let member = victim_with(Heads::default(), vec![victim.address()]).await;
    let node = member.handle.node();
    victim.until("the member", |event| matches!(event, SwarmEvent::PeerUp(..))).await;
    let mut spy = Attacker::connect(&member).await;
    let described = spy.receive(|body| Hello::decode(body).unwrap()).await.member;
    let (revision, info) = described.claim().unwrap();

    let mut attacker = Attacker::connect(&victim).await;
    let own = attacker.hello().member.claim().unwrap().1;
    let own = Description::sign(&attacker.key, tag(), own, Revision(0), Presence::Refutes).unwrap();
    attacker.send_bytes(&Hello { member: own.signed.clone(), ..attacker.hello() }.encode().unwrap()).await;
    let frame = |member, state| {
        Frame::Membership(Message::Items(vec![News { member, state, seconds: 0 }])).encode().unwrap()
    };
    attacker.send_bytes(&frame(described, State::Dead)).await;
    let refutes = |news: &News<SignedMember>| {
        let (newer, about) = news.member.claim().unwrap();
        about.node == node && newer > revision && news.state == State::Alive
    };
    let refutation = |body: &[u8]| match Frame::decode(body) {
        Ok(Some(Frame::Membership(Message::Items(all)))) => all.iter().any(refutes).then_some(()),
        _ => None,
    };
    attacker.receive(refutation).await;

    let forged = Description::sign(&attacker.key, tag(), info, Revision(99), Presence::Left).unwrap();
    attacker.send_bytes(&frame(forged.signed.clone(), State::Dead)).await;
    attacker.is_dropped().await;
    assert!(victim.handle.members().iter().any(|member| member.node == node));
}

/// Returns a frame with `count` copies of a valid description of a member, and then a forged one.
fn members_and_a_forgery(count: usize) -> Bytes {
    let key = NodeKey::generate();
    let other = NodeKey::generate();
    let signed = |node: &NodeKey| {
        let info = MemberInfo { node: node.node_id(), ..MemberInfo::new("x", Ipv4Addr::UNSPECIFIED) };
        SignedMember::sign(&key, tag(), &info, Revision(1)).unwrap()
    };
    Frame::Members([vec![signed(&key); count], vec![signed(&other)]].concat()).encode().unwrap()
}

#[tokio::test]
async fn a_banned_node_cannot_return_over_a_connection_that_it_opened_earlier() {
    let mut victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    victim.accept(&mut attacker).await;
    let mut spare = Attacker::connect_to(victim.address(), attacker.key.clone()).await;
    spare.receive(|body| Hello::decode(body).unwrap()).await;
    attacker.send_bytes(&members_and_a_forgery(0)).await;
    attacker.is_dropped().await;
    spare.greet().await;
    spare.is_dropped().await;
    let events = std::iter::from_fn(|| victim.events.try_recv().ok());
    assert_eq!(events.filter(|event| matches!(event, SwarmEvent::PeerUp(..))).count(), 0);
    victim.end_well().await;
}

#[tokio::test]
async fn descriptions_beyond_the_rate_limit_of_a_peer_are_not_verified() {
    let mut victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    victim.accept(&mut attacker).await;
    let flood = Frame::Members(vec![attacker.hello().member; MAX_LISTED]).encode().unwrap();
    attacker.send_bytes(&flood.repeat(40)).await;
    // A node that verifies the forgery bans the sender, and never reads the record.
    attacker.send_bytes(&members_and_a_forgery(MAX_LISTED)).await;
    let record = attacker.batch(NewRecord { topic: 1, key: vec![1], value: vec![2], lifetime: None });
    attacker.send_records([record]).await;
    let is_last = |event: &SwarmEvent| matches!(event, SwarmEvent::Records(_) | SwarmEvent::PeerDown(_));
    assert_matches!(victim.until("the record", is_last).await, SwarmEvent::Records(_));
    victim.end_well().await;
}

#[tokio::test]
async fn unknown_frames_and_oversized_records_are_ignored() {
    let mut victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    attacker.greet().await;
    let good = attacker.batch(NewRecord { topic: 1, key: vec![1], value: vec![2], lifetime: None });
    let many: Vec<NodeId> = (0..600u32).map(|n| NodeId(Hash::of(&n.to_be_bytes()))).collect();
    // Frames that a later version might send: a new kind, variant, field, length and count.
    for frame in [
        framed(200, b"unknown"),
        framed(10, &[0x7f; 100]),
        framed(3, &[1]),
        framed(9, &[2, 1, 3]),
        framed(7, &codec::encode("nodes", &many).unwrap()),
    ] {
        attacker.send_bytes(&frame).await;
    }
    let long = Leaf::Record { body: vec![1; 600], age: 0 };
    let unreadable = Batch { leaves: vec![long.clone()], ..good.clone() };
    let many = Batch { leaves: vec![long; 100], ..good.clone() };
    attacker.send_records([unreadable, many]).await;
    attacker.send_records([good]).await;
    let reported = victim.until("records", |event| matches!(event, SwarmEvent::Records(_))).await;
    let SwarmEvent::Records(records) = reported else { panic!("{reported:?}") };
    assert_eq!((records.len(), records[0].author, &records[0].value), (1, attacker.key.node_id(), &vec![2]));
    assert_eq!(victim.handle.records(1).await.len(), 1);
    victim.end_well().await;
}

#[tokio::test]
async fn records_in_the_name_of_another_node_end_the_connection() {
    let mut victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    victim.accept(&mut attacker).await;
    let node = attacker.key.node_id();
    let own = attacker.batch(NewRecord { topic: 1, key: vec![1], value: vec![2], lifetime: None });
    let forged = Batch { author: *NodeKey::generate().public().as_bytes(), ..own };
    attacker.send_records([forged]).await;
    victim.until("its end", |event| *event == SwarmEvent::PeerDown(node)).await;
    attacker.is_dropped().await;
    assert_eq!(victim.handle.records(1).await, []);
    victim.end_well().await;
}

#[tokio::test]
async fn a_late_greeting_is_answered_with_the_newest_description() {
    let victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    let reported = attacker.receive(|body| Hello::decode(body).unwrap()).await;
    assert!(!reported.member.claim().unwrap().1.boots);
    let me = MemberInfo { boots: true, ..MemberInfo::new("victim", Ipv4Addr::LOCALHOST) };
    victim.handle.update_me(me).await.unwrap();
    attacker.greet().await;
    let boots = attacker
        .receive(|frame| match Frame::decode(frame).unwrap() {
            Some(Frame::Members(members)) => {
                members.iter().map(|member| member.claim().unwrap().1).find(|info| info.name == "victim")
            }
            _ => None,
        })
        .await;
    assert!(boots.boots);
    victim.end_well().await;
}

#[tokio::test]
async fn a_node_without_a_greeting_gets_no_object_and_is_dropped() {
    let victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    let mut request = attacker.request_object().await;
    let mut answer = Vec::new();
    let asked: io::Result<usize> = async {
        request.write_all(&[1; 32]).await?;
        request.read_to_end(&mut answer).await
    }
    .await;
    assert!(!matches!(asked, Ok(1..)), "{answer:?}");
    attacker.is_dropped().await;
    victim.end_well().await;
}

#[tokio::test]
async fn incomplete_requests_do_not_block_others() {
    let mut victim = victim().await;
    let mut attacker = Attacker::connect(&victim).await;
    victim.accept(&mut attacker).await;
    let mut silent = Vec::new();
    for _ in 0..2 * objects::MAX_SERVING {
        let mut request = attacker.request_object().await;
        request.write_all(&[1, 2, 3]).await.unwrap();
        request.flush().await.unwrap();
        silent.push(request);
    }
    let request = attacker.request_object().await;
    let answer = objects::fetch(request, &ObjectId(Hash::of(b"x")), None).await;
    assert_matches!(answer, Err(objects::RequestError::NotHeld));
    victim.end_well().await;
}

#[tokio::test]
async fn forged_heads_are_punished_and_old_ones_change_nothing() {
    let ann = operator(1, 2);
    let config =
        |operator: &Operator, n: u8| head(operator, Head::CONFIG, Some(Hash::of(&[n])), n.into()).to_vec();
    let mut victim = victim_with(Heads::new(ann.trust_root()), vec![]).await;
    victim.handle.put_heads(&[config(&ann, 7).into()]).await.unwrap();
    let later = head(&ann, "of/a/later/version", None, 1).to_vec();
    let mut attacker = Attacker::connect(&victim).await;
    victim.accept(&mut attacker).await;
    // Old heads, unknown heads and garbage are no offence: the sender may have been offline or run a newer version.
    let messages = [
        Message::Items(vec![config(&ann, 6), b"noise".to_vec(), later]),
        Message::Pulled(vec![config(&ann, 1); 1000]),
        Message::PullEnd { complete: true, digest: 1 },
        Message::Digest(2),
    ];
    for message in messages {
        attacker.send_bytes(&Frame::Heads(message).encode().unwrap()).await;
    }
    let is_new =
        |event: &SwarmEvent| matches!(event, SwarmEvent::Heads(heads) if heads[0].name.starts_with("of/"));
    victim.until("the head of a later version", is_new).await;
    // It claims a higher generation, but the key of another fabric signed it.
    let forged = Message::Items(vec![config(&operator(8, 9), 200)]);
    attacker.send_bytes(&Frame::Heads(forged).encode().unwrap()).await;
    let node = attacker.key.node_id();
    victim.until("its end", |event| *event == SwarmEvent::PeerDown(node)).await;
    assert_eq!(victim.handle.heads(|heads| heads.next_generation(Head::CONFIG)), 8);
    victim.end_well().await;
}

#[tokio::test]
async fn a_greeting_that_cannot_be_read_is_no_offence() {
    let mut victim = victim().await;
    let key = NodeKey::generate();
    let mut later = Attacker::connect_to(victim.address(), key.clone()).await;
    let member = codec::encode("member", &([7u8; 32], vec![1u8], vec![0u8; 64])).unwrap();
    let hello = Hello { member: codec::decode("member", &member).unwrap(), ..later.hello() };
    later.send_bytes(&hello.encode().unwrap()).await;
    later.is_dropped().await;
    let mut same = Attacker::connect_to(victim.address(), key).await;
    victim.accept(&mut same).await;
    victim.end_well().await;
}

#[tokio::test]
async fn failed_handshakes_free_their_slots() {
    let victim = victim().await;
    for _ in 0..100 {
        let mut stream = TcpStream::connect(victim.address()).await.unwrap();
        // Longer than any protocol name.
        tokio::io::AsyncWriteExt::write_all(&mut stream, &[0xff; 16]).await.unwrap();
        // The victim closes the connection, perhaps with a reset.
        let _ = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut Vec::new()).await;
    }
    victim.end_well().await;
}

#[tokio::test]
async fn many_keys_at_one_address_do_not_keep_others_out() {
    let mut victim = victim().await;
    let mut attackers = Vec::new();
    for _ in 0..MAX_ACCEPTED {
        let mut attacker = Attacker::connect(&victim).await;
        victim.accept(&mut attacker).await;
        attackers.push(attacker);
    }
    let mut refused = Attacker::connect(&victim).await;
    refused.greet().await;
    let goodbye = |frame: &[u8]| matches!(Frame::decode(frame), Ok(Some(Frame::Goodbye(Goodbye::Full))));
    refused.receive(|frame| goodbye(frame).then_some(())).await;
    // The connection outlives the channel: closing it at once could lose the goodbye.
    refused.stream.read_to_end(&mut Vec::new()).await.unwrap();
    refused.request_object().await;
    for _ in 0..2 {
        let address = from_another_address(victim.address()).await;
        let mut honest = Attacker::connect_to(address, NodeKey::generate()).await;
        victim.accept(&mut honest).await;
        attackers.push(honest);
    }
    assert_eq!(victim.handle.peers().len(), MAX_ACCEPTED);
    victim.shutdown.cancel();
    tokio::time::timeout(DEADLINE, victim.handle.stopped()).await.unwrap();
}

/// Waits until `is_so` returns true. Returns false if [`DEADLINE`] passes first.
async fn comes_true(mut is_so: impl AsyncFnMut() -> bool) -> bool {
    let mut looks = tokio::time::interval(Duration::from_millis(5));
    let wait = async {
        while !is_so().await {
            looks.tick().await;
        }
    };
    tokio::time::timeout(DEADLINE, wait).await.is_ok()
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// A fabric of 10,000 machines: each has a signed head, and a state that its own node wrote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "bench: the time and memory that a new node needs for the tables"]
async fn ten_thousand_machines() {
    const MACHINES: usize = 10_000;
    let operator = operator(1, 2);
    let node = |n: usize| Some(Hash::of(&n.to_be_bytes()));
    let signed: Vec<Bytes> =
        (0..MACHINES).map(|n| head(&operator, &format!("member/node-{n:05}"), node(n), 1)).collect();
    let heads = Heads::of(operator.trust_root(), &signed);
    let mut old = victim_with(heads, vec![]).await;
    let mut attacker = Attacker::connect(&old).await;
    old.accept(&mut attacker).await;
    let stopped = old.shutdown.clone();
    let mut events = old.events;
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    let states: Vec<Batch> = (0..MACHINES)
        .map(|n| {
            let signer = Signer { key: NodeKey::generate(), tag: tag() };
            let key = n.to_be_bytes()[2..].to_vec();
            let record = NewRecord { topic: 2, key, value: vec![7; 160], lifetime: None };
            Table::new(signer).put(vec![record], Instant::now()).0.remove(0)
        })
        .collect();
    for states in states.chunks(200) {
        let frame = Frame::Records(Message::Items(states.to_vec()));
        attacker.send_bytes(&frame.encode().unwrap()).await;
    }
    assert!(comes_true(async || old.handle.records(2).await.len() == MACHINES).await, "states are missing");
    drop((signed, states));

    let before = resident_kib();
    let begun = Instant::now();
    let new = victim_with(Heads::new(operator.trust_root()), vec![old.handle.listening()[0]]).await;
    let mut events = new.events;
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    let all_heads = async || new.handle.heads(|heads| heads.signed().count()) == MACHINES;
    assert!(comes_true(all_heads).await, "heads are missing");
    let heads = begun.elapsed();
    assert!(comes_true(async || new.handle.records(2).await.len() == MACHINES).await, "states are missing");
    println!("heads after {heads:?}, states after {:?}, {} KiB", begun.elapsed(), resident_kib() - before);
    stopped.cancel();
    new.shutdown.cancel();
}
