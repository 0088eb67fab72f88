//! Entry points for `tests/fuzz`. The program does not call them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::frame::{Frame, Hello, LENGTH_LEN};
use super::member::{Description, Presence, Revision, SignedMember};
use super::members::{Members, News, State};
use super::membership::{Action, DisconnectReason, Membership};
use super::patch::{self, Base};
pub use super::records::fuzz::records;
use super::replicate::Message;
use super::{FabricTag, MemberInfo, NodeKey};
use crate::exchange::message::Message::Bitfield;
use crate::heads::Heads;
use crate::store::MAX_OBJECT;
use crate::trust::TrustRoot;

fn tag() -> FabricTag {
    FabricTag::of(b"fuzz")
}

/// Decodes a frame without its length, and the items in it. The frame must survive a round trip.
pub fn frame(bytes: &[u8]) -> Option<()> {
    if let Some(hello) = Hello::decode(bytes).ok()? {
        assert_eq!(Hello::decode(&hello.encode().ok()?[LENGTH_LEN..]), Ok(Some(hello.clone())));
        return member(&hello.member);
    }
    let frame = Frame::decode(bytes).ok()??;
    assert_eq!(Frame::decode(&frame.encode().ok()?[LENGTH_LEN..]), Ok(Some(frame.clone())));
    match frame {
        Frame::Members(members) => members.iter().try_for_each(member)?,
        Frame::Membership(message) => drop(message.filter_map(|news| member(&news.member))),
        Frame::Records(message) => drop(message.filter_map(|batch| batch.records().pop())),
        Frame::Heads(Message::Items(items)) => {
            let mut heads = Heads::new(TrustRoot::from_bytes([9; 32]));
            assert!(items.iter().all(|item| heads.merge(item).is_err()));
        }
        Frame::Exchange(Bitfield { have, .. }) => assert!(have.runs().flatten().eq(have.iter())),
        _ => {}
    }
    Some(())
}

fn member(signed: &SignedMember) -> Option<()> {
    let (_, info) = signed.claim().ok()?;
    assert!(![info.name, info.rack, info.version].concat().contains(char::is_control));
    let _ = signed.verify(tag());
    Some(())
}

/// Uses the bytes as a patch, as the fingerprints of a client, and as an object that must survive a round trip.
pub fn patch(bytes: &[u8]) -> Option<()> {
    static BASE: OnceLock<Base> = OnceLock::new();
    let base = BASE.get_or_init(|| Base::new((0..8000u32).flat_map(u32::to_le_bytes).collect()));
    assert!(patch::make(b"an object", bytes).is_some());
    let whole = patch::make(bytes, &base.fingerprints)?;
    assert_eq!(base.apply(&whole).as_deref(), Some(bytes));
    assert!(base.apply(bytes)?.len() <= MAX_OBJECT);
    Some(())
}

/// Returns one of 256 descriptions: four bits choose the node, two the revision, and two the presence.
fn description(byte: u8) -> Option<Arc<Description>> {
    static SIGNED: [OnceLock<Option<Arc<Description>>>; 256] = [const { OnceLock::new() }; 256];
    let revision = Revision(pick([1, 2, 3, u64::MAX], byte >> 4));
    let presence = pick([Presence::Refutes, Presence::Refutes, Presence::Left], byte >> 6);
    SIGNED[usize::from(byte)].get_or_init(|| sign(byte % 16, revision, presence)).clone()
}

/// Signs a description. Some nodes share an address, and one has no port.
fn sign(node: u8, revision: Revision, presence: Presence) -> Option<Arc<Description>> {
    let key = NodeKey::from_bytes(&[node; 32]).ok()?;
    let info = MemberInfo {
        node: key.node_id(),
        swarm_port: u16::from(node != 15),
        rack: format!("r{}", node % 2),
        ..MemberInfo::new("node", Ipv4Addr::new(192, 0, 2, node % 13))
    };
    Description::sign(&key, tag(), info, revision, presence).ok()
}

fn pick<T: Copy, const N: usize>(choices: [T; N], byte: u8) -> T {
    choices[usize::from(byte) % N]
}

/// Runs operations of four bytes on the membership. The node and its peers must stay listed.
pub fn membership(bytes: &[u8]) -> Option<()> {
    let me = description(0)?;
    let mut now = Instant::now();
    let mut peers = BTreeSet::new();
    let mut members = Membership::new(Members::new(Arc::clone(&me)), now);
    for &[operation, sender, subject, value] in bytes.as_chunks::<4>().0 {
        let peer = description(sender)?;
        let member = description(subject)?;
        let node = peer.info.node;
        let variant = operation / 8;
        match operation % 8 {
            0 if node != me.info.node && peers.insert(node) => {
                members.peer_up(&peer, peer.info.swarm_address().filter(|_| variant > 0), now);
                members.introductions(&peer, me.revision, value > 0);
            }
            1 if peers.remove(&node) => {
                members.peer_down(
                    node,
                    pick(
                        [DisconnectReason::Broken, DisconnectReason::Dropped, DisconnectReason::Full],
                        variant,
                    ),
                    now,
                );
            }
            2 => now += Duration::from_millis(100) * u32::from(value).pow(2),
            kind @ 3.. if peers.contains(&node) => {
                let state = pick([State::Alive, State::Suspect, State::Dead], variant);
                let news = vec![News { member, state, seconds: u32::from(value).pow(4) }];
                let message = match kind {
                    3 => Message::Items(news),
                    4 => Message::Pulled(news),
                    5 => Message::Pull(Box::default()),
                    6 => Message::PullEnd { complete: variant > 0, digest: value.into() },
                    _ => Message::Digest(members.digest() ^ u64::from(value)),
                };
                members.receive(node, variant > 15, message, now);
            }
            _ => continue,
        }
        for action in members.poll(now) {
            if let Action::Renew(revision) = action {
                members.set_own(sign(0, revision, Presence::Refutes)?, now);
            }
        }
        members.next_deadline(now);
        let live: BTreeSet<_> = members.live().iter().map(|member| member.info.node).collect();
        assert!(live.contains(&me.info.node) && live.is_superset(&peers));
        assert!(live.iter().all(|node| members.is_live(*node)));
        assert_eq!(
            members.table().count(),
            members.table().entries().filter(|entry| entry.is_live()).count()
        );
    }
    (members.table().count() > 1).then_some(())
}
