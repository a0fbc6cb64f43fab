//! Opens and closes channels on the relay. A channel forwards packets between two sessions for as long as a live route
//! connects their nodes.

use std::collections::BTreeSet;

use postroad_core::behavior::Turn;

use super::{
    ActivePolicy, Channel, ChannelEnd, ChannelKey, Effect, Relay, ReplyTarget, RequestPurpose, absent_error, admission,
    too_many,
};
use crate::{
    id::{ChannelToken, CircuitId, NodeId},
    limits::{CHANNEL_WAITERS_MAX, CHANNELS_PER_PAIR_MAX, SESSION_CHANNELS_MAX},
    refusal::{Refusal, code},
    relays::wire::session::{NodeResponse, RelayRequest},
};

impl Relay {
    pub(super) fn channel_open(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
        key: ChannelKey,
        peer: NodeId,
        draws: [ChannelToken; 4],
        effects: &mut Vec<Effect>,
    ) {
        let node = if key.low == peer { key.high } else { key.low };
        if let Some(known) = self.channels.get_mut(&key) {
            if known.is_open() {
                let opened = known.opened(node);
                return self.reply(asker.reply, opened, effects);
            }
            if known.waiters.len() < CHANNEL_WAITERS_MAX {
                known.waiters.push((node, asker));
                return self.defer_reply(asker);
            }
            let refusal = too_many("this channel is already being opened");
            return self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
        }
        let connection = match self.channel_check(turn, asker, key, peer, &draws) {
            Ok(connection) => connection,
            Err(refusal) => return self.reply(asker.reply, NodeResponse::Refused(refusal), effects),
        };
        let [out, inward, peer_out, peer_in] = draws;
        let ends = [
            ChannelEnd { node, connection: asker.connection, token_out: out, token_in: inward },
            ChannelEnd { node: peer, connection, token_out: peer_out, token_in: peer_in },
        ];
        self.tokens.extend(draws);
        for node in [node, peer] {
            self.channels_of.entry(node).or_default().insert(key);
        }
        // Open the switch first, because the peer may send as soon as it knows its token.
        effects.push(Effect::SwitchOpen { ends });
        let circuit = key.circuit;
        let offer = RelayRequest::ChannelOffer { circuit, peer: node, token_out: peer_out, token_in: peer_in };
        let ask = self.send_request(connection, RequestPurpose::Offer { key }, offer, effects);
        self.channels.insert(key, Channel { ends, offer: Some(ask), waiters: vec![(node, asker)] });
        self.defer_reply(asker);
    }

    /// Returns the peer's connection if a channel to it may be opened.
    fn channel_check(
        &self,
        turn: Turn,
        asker: ReplyTarget,
        key: ChannelKey,
        peer: NodeId,
        draws: &[ChannelToken; 4],
    ) -> Result<u64, Refusal> {
        let node = if key.low == peer { key.high } else { key.low };
        self.check_capacity(asker)?;
        if self.is_drained(turn.now) {
            return Err(super::drain::drained());
        }
        if !self.policy.as_ref().is_some_and(|held| held.is_allowed(node, peer)) {
            return Err(admission::mismatch(&format!("no link connects {node} and {peer}")));
        }
        let connection = self.sessions.get(&peer).copied();
        let connection = connection.ok_or_else(|| absent_error(&format!("{peer} is not connected to this relay")))?;
        let pair = ChannelKey { circuit: CircuitId(0), ..key }..=ChannelKey { circuit: CircuitId(u64::MAX), ..key };
        if self.channels.range(pair).count() >= CHANNELS_PER_PAIR_MAX {
            return Err(too_many(&format!(
                "{node} and {peer} have reached the limit of {CHANNELS_PER_PAIR_MAX} channels on this relay"
            )));
        }
        let full = |node: &NodeId| self.channels_of.get(node).map_or(0, BTreeSet::len) >= SESSION_CHANNELS_MAX;
        if let Some(node) = [node, peer].iter().find(|node| full(node)) {
            return Err(too_many(&format!(
                "{node} has reached the limit of {SESSION_CHANNELS_MAX} channels on this relay"
            )));
        }
        let fresh =
            |(index, draw): (usize, &ChannelToken)| !self.tokens.contains(draw) && !draws[..index].contains(draw);
        if draws.iter().enumerate().all(fresh) {
            return Ok(connection);
        }
        Err(Refusal::new(code::CHANNEL_CLOSED, "the randomly chosen token is already in use", "Try again"))
    }

    pub(super) fn on_offer_response(&mut self, key: ChannelKey, refusal: Option<&Refusal>, effects: &mut Vec<Effect>) {
        let Some(channel) = self.channels.get_mut(&key) else { return };
        channel.offer = None;
        let waiters = core::mem::take(&mut channel.waiters);
        let channel = channel.clone();
        if let Some(refusal) = refusal {
            self.channel_forget(key, effects);
            // A peer that timed out may still accept the offer, so tell it that the channel is gone.
            let [one, other] = channel.ends;
            if refusal.code == code::PEER_ABSENT {
                let reason = "the channel offer timed out".to_owned();
                let request = RelayRequest::ChannelClosed { circuit: key.circuit, peer: one.node, reason };
                effects.push(Effect::Notify { connection: other.connection, request });
            }
        } else {
            self.counters.channels_opened += 1;
        }
        for (node, asker) in waiters {
            let response = refusal.cloned().map_or_else(|| channel.opened(node), NodeResponse::Refused);
            self.settle(asker, response, effects);
        }
    }

    /// Closes a channel and notifies both ends, except the node `knows`, which already knows.
    pub(super) fn channel_close(
        &mut self,
        key: ChannelKey,
        knows: Option<NodeId>,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) {
        let Some(channel) = self.channel_forget(key, effects) else { return };
        if let Some(ask) = channel.offer {
            self.asks.remove(&ask);
        }
        for (_, asker) in channel.waiters {
            let refusal =
                Refusal::new(code::CHANNEL_CLOSED, format!("the channel was closed: {reason}"), "Open it again");
            self.settle(asker, NodeResponse::Refused(refusal), effects);
        }
        let [one, other] = channel.ends;
        for (end, peer) in [(one, other.node), (other, one.node)] {
            // If the channel was still opening, the requester has just received an error and needs no other notice.
            let waits = channel.offer.is_some() && end.node == one.node;
            if knows != Some(end.node) && !waits && self.connections.contains_key(&end.connection) {
                let request = RelayRequest::ChannelClosed { circuit: key.circuit, peer, reason: reason.to_owned() };
                effects.push(Effect::Notify { connection: end.connection, request });
            }
        }
    }

    fn channel_forget(&mut self, key: ChannelKey, effects: &mut Vec<Effect>) -> Option<Channel> {
        let channel = self.channels.remove(&key)?;
        for end in channel.ends {
            self.tokens.remove(&end.token_out);
            self.tokens.remove(&end.token_in);
            if let Some(keys) = self.channels_of.get_mut(&end.node) {
                keys.remove(&key);
                if keys.is_empty() {
                    self.channels_of.remove(&end.node);
                }
            }
        }
        effects.push(Effect::SwitchClose { tokens: channel.ends.map(|end| end.token_out) });
        Some(channel)
    }

    pub(super) fn channels_end(&mut self, node: NodeId, reason: &str, effects: &mut Vec<Effect>) {
        for key in self.channels_of.get(&node).cloned().unwrap_or_default() {
            self.channel_close(key, Some(node), reason, effects);
        }
    }

    /// Closes the channels whose pair is no longer connected by a live route.
    pub(super) fn close_unjoined(&mut self, held: &ActivePolicy, effects: &mut Vec<Effect>) {
        let gone = self.channels.keys().filter(|key| !held.is_allowed(key.low, key.high)).copied();
        for key in gone.collect::<Vec<_>>() {
            self.channel_close(key, None, "the last link between the two nodes was removed", effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_key_serializes_as_a_string_in_json() {
        let key = ChannelKey { low: NodeId(3), high: NodeId(7), circuit: CircuitId(u64::MAX) };
        let json = serde_json::to_string(&std::collections::BTreeMap::from([(key, 1)])).unwrap();
        assert_eq!(json, format!("{{\"3-7-{}\":1}}", u64::MAX));
        assert_eq!(serde_json::from_str::<std::collections::BTreeMap<ChannelKey, u8>>(&json).unwrap()[&key], 1);
        assert!(serde_json::from_str::<ChannelKey>("\"3-7\"").is_err());
    }
}
