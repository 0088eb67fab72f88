//! Names what heads are about, for people.

use std::collections::BTreeMap;

use config::configuration::names::fold;
use fabric::trust::Head;
use model::names::version_of;

/// Returns a head's name without its first word.
pub(crate) fn rest(head: &Head) -> &str {
    head.name.split_once('/').map_or("", |(_, rest)| rest)
}

/// Names what `heads` are about. The result follows the words "two changes of".
pub(crate) fn subject(heads: &[&Head]) -> String {
    let mut by_kind = BTreeMap::<&str, Vec<String>>::new();
    for head in heads {
        let (kind, name) = match (head.kind(), version_of(head)) {
            (_, Some((image, version, _))) => ("the version ", format!("{image}@{version}")),
            ("config", _) => ("the configuration", String::new()),
            ("image", _) => ("the released version of ", rest(head).split('/').take(1).collect()),
            ("rollout", _) => ("the rollout of ", rest(head).to_owned()),
            ("keep", _) => ("the rule of `image keep`", String::new()),
            ("mark", _) => ("the mark of ", rest(head).to_owned()),
            ("once", _) => ("the next boot of ", rest(head).to_owned()),
            ("member", _) => ("the member ", rest(head).to_owned()),
            _ => ("", head.name.clone()),
        };
        by_kind.entry(kind).or_default().push(name);
    }
    let parts =
        by_kind.iter().map(|(kind, names)| format!("{kind}{}", fold(names.iter().map(String::as_str))));
    parts.collect::<Vec<_>>().join(" and ")
}
