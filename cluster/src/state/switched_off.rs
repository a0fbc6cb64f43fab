//! Applies an operator's declaration that hosts are powered off. Their node IDs are revoked, their records wait for new
//! hosts, and workloads stop waiting for any replicas that they ran.

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::level::Level;

use super::{Change, ClusterState};
use crate::{
    capability::Entry,
    id::NodeId,
    printable::some,
    refusal::{Refusal, code},
    workload::removal::{self, SwitchedOff},
};

/// How long a node that was removed by force may still hold a lease. The longest promise is shorter.
const REMOVED_MAY_HOLD: Duration = Duration::from_mins(1);

impl ClusterState {
    /// Each node may be a member, a placeholder that already waits for a host, or a control node that a restore
    /// revoked.
    pub(super) fn nodes_off(&mut self, entry: Entry, nodes: &BTreeSet<NodeId>) -> Result<Change, Refusal> {
        self.require_level(Level(4))?;
        if self.issuers.keys().all(|issuer| nodes.contains(issuer)) {
            return Err(Refusal::new(
                code::LAST_CONTROL,
                "this would leave no control node that can certify and sign",
                "Start one of them if you can. If all of them are lost, restore a backup, which loses all later \
                 changes: postroad recover CLUSTER --off NODE=TARGET --backups FILE",
            ));
        }
        let last_removal = self.revocations.last_of_a_node();
        let mut hosts = SwitchedOff {
            numbers: BTreeSet::new(),
            successors: BTreeSet::new(),
            follows_removal: last_removal.is_some_and(|at| entry.at.since(at) < REMOVED_MAY_HOLD),
        };
        for &node in nodes {
            if self.awaits_host(node) {
                hosts.numbers.extend(self.predecessor(node));
                hosts.successors.insert(node);
            } else if self.nodes.contains_key(&node) {
                hosts.numbers.insert(node);
                hosts.successors.insert(self.replace_with_placeholder(entry, node));
            } else if let Some(restore) = self.restore.as_ref().filter(|restore| restore.signers.contains(&node)) {
                hosts.numbers.insert(node);
                hosts.successors.extend(restore.successors.get(&node));
            }
        }
        for &number in &hosts.numbers {
            self.revocations.revoke_node(number, entry.version, entry.at);
        }
        removal::forget_switched_off(&mut self.workloads, entry, &hosts);
        let records = hosts.successors.iter().filter_map(|node| self.nodes.get(node));
        let names: Vec<&str> = records.map(|record| record.name.as_str()).collect();
        let names = if names.is_empty() { "the lost control nodes".to_owned() } else { some(names) };
        Ok(Change::made(format!("an operator has declared these hosts off: {names}")))
    }
}
