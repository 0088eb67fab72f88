use fabric::id::Hash;
use fabric::trust::{Operator, OperatorKey, RootKey, Settings, SignedHead};
use linux::mac::Mac;
use model::identity::ROUTE;
use model::identity::claim::{Claimant, MachineId};

use super::*;
use crate::configuration::{one_text, stored};

const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";
const OTHER_UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3733";
const N2: &str = "node.n2.mac = '52:54:00:00:00:02'\n";

fn listed() -> String {
    format!(
        "admit = 'listed'\n{N2}node.N1 = {{mac = '52:54:00:00:00:01', uuid = '{UUID}', address = '10.77.0.9'}}\n"
    )
}

fn uuid(text: &str) -> Option<MachineId> {
    text.parse().ok()
}

fn operator(seed: u8) -> Operator {
    let root = RootKey::from_bytes(&[seed; 32]);
    let key = OperatorKey::from_bytes(&[!seed; 32]);
    let grant = root.grant(key.public(), "ann").unwrap();
    Operator::new(key, grant).unwrap()
}

struct Bench {
    operator: Operator,
    heads: Heads,
    configuration: Configuration,
    online: Vec<NodeId>,
}

impl Bench {
    fn new(text: &str) -> Self {
        let operator = operator(1);
        let configuration = Configuration::none(&Settings::default_for_bare_switch("test")).unwrap();
        let mut bench =
            Self { heads: Heads::new(operator.trust_root()), operator, configuration, online: Vec::new() };
        bench.set(text);
        bench
    }

    /// Does what `config set` does. Returns the number of memberships that it signs.
    fn set(&mut self, text: &str) -> usize {
        let settings = Settings::default_for_bare_switch("test");
        let next = Configuration::read(&one_text(text), &settings).unwrap();
        let secret = Secret::of(&self.configuration).unwrap_or_else(|| Secret::generate().unwrap());
        let secret = next.admits_listed().then_some(secret);
        let mut files = one_text(text);
        secret.iter().for_each(|secret| secret.add_to(&mut files));
        assert_eq!(*stored::as_written(&files), one_text(text), "the secret is no file of the operator");
        self.configuration = Configuration::read(&files, &settings).unwrap();
        let changes = changes(&self.heads, &next, secret.as_ref()).unwrap();
        changes.iter().for_each(|head| self.sign(head));
        changes.len()
    }

    fn sign(&mut self, head: &Head) {
        self.heads.merge(SignedHead::sign(&self.operator, head).unwrap().bytes()).unwrap();
    }

    fn by_hand(&mut self, name: &str, node: Option<NodeId>) {
        let name = Head::member(name);
        self.sign(&Head { generation: self.heads.next_generation(&name), name, target: node.map(|id| id.0) });
    }

    fn claimant(&self, last: u8, uuid: Option<MachineId>) -> Claimant {
        Claimant::new(self.operator.trust_root(), Mac([0x52, 0x54, 0, 0, 0, last]), uuid).unwrap()
    }

    fn answer(&self, claimant: &Claimant) -> Answer<SealedKey> {
        let claim = Claim::parse(claimant.route().strip_prefix(ROUTE).unwrap()).unwrap();
        let Self { operator, heads, configuration, online } = self;
        Gate { trust_root: operator.trust_root(), heads, configuration, online }.answer(&claim).unwrap().0
    }

    fn claim(&self, last: u8, uuid: Option<MachineId>) -> Result<NodeId, String> {
        let claimant = self.claimant(last, uuid);
        let answer = self.answer(&claimant);
        match claimant.open(answer).unwrap() {
            Answer::Key(key) => Ok(key.node_id()),
            other => Err(format!("{other:?}")),
        }
    }
}

#[test]
fn a_machine_with_its_mac_address_and_uuid_gets_the_same_admitted_key_each_time() {
    let mut bench = Bench::new(&listed());
    let node = bench.claim(1, uuid(UUID)).unwrap();
    assert_eq!(bench.heads.name_of(node), Some("n1.listed"));
    assert_eq!(bench.set(&format!("{}all.timezone = 'UTC'", listed())), 0);
    assert_eq!(bench.claim(1, uuid(UUID).map(MachineId::swapped)), Ok(node));
    for (last, uuid, why) in [
        (1, uuid(OTHER_UUID), "not that of N1"),
        (1, None, "not that of N1"),
        (2, uuid(UUID), "n2 has no `uuid`"),
        (3, uuid(UUID), "does not list the MAC address 52:54:00:00:00:03"),
    ] {
        assert!(bench.claim(last, uuid).unwrap_err().contains(why), "{why}");
    }
}

#[test]
fn nobody_gets_the_key_of_a_running_machine() {
    let mut bench = Bench::new(N2);
    assert_eq!(bench.claim(1, uuid(UUID)), Err("NoList".into()));
    let running = NodeId(Hash::of(b"admitted by hand"));
    bench.by_hand("n1", Some(running));
    bench.set(&listed());
    assert!(bench.heads.admits(running), "switching the list on takes no membership");
    for node in [running, bench.claim(1, uuid(UUID)).unwrap()] {
        bench.online = vec![node];
        assert_eq!(bench.claim(1, uuid(UUID)), Err("Online(\"N1\")".into()));
    }
}

#[test]
fn a_revoked_machine_stays_out_and_a_withdrawn_key_never_returns() {
    let mut bench = Bench::new(&listed());
    let first = bench.claim(1, uuid(UUID)).unwrap();
    bench.by_hand("n1.listed", None);
    assert!(bench.claim(1, uuid(UUID)).unwrap_err().contains("no membership"));
    bench.by_hand("n1", None);
    for text in [&listed(), N2, &listed()] {
        assert_eq!(bench.set(text), 0);
    }
    assert!(bench.claim(1, uuid(UUID)).unwrap_err().contains("N1 was revoked"));

    bench.by_hand("n1", Some(NodeId(Hash::of(b"admitted again"))));
    assert_eq!(bench.set(&listed()), 1);
    let second = bench.claim(1, uuid(UUID)).unwrap();
    assert_eq!(bench.set(&format!("admit = 'listed'\n{N2}")), 1);
    assert!(!bench.heads.admits(first) && !bench.heads.admits(second));
    bench.set(&listed());
    assert!(![first, second].contains(&bench.claim(1, uuid(UUID)).unwrap()));
}

#[test]
fn switching_the_list_off_and_on_replaces_the_secret() {
    let mut bench = Bench::new(&listed());
    let secret = Secret::of(&bench.configuration);
    let node = bench.claim(1, uuid(UUID)).unwrap();
    assert_eq!(bench.set(&listed().replace("'listed'", "'operator'")), 1);
    assert!(!bench.heads.admits(node));
    bench.set(&listed());
    assert!(Secret::of(&bench.configuration) != secret);
}

#[test]
fn an_answer_is_of_use_only_to_its_claimant_and_only_with_a_signed_membership() {
    let bench = Bench::new(&listed());
    let claimant = bench.claimant(1, uuid(UUID));
    let listener = bench.claimant(1, uuid(UUID));
    assert!(!claimant.route().contains("b4c04f4d3732"));
    assert!(listener.open(bench.answer(&claimant)).is_err());

    // A stranger who knows the UUID offers a key with a membership of another fabric, of another key, or by hand.
    let key = NodeKey::generate();
    let trust_root = bench.operator.trust_root();
    let head = Head { name: Head::member("n1.listed"), generation: 1, target: Some(key.node_id().0) };
    let foreign = SignedHead::sign(&operator(2), &head).unwrap();
    let by_hand = Head { name: Head::member("n1"), ..head.clone() };
    let by_hand = SignedHead::sign(&bench.operator, &by_hand).unwrap();
    for membership in [foreign.bytes(), by_hand.bytes(), &bench.heads.get(&head.name).unwrap().bytes] {
        let claimant = bench.claimant(1, uuid(UUID));
        let claim = Claim::parse(claimant.route().strip_prefix(ROUTE).unwrap()).unwrap();
        let planted = claim.seal(&trust_root, uuid(UUID).unwrap(), &key, membership).unwrap();
        assert!(claimant.open(Answer::Key(planted)).is_err());
    }
    for route in ["claim/", "claim/00/00/00", "claim/525400000001/zz/00", "claim/525400000001/00", "other"] {
        assert_eq!(Claim::parse(route), None, "{route}");
    }
}

#[test]
fn a_uuid_that_follows_from_a_mac_address_is_noticed() {
    assert!(guessable(&Bench::new(&listed()).configuration).is_empty());
    let bench = Bench::new(&listed().replace(UUID, "00000000-0000-0000-0000-525400000001"));
    assert_eq!(Vec::from_iter(guessable(&bench.configuration)), ["N1"]);
}

#[test]
fn an_open_fabric_cannot_admit_by_its_list() {
    let read = |private, text: &str| {
        let settings = Settings { private, ..Settings::default_for_bare_switch("test") };
        let read = Configuration::read_for_operator(&one_text(text), &settings, &Heads::default());
        read.map(|configuration| configuration.admits_listed()).map_err(|error| error.to_string())
    };
    assert_eq!((read(true, &listed()), read(true, N2)), (Ok(true), Ok(false)));
    assert!(read(false, &listed()).unwrap_err().contains("bootfabric upgrade"));
    assert!(read(true, "admit = 'all'").unwrap_err().contains("`members`, `operator`, `listed`"));
}
