//! Decides which relay's objects a viewer gets while a subscription moves between two media relays. It uses the stream
//! headers so that no object is lost and almost none is duplicated.
//!
//! The new relay may start in the middle of a group. The old relay therefore delivers up to and including that group,
//! and the new relay delivers all later groups.

use std::collections::BTreeMap;

use super::limits::SUBGROUPS_REMEMBERED;

/// The objects of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subgroup {
    pub group: u64,
    /// The subgroup id within the group.
    pub id: u64,
}

/// What to do with a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Forward it to the viewer.
    Forward,
    /// Wait, because an earlier relay is delivering the same subgroup and may still fail.
    Wait,
    /// Discard it, because the viewer gets the same subgroup from another relay.
    Discard,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    generation: u32,
    is_complete: bool,
}

/// Tracks the streams of one subscription. Each time the subscription moves to another relay, it gets the next
/// *generation* number.
#[derive(Debug, Default)]
pub struct Handover {
    /// The newest generation that has sent something, and its first group.
    newest: Option<(u32, u64)>,
    /// Whether the previous generation has advanced past that group.
    has_caught_up: bool,
    deliveries: BTreeMap<Subgroup, Delivery>,
}

impl Handover {
    /// Whether this generation is responsible for delivering a group. This is the only check that datagrams need.
    pub fn is_responsible(&mut self, generation: u32, group: u64) -> bool {
        match self.newest {
            Some((newest, first_group)) if generation < newest && group > first_group => {
                self.has_caught_up = true;
                return false;
            }
            Some((newest, _)) if generation <= newest => {}
            _ => {
                self.newest = Some((generation, group));
                self.has_caught_up = false;
            }
        }
        true
    }

    /// Decides what to do with a stream that has just started or is still waiting.
    pub fn begin(&mut self, generation: u32, subgroup: Subgroup) -> Verdict {
        if !self.is_responsible(generation, subgroup.group) {
            return Verdict::Discard;
        }
        if let Some(earlier) = self.deliveries.get(&subgroup).filter(|delivery| delivery.generation < generation) {
            return if earlier.is_complete { Verdict::Discard } else { Verdict::Wait };
        }
        self.deliveries.insert(subgroup, Delivery { generation, is_complete: false });
        if self.deliveries.len() > SUBGROUPS_REMEMBERED {
            self.deliveries.pop_first();
        }
        Verdict::Forward
    }

    /// Records that a forwarded stream ended, either completely or prematurely.
    pub fn end(&mut self, generation: u32, subgroup: Subgroup, is_complete: bool) {
        match self.deliveries.get_mut(&subgroup).filter(|delivery| delivery.generation == generation) {
            Some(delivery) if is_complete => delivery.is_complete = true,
            Some(_) => _ = self.deliveries.remove(&subgroup),
            None => {}
        }
    }

    /// Forgets the streams of an abandoned generation, so that they do not block the next generation's streams.
    pub fn forget(&mut self, generation: u32) {
        self.deliveries.retain(|_, delivery| delivery.generation != generation);
    }

    /// Whether a generation has delivered everything that the next generation will not deliver.
    #[must_use]
    pub fn is_done(&self, generation: u32) -> bool {
        self.has_caught_up
            && self.newest.is_some_and(|(newest, _)| newest > generation)
            && self.deliveries.values().all(|delivery| delivery.generation != generation || delivery.is_complete)
    }
}
