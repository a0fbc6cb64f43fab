//! Starts and ends an update's relay drains in the same log entry as its phases, so that no leader can leave a drain
//! behind.

use super::{Change, ClusterState};
use crate::{
    capability::Entry,
    id::Role,
    refusal::Refusal,
    relays::drain::Drain,
    update::{UpdateAction, limits::RELAY_DRAIN_TIMEOUT},
};

impl ClusterState {
    pub(super) fn change_update(&mut self, entry: Entry, action: UpdateAction) -> Result<Change, Refusal> {
        let before = self.updates.drains();
        let change = self.apply_capability(entry, action.into())?;
        let after = self.updates.drains();
        // A drain started by an operator has a different version, and outlasts the update.
        for (relay, began) in before.iter().filter(|(relay, _)| !after.contains_key(relay)) {
            if let Some(record) = self.nodes.get_mut(relay) {
                record.drain.take_if(|drain| drain.version == *began);
            }
        }
        for relay in after.keys().filter(|relay| !before.contains_key(relay)) {
            if let Some(record) = self.nodes.get_mut(relay).filter(|record| record.roles.contains(&Role::Relay)) {
                let ends = entry.at.after(RELAY_DRAIN_TIMEOUT);
                record.drain.get_or_insert(Drain { ends, ..Drain::new(entry.version, entry.at) });
            }
        }
        Ok(change)
    }
}
