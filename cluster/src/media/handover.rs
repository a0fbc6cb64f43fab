//! While a subscription moves, two media relays send its objects. This module uses the streams' headers to choose which
//! objects the viewer gets, so that none is missing and almost none is duplicated.
//!
//! The new media relay may begin in the middle of a group. So the old relay delivers up to and including that group,
//! and the new relay delivers all later groups.

use std::collections::BTreeMap;

use super::limits::SUBGROUPS_REMEMBERED;

/// The objects of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subgroup {
    pub group: u64,
    /// Which part of it.
    pub id: u64,
}

/// What becomes of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The viewer gets it.
    Forward,
    /// An earlier relay is delivering the same, and may yet fail.
    Wait,
    /// The viewer gets the same from another relay.
    Discard,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    generation: u32,
    is_complete: bool,
}

/// The streams of one subscription. Each time it is made at another relay, it gets the next *generation* number.
#[derive(Debug, Default)]
pub struct Handover {
    /// The newest generation that has sent something, and its first group.
    newest: Option<(u32, u64)>,
    /// Whether the generation before it has got beyond that group.
    has_caught_up: bool,
    deliveries: BTreeMap<Subgroup, Delivery>,
}

impl Handover {
    /// Whether a group is this generation's to deliver. For datagrams that is all there is to decide.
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

    /// A stream has begun, or is still waiting.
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

    /// A forwarded stream has ended, with its last object or before.
    pub fn end(&mut self, generation: u32, subgroup: Subgroup, is_complete: bool) {
        match self.deliveries.get_mut(&subgroup).filter(|delivery| delivery.generation == generation) {
            Some(delivery) if is_complete => delivery.is_complete = true,
            Some(_) => _ = self.deliveries.remove(&subgroup),
            None => {}
        }
    }

    /// Forgets the streams of a generation that was given up, so that they do not block those of the next one.
    pub fn forget(&mut self, generation: u32) {
        self.deliveries.retain(|_, delivery| delivery.generation != generation);
    }

    /// Whether a generation has delivered all that the next one does not.
    #[must_use]
    pub fn is_done(&self, generation: u32) -> bool {
        self.has_caught_up
            && self.newest.is_some_and(|(newest, _)| newest > generation)
            && self.deliveries.values().all(|delivery| delivery.generation != generation || delivery.is_complete)
    }
}
