//! Merges the heads that one command signed.

use super::HeadError;
use crate::trust::{DatedHead, Head, Signed};

/// Whether a command succeeds although `signed` loses against another head.
///
/// That is true of three kinds of heads. A `log/` head only records a time. Two archives with one name are equal.
/// And a head that the root key signs must not fail because of an operator: otherwise a stolen key could prevent its
/// revocation by signing all the time.
#[must_use]
pub fn may_lose(signed: &[u8]) -> bool {
    Signed::<DatedHead>::decode(signed).is_ok_and(|signed| {
        let by_root = signed.grant().operator().as_bytes() == signed.grant().root().as_bytes();
        by_root
            || signed
                .unverified()
                .is_ok_and(|dated| dated.head.name.starts_with(Head::LOG) || dated.head.is_archive())
    })
}

/// Calls `merge` for each of the heads `signed`, in their order.
/// If a head that [may lose](may_lose) is refused, it is retried at the end, when a revocation may have removed the winner.
///
/// # Errors
/// The first [`HeadError`] that is not such a tolerated loss. The heads before it stay merged.
pub fn merge_batch(
    signed: &[impl AsRef<[u8]>],
    mut merge: impl FnMut(&[u8]) -> Result<(), HeadError>,
) -> Result<(), HeadError> {
    let mut pending: Vec<&[u8]> = signed.iter().map(AsRef::as_ref).collect();
    for _ in 0..2 {
        for head in std::mem::take(&mut pending) {
            match merge(head) {
                Err(HeadError::Superseded { .. } | HeadError::Full { .. }) if may_lose(head) => {
                    pending.push(head);
                }
                merged => merged?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::Heads;
    use crate::heads::tests::{head, operator};
    use crate::id::Hash;
    use crate::trust::RootKey;

    #[test]
    fn a_key_cannot_prevent_its_revocation_by_signing_meanwhile() {
        let bob = operator(1, 3);
        let approved = Some(Hash::of(b"approved"));
        let mut heads = Heads::of(bob.trust_root(), &[head(&bob, "config", approved, 1)]);
        let revocation = heads.revoke(&RootKey::from_bytes(&[1; 32]), bob.grant().operator(), None).unwrap();
        heads.merge(&head(&bob, "config", None, 2)).unwrap();
        merge_batch(&revocation, |signed| heads.merge(signed).map(drop)).unwrap();
        assert!(heads.is_revoked(bob.grant().operator()));
        assert_eq!(heads.get("config").unwrap().head.target, approved);
    }

    #[test]
    fn only_an_entry_of_the_log_may_lose() {
        let ann = operator(1, 2);
        let mut heads =
            Heads::of(ann.trust_root(), &["config", "log/1"].map(|name| head(&ann, name, None, 2)));
        let mut merge =
            |name| merge_batch(&[head(&ann, name, None, 1)], |signed| heads.merge(signed).map(drop));
        assert!(merge("log/1").is_ok() && merge("config").is_err());
    }
}
