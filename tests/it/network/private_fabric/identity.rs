//! Lasting keys and admission by the list, with real nodes. The tests take the place of the first stage.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context;
use fabric::swarm::NodeKey;
use linux::mac::Mac;
use machine::identity::{client, save};
use model::identity::claim::Answer;
use model::identity::{Identity, KeySource};
use netlab::{Host, Process};
use serde_json::Value;

use super::{Recorded, key_of};
use testkit::operator::{each, get};
use testkit::{TIMEOUT, eventually, this_program};

const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";
const HAS_ROOT: &str = r#""event":"blob-complete","role":"root""#;
const KEEPER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 8);
const MACHINE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 9);

impl Recorded {
    /// Starts the agent of the machine `n1` with a key, as after a reboot.
    fn boot(
        &self,
        host: &Host,
        peer: Ipv4Addr,
        identity: &Identity,
        key: &NodeKey,
    ) -> anyhow::Result<Process> {
        for directory in [self.operator.path("n1.state"), self.operator.path("n1.store")] {
            let _ = std::fs::remove_dir_all(&directory);
            std::fs::create_dir(directory)?;
        }
        save(&self.operator.path("n1.state"), identity, Some(key))?;
        self.start_agent(this_program().as_ref(), host, "n1", &format!("{MACHINE}/22"), peer)
    }

    /// Starts and admits a member that has no operator key.
    fn start_keeper(&self, program: &Path) -> anyhow::Result<Process> {
        let host = self.link.host("keeper", &format!("{KEEPER}/22"))?;
        let keeper = self.start_agent(program, &host, "keeper", &format!("{KEEPER}/22"), self.address)?;
        eventually("the keeper's admission", TIMEOUT, || {
            self.operator.done_json("member admit keeper").ok()
        })?;
        keeper.wait_for_log(HAS_ROOT, TIMEOUT)?;
        Ok(keeper)
    }

    fn list(&self, host: &Host, more: &str) -> anyhow::Result<Value> {
        let mac = host.mac();
        let text = format!(
            "admit = 'listed'\nnode.n1 = {{mac = '{mac}', uuid = '{UUID}', address = '{MACHINE}'}}\n"
        );
        self.operator.write("cluster.toml", text + more);
        self.operator.done_json("config set --yes cluster.toml")
    }

    /// Claims the key of `host` until `wanted` accepts an answer.
    fn claim<T>(
        &self,
        host: &Host,
        peers: &[Ipv4Addr],
        uuid: &str,
        wanted: impl Fn(Answer<NodeKey>) -> Option<T>,
    ) -> anyhow::Result<T> {
        let peers: Vec<SocketAddr> = peers.iter().map(|peer| (*peer, 80).into()).collect();
        let trust_root = self.operator.config_of(host)?.trust_root;
        let mac = Mac(host.mac().0);
        let uuid = uuid.parse().ok();
        eventually("the answer to a claim", TIMEOUT, || {
            wanted(host.run_in(|| client::claim(&peers, trust_root, mac, uuid)).ok()??)
        })
    }

    /// Waits until `member ls` has an entry of which `is_wanted` holds.
    fn listed(&self, table: &str, is_wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let all = self.operator.wait("member ls", |all| each(&all[table]).any(&is_wanted))?;
        each(&all[table]).find(|entry| is_wanted(entry)).cloned().context("no entry")
    }
}

fn key(answer: Answer<NodeKey>) -> Option<NodeKey> {
    if let Answer::Key(key) = answer { Some(key) } else { None }
}

fn refusal(answer: Answer<NodeKey>) -> Option<String> {
    if let Answer::Refused(why) = answer { Some(why) } else { None }
}

fn by_list() -> Identity {
    Identity { source: KeySource::List, ..Identity::default() }
}

#[test]
fn a_member_admits_a_listed_machine_without_the_operator_but_no_second_or_revoked_one() -> anyhow::Result<()>
{
    let Some(fabric) = Recorded::new("listed")? else { return Ok(()) };
    let host = fabric.link.host("n1", &format!("{MACHINE}/22"))?;
    let keeper = fabric.start_keeper(this_program().as_ref())?;
    fabric.claim(&host, &[KEEPER], UUID, |answer| matches!(answer, Answer::NoList).then_some(()))?;
    fabric.list(&host, "")?;
    assert_eq!(fabric.list(&host, "")?["set"], false);
    let first = fabric.claim(&host, &[KEEPER], UUID, key)?;
    assert!(fabric.claim(&host, &[KEEPER], &UUID.replace('3', "4"), refusal)?.contains("UUID"));

    // Neither the list nor a later configuration lets a revoked machine back in. The operator does, once.
    fabric.operator.done_json("member revoke n1")?;
    fabric.list(&host, "all.timezone = 'UTC'")?;
    fabric.claim(&host, &[KEEPER], UUID, |answer| refusal(answer).filter(|why| why == "n1 was revoked"))?;
    fabric.operator.done(&format!("member admit {} --name n1", NodeKey::generate().node_id()))?;
    let second = fabric.claim(&host, &[KEEPER], UUID, key)?;
    assert_ne!(second.node_id(), first.node_id());
    let listed = fabric.listed("members", |member| member["name"] == "n1.listed")?;
    assert_eq!((&listed["source"], &listed["node"]), (&"list".into(), &second.node_id().to_string().into()));

    fabric.one.delete()?;
    let again = fabric.claim(&host, &[KEEPER], UUID, key)?;
    assert_eq!(again.node_id(), second.node_id());
    keeper.wait_for_log(r#""event":"member-claimed""#, TIMEOUT)?;
    let agent = fabric.boot(&host, KEEPER, &by_list(), &again)?;
    agent.wait_for_log(HAS_ROOT, TIMEOUT)?;
    fabric.claim(&host, &[KEEPER], UUID, |answer| matches!(answer, Answer::Online(_)).then_some(()))?;
    agent.terminate()?;
    assert_eq!(fabric.claim(&host, &[KEEPER], UUID, key)?.node_id(), second.node_id());
    let on_the_wire = super::found(fabric.capture.path(), &[&second.to_bytes()[..]].into())?;
    assert_eq!(on_the_wire, 0);
    Ok(())
}

#[test]
fn the_operator_sees_where_keys_come_from_and_why_one_has_changed() -> anyhow::Result<()> {
    let Some(fabric) = Recorded::new("sources")? else { return Ok(()) };
    let host = fabric.link.host("n1", &format!("{MACHINE}/22"))?;
    let script = || anyhow::Ok(String::from_utf8(get(&host, fabric.address, "/boot.ipxe")?.1)?);
    assert!(!script()?.contains("keep-identity"));
    assert_eq!(fabric.operator.done_json("member keep-identity always")?["set"], true);
    assert_eq!(fabric.operator.done_json("member keep-identity")?["keep_identity"], "always");
    assert!(script()?.contains(" bootfabric.keep-identity=always "));

    let before = Identity { source: KeySource::Tpm, keeps: true, ..Identity::default() };
    let agent = fabric.boot(&host, fabric.address, &before, &NodeKey::generate())?;
    agent.wait_for_log(r#""event":"phase-waiting""#, TIMEOUT)?;
    let new = fabric.listed("waiting", |machine| machine["source"] == "tpm")?;
    assert_eq!((&new["known_as"], &new["why"]), (&Value::Null, &Value::Null));
    fabric.operator.done_json("member admit n1")?;
    fabric.listed("members", |member| {
        member["name"] == "n1" && member["live"] == true && member["source"] == "tpm"
    })?;
    fabric.listed("members", |member| member["name"] == "one" && member["source"] == "operator")?;
    agent.terminate()?;
    agent.wait(TIMEOUT)?;

    let problem = "the TPM has an owner password";
    let failed = Identity { source: KeySource::Memory, problem: problem.into(), ..before };
    let _agent = fabric.boot(&host, fabric.address, &failed, &NodeKey::generate())?;
    let known = fabric
        .listed("waiting", |applicant| applicant["source"] == "memory" && applicant["command"].is_string())?;
    assert_eq!(known["why"], format!("n1 has another key: {problem}"));
    let command = known["command"].as_str().and_then(|command| command.strip_prefix("bootfabric member "));
    let admitted = fabric.operator.done_json(&format!("member {}", command.context("no command")?))?;
    assert_eq!(admitted[0]["node"], key_of(&fabric.operator.path("n1.state"))?.node_id().to_string());
    fabric.operator.wait_for_text("status", &[problem])?;
    Ok(())
}
