//! Checks that acknowledged writes survive a crash: a node's identity, its boot count and its snapshot.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::{NodeId, Version},
    limits::TIME_JUMP_MAX,
};
use postroad_core::time::{Clock as _, WallTime};

use super::{Check, CheckInput};

const CHECK: &str = "store";

#[derive(Clone, Debug)]
struct StoreState {
    node: NodeId,
    boots: u32,
    version: Option<Version>,
    /// The version at the previous check. A crash can happen between accepting a snapshot and storing it.
    stored: Option<Version>,
    wall: WallTime,
}

/// What is known of each host's disk.
#[derive(Debug, Default)]
pub struct StoreCheck {
    known: BTreeMap<usize, StoreState>,
}

impl Check for StoreCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        let CheckInput { world, findings, .. } = input;
        for (index, host) in world.hosts.iter().enumerate() {
            let Some(node) = &host.node else { continue };
            let context = node.context();
            let version = context.snapshot().map(|accepted| accepted.header.version);
            let wall = context.clock.wall();
            let before = self.known.get(&index).cloned();
            if let Some(before) = &before {
                if version < before.version && node.relays().boots == before.boots {
                    findings.add(CHECK, format!("{} went back to snapshot {version:?}", host.name));
                }
                // The time floor is stored once a minute, so a restart with a slow clock may lose up to a minute.
                let starts_behind =
                    node.relays().boots != before.boots && before.wall.since(host.clock.wall()) > TIME_JUMP_MAX;
                if wall < before.wall && !starts_behind {
                    let lost = before.wall.since(wall);
                    findings.add(CHECK, format!("the time of {} went back by {lost:?}", host.name));
                }
            }
            // A node with a full or slow disk keeps accepting snapshots, and stores them later.
            let is_writable = context.store.failure().is_none() && context.store.oldest_pending_write().is_none();
            let before = before.filter(|before| before.boots == node.relays().boots);
            let stored = before.and_then(|before| if is_writable { before.version } else { before.stored });
            self.known
                .insert(index, StoreState { node: context.me, boots: node.relays().boots, version, stored, wall });
        }
    }

    fn started(&mut self, host: usize, input: &CheckInput<'_>) {
        let CheckInput { world, findings, .. } = input;
        let Some(known) = self.known.get(&host) else { return };
        let host = &world.hosts[host];
        let Some(node) = &host.node else { return };
        let context = node.context();
        if context.me != known.node {
            findings.add(CHECK, format!("the node ID of {} changed from {} to {}", host.name, known.node, context.me));
        }
        if node.relays().boots <= known.boots {
            let now = node.relays().boots;
            let before = known.boots;
            findings.add(
                CHECK,
                format!("the boot count of {} did not increase: it was {before} and is now {now}", host.name),
            );
        }
        let version = context.snapshot().map(|accepted| accepted.header.version);
        if version < known.stored {
            findings
                .add(CHECK, format!("{} had snapshot {:?}, but restarted with {version:?}", host.name, known.stored));
        }
    }
}
