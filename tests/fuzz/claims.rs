//! Both sides of a claim: the node that answers it, and the machine that reads the answer.

use std::sync::LazyLock;

use config::configuration::{Configuration, one_text};
use config::list::{Gate, Secret, changes};
use fabric::heads::Heads;
use fabric::trust::{Operator, OperatorKey, RootKey, Settings, SignedHead, TrustRoot};
use linux::mac::Mac;
use model::identity::claim::{Answer, Claim, Claimant};

const LIST: &str = "admit = 'listed'
node.n1 = { mac = '52:54:00:00:00:01', uuid = '4c4c4544-0042-4d10-8056-b4c04f4d3732' }
node.n2.mac = '52:54:00:00:00:02'
";

static FABRIC: LazyLock<(TrustRoot, Heads, Configuration)> = LazyLock::new(|| {
    let key = OperatorKey::from_bytes(&[2; 32]);
    let grant = RootKey::from_bytes(&[1; 32]).grant(key.public(), "ann").unwrap();
    let operator = Operator::new(key, grant).unwrap();
    let secret = Secret::generate().unwrap();
    let mut files = one_text(LIST);
    secret.add_to(&mut files);
    let configuration = Configuration::read(&files, &Settings::default_for_bare_switch("fuzz")).unwrap();
    let mut heads = Heads::new(operator.trust_root());
    for head in changes(&heads, &configuration, Some(&secret)).unwrap() {
        heads.merge(SignedHead::sign(&operator, &head).unwrap().bytes()).unwrap();
    }
    (operator.trust_root(), heads, configuration)
});

/// Answers the route of a claim. Only the seed has a proof of the UUID, so no other claim may get a key.
pub(crate) fn claim(bytes: &[u8]) -> Option<()> {
    let claim = Claim::parse(str::from_utf8(bytes).ok()?)?;
    let (trust_root, heads, configuration) = &*FABRIC;
    let gate = Gate { trust_root: *trust_root, heads, configuration, online: &[] };
    let Answer::Key(_) = gate.answer(&claim).unwrap().0 else { return None };
    assert_eq!(Some(claim), Claim::parse(include_str!("seeds/claims/proven")));
    Some(())
}

/// Opens the answer of an unknown peer. It must yield no key, and only printable text.
pub(crate) fn answer(bytes: &[u8]) -> Option<()> {
    let answer = serde_json::from_slice(bytes).ok()?;
    match Claimant::new(FABRIC.0, Mac([2; 6]), None).unwrap().open(answer) {
        Ok(Answer::Refused(text) | Answer::Online(text)) => assert!(!text.contains(char::is_control)),
        other => assert!(!matches!(other, Ok(Answer::Key(_)))),
    }
    Some(())
}
