//! Groups the reasons that many nodes report for one fault, so that each reason is listed once.

use std::{cmp::Reverse, collections::BTreeMap};

use postroad_cluster::printable::some;
use postroad_core::collect::StableSort;

/// One line per reason, with the nodes that report it. The most common reason comes first.
pub fn by_cause<'a>(reasons: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let mut causes = BTreeMap::<&String, Vec<&String>>::new();
    for (node, reason) in reasons {
        causes.entry(reason).or_default().push(node);
    }
    let mut causes = Vec::from_iter(causes);
    causes.stable_sort_by_key(|(_, nodes)| Reverse(nodes.len()));
    let describe = |(reason, nodes): (&String, Vec<&String>)| match nodes[..] {
        [node] => format!("{node}: {reason}"),
        _ => format!("{} nodes ({}): {reason}", nodes.len(), some(&nodes)),
    };
    causes.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_nodes_by_cause_with_count() {
        let reasons =
            [("a", "refused"), ("b", "timed out"), ("c", "timed out"), ("d", "timed out"), ("e", "timed out")];
        let reasons = BTreeMap::from(reasons.map(|(node, reason)| (node.to_owned(), reason.to_owned())));
        assert_eq!(by_cause(&reasons), ["4 nodes (b, c, d and 1 more): timed out", "a: refused"]);
    }
}
