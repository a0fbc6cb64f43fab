//! Looks up a node or a link by name, or by ID if the ID cannot be mistaken for a name.

use std::{collections::BTreeMap, fmt::Display};

use postroad_api::pick;
use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    state::{ClusterState, LinkRecord, NodeRecord},
};
use postroad_host::output::errors::Failure;

use super::unknown;

/// Describes a kind of record that has both a name and an ID.
struct Kind<Record> {
    /// The kind's name in messages, which is also its command.
    noun: &'static str,
    /// The error code if nothing is found.
    code: &'static str,
    name: fn(&Record) -> &Name,
    /// Whether the audit log shows that a name was in use. It is only called for names that no current record has.
    was_removed: fn(&ClusterState, &str) -> bool,
}

const NODE: Kind<NodeRecord> =
    Kind { noun: "node", code: "NODE_UNKNOWN", name: |node| &node.name, was_removed: ClusterState::has_lately_removed };

const LINK: Kind<LinkRecord> = Kind {
    noun: "link",
    code: "LINK_UNKNOWN",
    name: |link| &link.name,
    was_removed: ClusterState::has_lately_had_link,
};

/// Looks up a node by name, or by an ID such as `n3`.
pub(super) fn node_of<'a>(state: &'a ClusterState, text: &str) -> Result<(NodeId, &'a NodeRecord), Failure> {
    find(&NODE, state, &state.nodes, text)
}

/// Looks up a link by name, or by an ID such as `link-3`.
pub(super) fn link_of<'a>(state: &'a ClusterState, text: &str) -> Result<(LinkId, &'a LinkRecord), Failure> {
    find(&LINK, state, &state.links, text)
}

fn find<'a, Id: Copy + Display, Record>(
    kind: &Kind<Record>,
    state: &ClusterState,
    records: &'a BTreeMap<Id, Record>,
    text: &str,
) -> Result<(Id, &'a Record), Failure> {
    let Kind { noun, code, name, was_removed } = *kind;
    let candidates = records.iter().map(|(id, record)| (*id, name(record).as_str(), (*id, record)));
    // Repeating a command that removed the node named `n1` must not remove the node with that ID.
    if let Some((id, record)) = pick(text, candidates)
        && (name(record).as_str() == text || !was_removed(state, text))
    {
        return Ok((id, record));
    }
    if let Some((_, record)) = records.iter().find(|(id, _)| id.to_string() == text) {
        let message = format!(
            "no {noun} is named {text}; IDs are not accepted here, because a current or removed {noun} has a name \
             that looks like an ID"
        );
        return Err(
            Failure::not_found(code, message).hint(format!("The {noun} with that ID is named {}", name(record)))
        );
    }
    // Do not suggest a similar name for a removed record. That would invite running the command on the wrong record.
    if was_removed(state, text) {
        let message = format!("{noun} {text:?} was removed");
        return Err(Failure::not_found(code, message).hint("See who removed it and when: postroad audit"));
    }
    let names = records.values().map(|record| name(record).as_str());
    Err(unknown(code, noun, text, names, &format!("List them: postroad {noun} list")))
}
