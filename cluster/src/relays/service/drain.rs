//! The relay's side of a drain. The relay notifies every session, rejects new tunnels, and disconnects the remaining
//! channels at the deadline.

use postroad_core::time::MonotonicTime;

use super::{Effect, Relay};
use crate::{
    refusal::{Refusal, code},
    relays::wire::session::RelayRequest,
};

impl Relay {
    /// Whether the relay is out of service.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.policy.as_ref().is_some_and(|held| held.policy.drain.is_some())
    }

    /// Whether the drain's deadline has passed, after which the relay opens no more channels.
    pub(super) fn is_drained(&self, now: MonotonicTime) -> bool {
        self.policy.as_ref().and_then(|held| held.disconnects).is_some_and(|until| until <= now)
    }

    /// Notifies a session that starts during a drain.
    pub(super) fn announce_drain(&self, connection: u64, effects: &mut Vec<Effect>) {
        if self.is_draining() {
            self.notify_session(connection, effects);
        }
    }

    /// Notifies every session that the relay started draining or is back in service.
    pub(super) fn notify_all(&self, effects: &mut Vec<Effect>) {
        for connection in self.sessions.values() {
            self.notify_session(*connection, effects);
        }
    }

    fn notify_session(&self, connection: u64, effects: &mut Vec<Effect>) {
        let Some(held) = &self.policy else { return };
        let request = RelayRequest::Drain { version: held.version, draining: held.policy.drain.is_some() };
        effects.push(Effect::Notify { connection, request });
    }

    /// Closes every channel once the drain's deadline has passed (RP-40).
    pub(super) fn disconnect_drained(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.channels.is_empty() || !self.is_drained(now) {
            return;
        }
        for key in self.channels.keys().copied().collect::<Vec<_>>() {
            self.channel_close(key, None, "the relay was drained and is closing its remaining connections", effects);
        }
    }
}

pub(super) fn draining() -> Refusal {
    Refusal::new(
        code::RELAY_DRAINING,
        "relay refuses new tunnels: it is being drained",
        "Other relays are used instead. To return this relay to service: postroad relay resume NAME",
    )
}

pub(super) fn drained() -> Refusal {
    Refusal::new(
        code::RELAY_DRAINING,
        "relay refuses new channels: its drain has timed out",
        "Other relays are used instead. To return this relay to service: postroad relay resume NAME",
    )
}
