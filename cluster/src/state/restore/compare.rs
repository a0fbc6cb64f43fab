//! Finds the changes in a pre-restore snapshot that are missing from the restored state.

use postroad_core::{codec, collect::Collect};

use super::comparison::Comparison;
use crate::{
    command::evidence::{AddedLinkEnd, Evidence, JoinedLater},
    id::{Generation, LinkId, NodeId, Role},
    relays::{revocation::RevocationList, view::LinkView},
    snapshot::ActiveSnapshot,
    state::{ClusterState, capability::hooks_by_stage},
};

/// The suffix of a finding about a link that the restore brought back.
pub(super) const RESTORED_LINK_SUFFIX: &str = "and has it again";

impl ClusterState {
    /// Extracts the evidence from a snapshot, unless the latest restore is not waiting for it. The caller must have
    /// verified the snapshot's signature.
    #[must_use]
    pub fn evidence_of(&self, snapshot: &ActiveSnapshot) -> Option<Evidence> {
        let node = snapshot.header.recipient;
        let version = snapshot.header.version;
        let restore = self.restore.as_deref().filter(|restore| restore.awaits(node, version))?;
        let found = Evidence { node, version, ..Evidence::default() };
        let mut comparison = Comparison { state: self, restore, old: &snapshot.content, found };
        comparison.nodes();
        comparison.revocations();
        comparison.links();
        for hooks in hooks_by_stage() {
            hooks.compare(&mut comparison);
        }
        Some(comparison.found)
    }
}

impl Comparison<'_> {
    fn nodes(&mut self) {
        let old = self.old;
        let state = self.state;
        let me = self.found.node;
        let is_reportable = |node: &&NodeId| !state.revoked_nodes.contains(node) || self.restore.signers.contains(node);
        self.found.removed = old.revoked_nodes.iter().filter(is_reportable).copied().collect_set();
        self.found.controls = old.issuers.keys().copied().collect_set();
        let policy_keys = old.policy.iter().flat_map(|policy| &policy.nodes).map(|(node, public)| (*node, *public));
        let peer_keys = old.peers.iter().map(|(node, view)| (*node, view.public));
        self.found.keys = policy_keys.chain(peer_keys).chain([(me, old.me.public)]).collect_map();
        if !state.nodes.contains_key(&me) && !old.me.roles.contains(&Role::Control) {
            self.found.joined = Some(JoinedLater {
                name: old.me.name.clone(),
                roles: old.me.roles.clone(),
                public: old.me.public,
                advertised: old.relays.get(&me).map(|relay| relay.address.clone()),
                domain: old.me.domain.clone(),
            });
        }
        for (node, relay) in &old.relays {
            if relay.local && !state.nodes.contains_key(node) && !state.revoked_nodes.contains(node) {
                self.found.controls.insert(*node);
                self.note("node", &relay.name, "joined as a control node after the backup, and has to join again");
            }
        }
    }

    fn revocations(&mut self) {
        // The snapshot's signature covers the list.
        let list = self.old.revocations.as_ref().and_then(|signed| codec::decode::<RevocationList>(&signed.list).ok());
        for (link, revocation) in list.iter().flat_map(|list| &list.revocations.routes) {
            let Some(record) = self.state.links.get(link) else { continue };
            if revocation.below_generation == Generation(u64::MAX) {
                self.found.removed_links.insert(*link);
            } else if revocation.below_generation > record.generation {
                self.found.generations.insert(*link, revocation.below_generation);
            }
        }
    }

    fn links(&mut self) {
        let old = self.old;
        let state = self.state;
        let me = self.found.node;
        for (link, view) in old.links.iter().filter(|(link, _)| !link.carries_images()) {
            if !link.leads_to_replica() {
                self.link(*link, view);
            } else if state
                .workloads
                .workloads
                .get(&view.name)
                .is_some_and(|record| record.links_version.0 < view.generation.0)
            {
                self.found.rerouted.insert(view.name.clone());
            }
        }
        for (link, record) in state.links.iter().filter(|(_, record)| record.made <= self.restore.backup_time) {
            let is_end = record.spec.target == me || record.spec.consumers.contains_key(&me);
            if is_end && !old.links.contains_key(link) && !self.found.removed_links.contains(link) {
                self.note(
                    "link",
                    &record.name,
                    &format!("no longer had {} as an end, {RESTORED_LINK_SUFFIX}", old.me.name),
                );
            }
        }
    }

    fn link(&mut self, link: LinkId, view: &LinkView) {
        let me = self.found.node;
        let name = &self.old.me.name;
        let record = self.state.links.get(&link);
        if record.is_none() && self.state.revocations.is_revoked(link, view.generation) {
            return;
        }
        let change = |flag: String| match record {
            Some(_) => format!("was changed: {flag}"),
            None => AddedLinkEnd { link: view.name.as_str(), flag: &flag }.what(),
        };
        let spec = record.map(|record| &record.spec);
        if let Some(address) = &view.target_address
            && spec.is_none_or(|spec| (spec.target, &spec.target_address) != (me, address))
        {
            self.note("link", &view.name, &change(format!("--to {name}={address}")));
        }
        if let Some(listen) = &view.listen
            && spec.is_none_or(|spec| spec.consumers.get(&me) != Some(listen))
        {
            let quoted = view.has_http_addresses().then(|| format!("'{}'", listen.replace('\'', r"'\''")));
            self.note("link", &view.name, &change(format!("--from {name}={}", quoted.as_ref().unwrap_or(listen))));
        }
        let Some(record) = record else { return };
        if record.spec.target != self.restore.current_id(view.target)
            && let Some(target) = self.old.peers.get(&view.target)
        {
            self.note("link", &view.name, &format!("was changed: its target node was {}", target.name));
        }
        if record.spec.spread != view.spread {
            self.note("link", &view.name, &format!("was changed: --spread {}", view.spread));
        }
        if view.generation > record.generation {
            self.found.generations.insert(link, view.generation);
        }
    }
}
