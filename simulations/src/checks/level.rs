//! Checks that the format level never decreases, and that no disk holds anything above the agreed level.
//!
//! Network messages need no check here. A node rejects a request above the level of its connection, so the run would
//! fail to converge.

use std::collections::BTreeMap;

use postroad_actors::start::NodeHandle;
use postroad_core::level::Level;

use crate::world::World;

#[derive(Debug, Default)]
pub struct LevelCheck {
    /// The highest level that any node has known.
    agreed: Level,
    /// The level of each host's snapshot, with the node's boot count at the time.
    known: BTreeMap<usize, (u32, Level)>,
}

fn running(world: &World) -> impl Iterator<Item = (usize, &NodeHandle)> {
    world.hosts.iter().enumerate().filter_map(|(index, host)| Some((index, host.node.as_ref()?)))
}

impl LevelCheck {
    /// Returns the current violations.
    pub(super) fn look(&mut self, world: &World) -> Vec<String> {
        let mut findings = Vec::new();
        self.agreed = running(world).map(|(_, node)| node.control().level()).fold(self.agreed, Ord::max);
        let common = world.common_level();
        if self.agreed > common {
            findings.push(format!("the format level is {}, but a member only supports level {common}", self.agreed));
        }
        for (index, node) in running(world) {
            let name = &node.context().name;
            let now = (
                node.relays().boots,
                node.context().snapshot().map_or(Level::FIRST, |snapshot| snapshot.content.level),
            );
            if self.known.insert(index, now).is_some_and(|before| before > now) {
                findings.push(format!("the format level of {name} fell to {}", now.1));
            }
            // A store cannot be read while it is waiting for disk space.
            if self.agreed == Level::NEWEST || node.context().store.failure().is_some() {
                continue;
            }
            // The entry that raises the level is in a log before it is agreed.
            let allowed = if node.service().is_some() { common.min(self.agreed.next()) } else { self.agreed };
            match node.stored_level() {
                Ok(stored) if stored <= allowed => {}
                found => findings.push(format!("{name} has stored {found:?} at level {}", self.agreed)),
            }
        }
        findings
    }
}

/// Whether every node is at the highest level that all of them read.
pub fn has_risen(world: &World) -> Result<(), String> {
    let common = world.common_level();
    match running(world).find(|(_, node)| node.control().level() != common) {
        Some((_, node)) => {
            Err(format!("{} is not at format level {common}, which all members support", node.context().name))
        }
        None => Ok(()),
    }
}
