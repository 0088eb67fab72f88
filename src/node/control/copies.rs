//! Counts the copies of a root for the status and the page.

use fleet::images::{Count, ImageCopies};

use crate::transfer::copies::{Copies, is_operator};

pub(super) fn count(copies: Copies<'_>) -> Count {
    Count {
        copies: copies.holders().count(),
        of_operators: copies.holders().filter(|node| is_operator(node)).count(),
        is_open: copies.is_shared(),
    }
}

/// Describes the copies of the root of `image`.
pub(super) fn describe(image: String, copies: Copies<'_>) -> ImageCopies {
    let holder = copies.holders().next().map_or("", |node| node.name.as_str());
    ImageCopies::new(image, count(copies), holder)
}

#[cfg(test)]
mod tests {
    use fabric::swarm::{MemberInfo, OwnRoot};
    use fleet::images::Risk;

    use super::*;
    use crate::transfer::copies::tests::{node, operator, reports, root, running};

    #[test]
    fn only_reported_copies_count_and_no_risk_is_named_that_may_not_exist() {
        let root = root("gpu", 10);
        let judge = |nodes: &[MemberInfo], authors: &[u8]| {
            let count = count(Copies { root: &root, nodes, reports: &reports(&root, authors) });
            (count.copies, count.risk())
        };
        let nodes = [operator(1), node(2, 64), node(3, 64)];
        assert_eq!(judge(&nodes, &[9]), (0, Some(Risk::NoCopy)), "node 9 is offline");
        assert_eq!(judge(&nodes, &[1]), (1, Some(Risk::OnlyOperator)));
        assert_eq!(judge(&nodes, &[2]), (1, Some(Risk::OneCopy)));
        assert_eq!(judge(&nodes, &[1, 2]), (2, None));
        assert_eq!(judge(&[running(2, &root, OwnRoot::Missing)], &[]), (0, Some(Risk::NoCopy)));
        assert_eq!(judge(&[running(2, &root, OwnRoot::Share)], &[]), (0, None));
    }
}
