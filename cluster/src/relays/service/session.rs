//! Tracks the connections and sessions on a relay, including reconnects and inactivity timeouts.

use std::collections::BTreeMap;

use postroad_core::{behavior::Turn, collect::Collect, time::MonotonicTime};

use super::{
    ActivePolicy, Connection, Effect, OutgoingRequest, Relay, ReplyTarget, RequestPurpose, Step, Timer, absent_error,
    duplicate::Precedence, ended,
};
use crate::{
    id::{Generation, NodeId, PublicKeyBytes},
    limits::{
        POLICY_TIMEOUT, RELAY_CONNECTIONS_PER_NODE_MAX, RELAY_PINGS_AFTER, RELAY_SESSIONS_MAX, RELAY_SWEEP_INTERVAL,
        REPORT_STALE, RESTART_GRACE, SESSION_PING_SECONDS_MAX,
    },
    refusal::{Refusal, code},
    relays::{session::failure::WrongKey, wire::session::NodeResponse},
};

impl Relay {
    pub(super) fn connected(
        &mut self,
        turn: Turn,
        connection: u64,
        node: NodeId,
        public: PublicKeyBytes,
        effects: &mut Vec<Effect>,
    ) {
        let siblings = self.connections.values().filter(|known| known.node == node).count();
        let full = self.connections.len() >= RELAY_SESSIONS_MAX && !self.sessions.contains_key(&node);
        if full || siblings >= RELAY_CONNECTIONS_PER_NODE_MAX || self.connections.contains_key(&connection) {
            let reason = "the relay has reached its connection limit".to_owned();
            return effects.push(Effect::CloseSession { connection, reason });
        }
        let now = turn.now;
        let known = Connection {
            node,
            public,
            session: None,
            last_activity: now,
            pinged: now,
            pings: 0,
            owed: 0,
            rare_ping_seconds: None,
        };
        self.connections.insert(connection, known);
    }

    /// Handles a ping, which announces when the next one will follow. Only an established session may use a longer
    /// interval.
    pub(super) fn pinged(&mut self, asker: ReplyTarget, seconds: u8, effects: &mut Vec<Effect>) {
        if let Some(known) = self.connections.get_mut(&asker.connection).filter(|known| known.session.is_some()) {
            known.rare_ping_seconds = (seconds > 1).then_some(seconds.min(SESSION_PING_SECONDS_MAX));
        }
        self.reply(asker.reply, NodeResponse::Done, effects);
    }

    pub(super) fn record_activity(&mut self, turn: Turn, connection: u64) {
        if let Some(known) = self.connections.get_mut(&connection) {
            known.last_activity = known.last_activity.max(turn.now);
        }
    }

    /// Handles a hello. A newer session replaces the node's older one, and any other session is rejected, unless the
    /// node runs on two machines.
    pub(super) fn hello(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
        session: Generation,
        effects: &mut Vec<Effect>,
    ) -> Step {
        let Some(known) = self.connections.get(&asker.connection) else {
            return Step::Respond(NodeResponse::Refused(ended("the session has ended")));
        };
        let node = known.node;
        let Some(held) = &self.policy else { return Step::Wait(POLICY_TIMEOUT, policy_required()) };
        let version = held.version;
        if held.policy.nodes.get(&node) != Some(&known.public) {
            return Step::Wait(POLICY_TIMEOUT, not_allowed(node));
        }
        if let Some(mine) = known.session {
            return Step::Respond(if mine == session {
                NodeResponse::Welcome { policy: version }
            } else {
                NodeResponse::Refused(ended(&format!("this session is {mine} and cannot become {session}")))
            });
        }
        match self.precedence(turn.now, node, asker.connection, session) {
            Some(Precedence::Reject(reason)) => return Step::Respond(NodeResponse::Refused(ended(&reason))),
            Some(Precedence::Regain(reason)) => {
                if let Some(old) = self.sessions.get(&node).copied() {
                    self.replace(old, reason, effects);
                }
            }
            None => {}
        }
        if let Some(old) = self.sessions.get(&node).copied() {
            let there = self.connections.get(&old).and_then(|old| old.session);
            if there >= Some(session) {
                let found = format!("{node} already has a session that is at least as new as {session}");
                effects.push(Effect::CloseSession { connection: asker.connection, reason: found.clone() });
                return Step::Respond(NodeResponse::Refused(ended(&found)));
            }
            self.record_replacement(turn.now, old, asker.connection);
            self.replace(old, format!("replaced by the node's newer session {session}"), effects);
        }
        self.sessions.insert(node, asker.connection);
        self.ended.remove(&node);
        if let Some(known) = self.connections.get_mut(&asker.connection) {
            known.session = Some(session);
        }
        self.resume_registrations(node);
        self.counters.welcomed += 1;
        self.counters.reconnects += u64::from(!self.greeted.insert(node));
        self.announce_drain(asker.connection, effects);
        self.announce_applied(asker.connection, effects);
        Step::Respond(NodeResponse::Welcome { policy: version })
    }

    /// Replaces a session. Its registrations carry over to the newer session, and its channels are closed.
    fn replace(&mut self, old: u64, reason: String, effects: &mut Vec<Effect>) {
        self.counters.replaced += 1;
        if crate::mutation::accepts_stale_goodbyes() {
            if let Some(known) = self.connections.get_mut(&old) {
                known.session = None;
                let node = known.node;
                self.channels_end(node, &reason, effects);
            }
            return;
        }
        self.leave_connection(old, &reason, effects);
        effects.push(Effect::CloseSession { connection: old, reason });
    }

    /// Handles a graceful end of a session. A goodbye from an older session is ignored.
    pub(super) fn goodbye(&mut self, turn: Turn, asker: ReplyTarget, session: Generation, effects: &mut Vec<Effect>) {
        self.reply(asker.reply, NodeResponse::Done, effects);
        let Some(known) = self.connections.get(&asker.connection) else { return };
        if known.session != Some(session) {
            return;
        }
        let node = known.node;
        self.leave_connection(asker.connection, "the node closed the session", effects);
        self.hold_registrations(node, turn.now.saturating_add(RESTART_GRACE));
        effects.push(Effect::CloseSession { connection: asker.connection, reason: "goodbye".to_owned() });
    }

    /// Handles a closed connection. If it was the node's session, all of the node's state on this relay is removed.
    pub(super) fn end(&mut self, connection: u64, reason: &str, effects: &mut Vec<Effect>) {
        let Some(known) = self.connections.get(&connection) else { return };
        let node = known.node;
        let was_session = self.sessions.get(&node) == Some(&connection);
        let was_session = was_session || crate::mutation::accepts_stale_goodbyes();
        self.leave_connection(connection, reason, effects);
        if was_session {
            self.registrations_end(node);
        }
    }

    pub(super) fn record_ended_sessions(&mut self, now: MonotonicTime) {
        for node in self.ending.drain(..).filter(|node| !self.sessions.contains_key(node)) {
            self.ended.retain(|_, at| now.duration_since(*at) < REPORT_STALE);
            self.ended.insert(node, now);
        }
    }

    /// Returns how many milliseconds ago each node lost its session. A node is listed for as long as its last report
    /// could still count as fresh.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_sessions(&self, now: MonotonicTime) -> BTreeMap<NodeId, u64> {
        let ages = self.ended.iter().map(|(node, at)| (*node, now.duration_since(*at)));
        ages.filter(|(_, age)| *age < REPORT_STALE).map(|(node, age)| (node, age.as_millis() as u64)).collect_map()
    }

    /// Forgets a connection, closes its channels and settles every request from or to it.
    fn leave_connection(&mut self, connection: u64, reason: &str, effects: &mut Vec<Effect>) {
        let Some(known) = self.connections.remove(&connection) else { return };
        self.remove_origin(connection, &known);
        if self.sessions.get(&known.node) == Some(&connection) {
            self.sessions.remove(&known.node);
            self.ending.push(known.node);
            self.channels_end(known.node, reason, effects);
        }
        let concerned = |(ask, asked): (&u64, &OutgoingRequest)| match asked.what {
            RequestPurpose::Admission { connection: consumer, reply, .. } => {
                let hit = consumer == connection || asked.connection == connection;
                hit.then_some((*ask, ReplyTarget { connection: consumer, reply }))
            }
            RequestPurpose::Offer { .. } => None,
        };
        for (ask, asker) in self.asks.iter().filter_map(concerned).collect::<Vec<_>>() {
            self.asks.remove(&ask);
            let found =
                if asker.connection == connection { "the session has ended" } else { "the target node disconnected" };
            self.settle(asker, NodeResponse::Refused(absent_error(found)), effects);
        }
        self.waiting_end(connection, effects);
    }

    /// Closes the sessions of nodes that are no longer in the policy, or are listed with a different key.
    pub(super) fn close_unauthorized(&mut self, held: &ActivePolicy, effects: &mut Vec<Effect>) {
        let is_unauthorized =
            |known: &Connection| known.session.is_some() && held.policy.nodes.get(&known.node) != Some(&known.public);
        let gone =
            self.connections.iter().filter(|(_, known)| is_unauthorized(known)).map(|(connection, _)| *connection);
        for connection in gone.collect::<Vec<_>>() {
            let reason = WrongKey::SessionClosed.to_string();
            self.end(connection, &reason, effects);
            effects.push(Effect::CloseSession { connection, reason });
        }
    }

    /// Pings inactive sessions, closes those that stay inactive (RP-33), and rejects waiting requests that have timed
    /// out.
    pub(super) fn sweep(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        self.sweeping = false;
        let dropped = self.connections.iter().filter(|(_, known)| known.drop_due(self.grace) <= turn.now);
        let dropped = dropped.map(|(connection, known)| (*connection, known.silence_max()));
        for (connection, silence) in dropped.collect::<Vec<_>>() {
            let reason = format!("received nothing from the node for {} ms", silence.as_millis());
            self.counters.dropped += 1;
            self.end(connection, &reason, effects);
            effects.push(Effect::CloseSession { connection, reason });
        }
        for (connection, known) in &mut self.connections {
            if known.ping_due().is_some_and(|due| due <= turn.now) {
                known.pinged = turn.now;
                known.pings += 1;
                effects.push(Effect::Ping { connection: *connection, sequence: known.pings });
            }
        }
        self.expire_registrations(turn.now);
        self.disconnect_drained(turn.now, effects);
        self.waiting_sweep(turn, effects);
    }

    /// Schedules the next sweep while there is anything to sweep. It runs at the earliest deadline, or sooner if a
    /// request is waiting. A session never gets a new deadline less than [`RELAY_PINGS_AFTER`] away, so the timer is
    /// never late.
    pub(super) fn schedule_sweep(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let soonest = now.saturating_add(RELAY_SWEEP_INTERVAL);
        let is_scheduled_in_time = self.sweeping && (self.waiting.is_empty() || self.next_sweep <= soonest);
        if is_scheduled_in_time || self.connections.is_empty() && self.registrations.is_empty() {
            return;
        }
        let due = self.first_deadline(now).unwrap_or(MonotonicTime(u64::MAX));
        self.sweeping = true;
        self.next_sweep = due.clamp(soonest, now.saturating_add(RELAY_PINGS_AFTER));
        let after_ms = self.next_sweep.duration_since(now).as_nanos().div_ceil(1_000_000) as u64;
        effects.push(Effect::StartTimer { timer: Timer::Sweep, after_ms });
    }

    fn first_deadline(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        if !self.waiting.is_empty() {
            return Some(now);
        }
        let sessions =
            self.connections.values().map(|known| known.ping_due().unwrap_or_else(|| known.drop_due(self.grace)));
        let held = self.registrations.values().filter_map(|known| known.held_until);
        let drain = self.policy.as_ref().and_then(|held| held.disconnects).filter(|ends| *ends > now);
        sessions.chain(held).chain(drain).min()
    }
}

// RP-62: the text is stable.
pub(super) fn policy_required() -> Refusal {
    Refusal::new(
        code::POLICY_REQUIRED,
        "policy snapshot is required: this relay has none yet",
        "The relay gets a snapshot as soon as it reaches a control node. For details: postroad relay show NAME",
    )
}

fn not_allowed(node: NodeId) -> Refusal {
    Refusal::new(
        code::SESSION_NOT_ALLOWED,
        WrongKey::SessionRefused(node).to_string(),
        "Check whether the node and the relay are up to date: postroad status",
    )
}
