//! Replaces node IDs with node names in human-readable messages.
//!
//! Raft, the transport, relays and certificates only know nodes by ID, and their errors are quoted in many places,
//! including by nodes of older releases. IDs are therefore replaced at the point where a message leaves the node.

use std::{cell::OnceCell, collections::BTreeMap};

use postroad_actors::{control::ControlContext, status::Status};
use postroad_cluster::id::{Name, NodeId};
use postroad_raft::Consensus;

/// The node names known to this node. They are collected lazily, because few messages contain an ID.
pub(super) struct NodeNames<'a> {
    control: &'a ControlContext,
    names: OnceCell<BTreeMap<NodeId, Name>>,
}

impl<'a> NodeNames<'a> {
    pub(super) const fn new(control: &'a ControlContext) -> Self {
        Self { control, names: OnceCell::new() }
    }

    /// Replaces the IDs in `text`. A word that also appears in `about` is kept, because it is a name chosen by the
    /// user.
    pub(super) fn replace_ids(&self, text: &mut String, about: &str) {
        let mut words = Vec::new();
        let mut named = Vec::new();
        for word in text.split(' ') {
            let bare = word.trim_start_matches('(').trim_end_matches([')', ':', ',', ';', '.']);
            let name = parse_id(bare).and_then(|id| self.names.get_or_init(|| self.collect()).get(&id));
            match name {
                Some(name) if about.split(|sign: char| !sign.is_ascii_alphanumeric()).all(|own| own != bare) => {
                    words.push(word.replace(bare, name.as_str()));
                    named.push(name);
                }
                _ => words.push(word.to_owned()),
            }
        }
        *text = words.join(" ");
        // Some messages already contain both the name and the ID.
        for name in named {
            *text = text.replace(&format!("{name} ({name})"), name.as_str());
        }
    }

    /// Replaces the IDs in the parts of a status that quote a lower layer or another node.
    pub(super) fn replace_in_status(&self, status: &mut Status) {
        // A database balancer has its own database nodes, whose IDs are chosen by the user.
        for problem in status.problems.iter_mut().filter(|problem| !problem.code.starts_with("BALANCER_")) {
            self.replace_ids(&mut problem.message, &problem.subject);
        }
        let mut texts: Vec<&mut String> = Vec::new();
        for session in &mut status.sessions {
            texts.extend(&mut session.last_error);
        }
        for control in &mut status.controls {
            texts.extend(&mut control.last_failure);
        }
        for relay in &mut status.relays.list {
            texts.extend(relay.unreachable_from.values_mut());
            texts.push(&mut relay.reason);
        }
        texts.extend(&mut status.renewals.certificate_failure);
        for text in texts {
            self.replace_ids(text, "");
        }
    }

    /// Collects the names. Returns none if a user named something like an ID, because replacements would be ambiguous.
    fn collect(&self) -> BTreeMap<NodeId, Name> {
        let own = &self.control.node;
        let mut names = BTreeMap::new();
        names.insert(own.me, own.name.clone());
        if let Some(snapshot) = own.snapshot() {
            names.extend(snapshot.content.relays.iter().map(|(id, relay)| (*id, relay.name.clone())));
            names.extend(snapshot.content.peers.iter().map(|(id, peer)| (*id, peer.name.clone())));
        }
        let agreed = self.control.group().map(Consensus::state);
        let mut given: Vec<&Name> = Vec::new();
        if let Some(state) = &agreed {
            names.extend(state.nodes.iter().map(|(id, node)| (*id, node.name.clone())));
            given.extend(state.links.values().map(|link| &link.name));
            given.extend(state.workloads.workloads.keys());
            given.extend(state.health.servers.keys());
            for node in state.nodes.values() {
                let domain = &node.domain;
                given.extend([&domain.host, &domain.power, &domain.network, &domain.zone].into_iter().flatten());
            }
        }
        if names.values().chain(given).any(|name| parse_id(name.as_str()).is_some()) {
            return BTreeMap::new();
        }
        names
    }
}

fn parse_id(word: &str) -> Option<NodeId> {
    let id = NodeId(word.strip_prefix('n')?.parse().ok()?);
    (id.to_string() == word).then_some(id)
}
