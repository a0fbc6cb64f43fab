//! The behavior trait: a pure state machine that turns each event into a new state and a list of effects.

use core::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use crate::time::{MonotonicTime, WallTime};

/// The time and random bits that a behavior receives with each event. They are recorded in the journal with the event,
/// so that the turn can be replayed exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct Turn {
    /// The monotonic clock.
    pub now: MonotonicTime,
    /// The wall clock.
    pub wall: WallTime,
    /// 64 random bits. Use [`Turn::random_below`] to derive numbers from them.
    pub random: u64,
}

impl Turn {
    /// Returns a random number below `bound`, which must not be 0. Use a different `salt` for each draw within a turn.
    #[must_use]
    pub const fn random_below(&self, salt: u64, bound: u64) -> u64 {
        // SplitMix64's finalizer (Steele, Lea, Flood 2014): one turn may need more than one draw.
        let mut bits = self.random ^ salt.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        bits ^= bits >> 31;
        ((bits as u128 * bound as u128) >> 64) as u64
    }
}

/// Determines how a mailbox queues an event, and what happens when the mailbox is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub enum DeliveryClass {
    /// A state update. A newer update with the same key replaces it in the queue.
    Latest {
        /// Identifies the thing whose state this is.
        key: u64,
    },
    /// A request. It is rejected with `Busy` when the mailbox is full.
    Request,
    /// A timer, an exit or the result of an effect. These have reserved capacity and are never rejected as busy.
    Internal,
}

/// Identifies a caller that is waiting for a reply. The request event carries the ID, and the reply effect returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, serde::Deserialize)]
pub struct ReplyId(pub u64);

/// An event of a behavior.
pub trait Event: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static {
    /// The kind of the event in one word, for counters and lists.
    fn kind(&self) -> &'static str;
    /// The event's delivery class.
    fn class(&self) -> DeliveryClass;
}

/// A pure state machine. It holds no clock, socket, future or closure, so it can be cloned, compared, serialized and
/// replayed.
pub trait Behavior: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The behavior's display name.
    const NAME: &'static str;
    /// The behavior's input.
    type Event: Event;
    /// The side effects that the behavior requests.
    type Effect: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static;

    /// Handles one event and appends the resulting effects to `effects`.
    fn on(&mut self, turn: Turn, event: Self::Event, effects: &mut Vec<Self::Effect>);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_below_respects_its_bound_and_varies_by_salt() {
        let turn = Turn { random: 7, ..Turn::default() };
        let draws: Vec<u64> = (0..1_000).map(|salt| turn.random_below(salt, 10)).collect();
        assert!(draws.iter().all(|draw| *draw < 10));
        assert!((0..10).all(|value| draws.contains(&value)));
        assert_eq!(turn.random_below(3, 10), turn.random_below(3, 10));
    }
}
