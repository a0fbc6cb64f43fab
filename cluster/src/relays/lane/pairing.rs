//! Pairs up the two TCP connections of a lane on a relay. Each connection presents its own single-use token.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::{ChannelToken, LaneToken, NodeId},
    limits::{LANE_OPEN_TIMEOUT, LANES_PER_NODE_MAX, RELAY_LANES_MAX},
    refusal::{Refusal, code},
};

/// The node that requested a lane. The lane counts only against that node's limit, and ends when the channel closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The node that sends on the lane.
    pub node: NodeId,
    pub session: u64,
    /// The sender's channel to the receiver.
    pub channel: ChannelToken,
}

#[derive(Debug)]
struct Waiting<C> {
    admission: Admission,
    tokens: [LaneToken; 2],
    connections: [Option<C>; 2],
    until: MonotonicTime,
}

/// The lanes of a relay, whose connections are of type `C`.
#[derive(Debug)]
pub struct Pairing<C> {
    /// The lanes that are waiting for a connection, by the sender's token.
    waiting: BTreeMap<LaneToken, Waiting<C>>,
    /// Maps each unused token to the sender's token of the same lane.
    unused: BTreeMap<LaneToken, LaneToken>,
    /// The number of waiting and joined lanes for each node.
    by_node: BTreeMap<NodeId, usize>,
    joined: usize,
}

impl<C> Default for Pairing<C> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), unused: BTreeMap::new(), by_node: BTreeMap::new(), joined: 0 }
    }
}

impl<C> Pairing<C> {
    /// How many lanes are joined.
    #[must_use]
    pub const fn joined(&self) -> usize {
        self.joined
    }

    /// Admits a lane with two random tokens: the sender's, then the receiver's.
    pub fn admit(&mut self, now: MonotonicTime, admission: Admission, tokens: [LaneToken; 2]) -> Result<(), Refusal> {
        let own = self.by_node.get(&admission.node).copied().unwrap_or(0);
        let all = self.waiting.len() + self.joined;
        if own >= LANES_PER_NODE_MAX || all >= RELAY_LANES_MAX {
            let found = format!("the relay has {all} lanes open, {own} of them for this node");
            return Err(Refusal::new(code::TOO_MANY, found, "The flow uses another relay or stays on its circuit"));
        }
        self.by_node.insert(admission.node, own + 1);
        self.unused.extend(tokens.map(|token| (token, tokens[0])));
        let until = now.saturating_add(LANE_OPEN_TIMEOUT);
        self.waiting.insert(tokens[0], Waiting { admission, tokens, connections: [None, None], until });
        Ok(())
    }

    /// Handles a connection that presented a token. Returns the sender's and receiver's connections once both have
    /// arrived.
    pub fn arrive(&mut self, token: LaneToken, connection: C) -> Option<(Admission, [C; 2])> {
        let key = self.unused.remove(&token)?;
        let mut lane = self.waiting.remove(&key)?;
        lane.connections[usize::from(token != key)] = Some(connection);
        if let [Some(sender), Some(receiver)] = lane.connections {
            self.joined += 1;
            return Some((lane.admission, [sender, receiver]));
        }
        self.waiting.insert(key, lane);
        None
    }

    /// Records that a joined lane ended.
    pub fn ended(&mut self, admission: Admission) {
        self.joined -= 1;
        self.release(admission);
    }

    /// Drops the lanes whose ends did not both connect in time.
    pub fn expire(&mut self, now: MonotonicTime) {
        let expired: Vec<_> = self.waiting.extract_if(.., |_, lane| lane.until <= now).collect();
        for (_, lane) in expired {
            for token in lane.tokens {
                self.unused.remove(&token);
            }
            self.release(lane.admission);
        }
    }

    fn release(&mut self, admission: Admission) {
        if let Some(count @ 2..) = self.by_node.remove(&admission.node) {
            self.by_node.insert(admission.node, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicTime = MonotonicTime::ZERO;
    const ONE: Admission = Admission { node: NodeId(1), session: 1, channel: ChannelToken(7) };

    fn tokens(lane: usize) -> [LaneToken; 2] {
        [0, 1].map(|end| LaneToken(2 * lane as u64 + end))
    }

    #[test]
    fn a_token_works_once() {
        let mut pairing = Pairing::default();
        let [sender, receiver] = tokens(0);
        assert_eq!(pairing.arrive(sender, "too early"), None);
        pairing.admit(NOW, ONE, tokens(0)).unwrap();
        assert_eq!(pairing.arrive(receiver, "receiver"), None);
        assert_eq!(pairing.arrive(receiver, "replayed"), None);
        assert_eq!(pairing.arrive(sender, "sender"), Some((ONE, ["sender", "receiver"])));
        assert_eq!(tokens(0).map(|token| pairing.arrive(token, "replayed")), [None, None]);
        assert_eq!(pairing.joined(), 1);
        pairing.ended(ONE);
        assert!(pairing.by_node.is_empty() && pairing.unused.is_empty());
    }

    #[test]
    fn lanes_count_against_their_node_until_they_expire() {
        let mut pairing = Pairing::default();
        let admitted = (0..1_000).filter(|lane| pairing.admit(NOW, ONE, tokens(*lane)).is_ok()).count();
        assert_eq!(admitted, LANES_PER_NODE_MAX);
        pairing.admit(NOW, Admission { session: 2, ..ONE }, tokens(1_000)).unwrap_err();
        pairing.admit(NOW, Admission { node: NodeId(2), ..ONE }, tokens(1_000)).unwrap();
        pairing.expire(NOW.saturating_add(LANE_OPEN_TIMEOUT));
        assert_eq!(tokens(0).map(|token| pairing.arrive(token, ())), [None, None]);
        assert!(pairing.by_node.is_empty() && pairing.unused.is_empty());
    }
}
