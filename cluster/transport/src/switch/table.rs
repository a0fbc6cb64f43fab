//! The switch's forwarding table, which records which session may send with each token and where the packets go.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use postroad_cluster::{
    id::Challenge,
    limits::{
        CHALLENGE_INTERVAL, CHALLENGE_TIMEOUT, CHANNEL_BURST_BYTES, CHANNEL_BYTES_PER_SECOND, SESSION_CHANNELS_MAX,
        SWITCH_LINGER,
    },
};
use postroad_core::time::MonotonicTime;

use super::{OpenChannel, OpenError, SessionCounters, SwitchCounters, SwitchDrops, SwitchSession};
use crate::address::{canonical, for_family};

/// A token bucket in bytes.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    bytes: u64,
    filled: MonotonicTime,
}

impl Bucket {
    const fn new(now: MonotonicTime) -> Self {
        Self { bytes: CHANNEL_BURST_BYTES, filled: now }
    }

    fn refill(&mut self, now: MonotonicTime) {
        let earned = now.duration_since(self.filled).as_nanos() * u128::from(CHANNEL_BYTES_PER_SECOND) / 1_000_000_000;
        if earned > 0 {
            self.bytes = CHANNEL_BURST_BYTES.min(self.bytes.saturating_add(earned.min(u128::from(u64::MAX)) as u64));
            self.filled = now;
        }
    }
}

/// An address that has been sent a challenge but is not validated yet.
#[derive(Clone, Copy, Debug)]
struct UnvalidatedAddress {
    address: SocketAddr,
    challenge: Challenge,
    sent: MonotonicTime,
}

/// How packets reach a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    /// The address to send to, in the form of the socket's family.
    pub(super) address: SocketAddr,
    /// The local IP address that the session dialed. The node, and any NAT in front of it, accepts packets only from
    /// this address.
    pub(super) dialled: Option<IpAddr>,
}

#[derive(Debug)]
struct Session {
    destination: Destination,
    /// The address that packets come from, in canonical form.
    source: SocketAddr,
    /// The address before the last migration, and the time until which it is still accepted.
    previous: Option<(SocketAddr, MonotonicTime)>,
    /// A recent source address that has not been validated.
    unvalidated: Option<UnvalidatedAddress>,
    ends: MonotonicTime,
    bucket: Bucket,
    /// When the lane bytes so far would have finished sending at the allowed rate. Lanes do not use the token bucket,
    /// because they would drain it and make the session lose packets.
    lanes_busy_until: MonotonicTime,
    channels: usize,
    counters: SessionCounters,
}

#[derive(Debug)]
struct Route {
    channel: OpenChannel,
    bucket: Bucket,
    muted: bool,
}

/// The destination of packets with one token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forwarding {
    pub(super) destination: Destination,
    pub(super) token_out: u64,
}

/// The table of a switch.
#[derive(Debug)]
pub(super) struct Table {
    ipv6: bool,
    sessions: BTreeMap<SwitchSession, Session>,
    routes: BTreeMap<u64, Route>,
    pub(super) drops: SwitchDrops,
}

impl Table {
    pub(super) const fn new(ipv6: bool) -> Self {
        Self {
            ipv6,
            sessions: BTreeMap::new(),
            routes: BTreeMap::new(),
            drops: SwitchDrops {
                unknown_token: 0,
                wrong_source: 0,
                malformed: 0,
                over_rate: 0,
                muted: 0,
                socket_full: 0,
                socket_error: 0,
                endpoint_full: 0,
            },
        }
    }

    pub(super) fn session_address(&mut self, session: SwitchSession, address: SocketAddr, now: MonotonicTime) {
        let source = canonical(address);
        let destination = for_family(address, self.ipv6);
        match self.sessions.get_mut(&session) {
            Some(session) if session.source == source => {}
            Some(session) => {
                session.unvalidated = None;
                session.previous = Some((session.source, now.saturating_add(SWITCH_LINGER)));
                session.source = source;
                session.destination.address = destination;
            }
            None => {
                let session_new = Session {
                    destination: Destination { address: destination, dialled: None },
                    source,
                    previous: None,
                    unvalidated: None,
                    ends: MonotonicTime::NEVER,
                    bucket: Bucket::new(now),
                    lanes_busy_until: now,
                    channels: 0,
                    counters: SessionCounters::default(),
                };
                self.sessions.insert(session, session_new);
            }
        }
    }

    pub(super) fn session_dialled(&mut self, session: SwitchSession, dialled: Option<IpAddr>) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.destination.dialled = dialled;
        }
    }

    /// Returns the destination and the challenge if one should be sent to a session's new address.
    pub(super) fn check_session_address(
        &mut self,
        session: SwitchSession,
        address: SocketAddr,
        challenge: Challenge,
        now: MonotonicTime,
    ) -> Option<(Destination, Challenge)> {
        let session = self.sessions.get_mut(&session)?;
        let address = canonical(address);
        if session.source == address {
            session.unvalidated = None;
            return None;
        }
        // Rate-limit challenges per session, even if its address keeps changing.
        if session.unvalidated.is_some_and(|unvalidated| now.duration_since(unvalidated.sent) < CHALLENGE_INTERVAL) {
            return None;
        }
        session.unvalidated = Some(UnvalidatedAddress { address, challenge, sent: now });
        Some((Destination { address: for_family(address, self.ipv6), ..session.destination }, challenge))
    }

    pub(super) fn confirm_session_address(
        &mut self,
        session: SwitchSession,
        challenge: Challenge,
        now: MonotonicTime,
    ) -> bool {
        let unvalidated = self.sessions.get_mut(&session).and_then(|session| {
            let fits = |unvalidated: &UnvalidatedAddress| {
                unvalidated.challenge == challenge && now.duration_since(unvalidated.sent) < CHALLENGE_TIMEOUT
            };
            session.unvalidated.filter(fits)
        });
        if let Some(UnvalidatedAddress { address, .. }) = unvalidated {
            self.session_address(session, address, now);
        }
        unvalidated.is_some()
    }

    pub(super) fn session_replaced(&mut self, session: SwitchSession, now: MonotonicTime) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.ends = session.ends.min(now.saturating_add(SWITCH_LINGER));
        }
        self.purge(now);
    }

    pub(super) fn session_closed(&mut self, session: SwitchSession) {
        self.sessions.remove(&session);
        self.forget_routes(|gone| gone == session);
    }

    /// Removes the sessions whose linger time has passed.
    fn purge(&mut self, now: MonotonicTime) {
        let before = self.sessions.len();
        self.sessions.retain(|_, session| session.ends > now);
        if self.sessions.len() < before {
            let alive: Vec<SwitchSession> = self.sessions.keys().copied().collect();
            self.forget_routes(|session| alive.binary_search(&session).is_err());
        }
    }

    fn forget_routes(&mut self, gone: impl Fn(SwitchSession) -> bool) {
        let sessions = &mut self.sessions;
        self.routes.retain(|_, route| {
            let keep = !gone(route.channel.from) && !gone(route.channel.to);
            if !keep && let Some(session) = sessions.get_mut(&route.channel.from) {
                session.channels -= 1;
            }
            keep
        });
    }

    pub(super) fn open(&mut self, channel: OpenChannel, now: MonotonicTime) -> Result<(), OpenError> {
        self.purge(now);
        if self.routes.contains_key(&channel.token) {
            return Err(OpenError::TokenTaken);
        }
        if !self.sessions.contains_key(&channel.to) {
            return Err(OpenError::SessionUnknown);
        }
        let from = self.sessions.get_mut(&channel.from).ok_or(OpenError::SessionUnknown)?;
        if from.channels >= SESSION_CHANNELS_MAX {
            return Err(OpenError::TooManyChannels);
        }
        from.channels += 1;
        self.routes.insert(channel.token, Route { channel, bucket: Bucket::new(now), muted: false });
        Ok(())
    }

    pub(super) fn close(&mut self, token: u64) -> bool {
        let Some(route) = self.routes.remove(&token) else { return false };
        if let Some(session) = self.sessions.get_mut(&route.channel.from) {
            session.channels -= 1;
        }
        true
    }

    pub(super) fn mute(&mut self, token: u64, muted: bool) -> bool {
        self.routes.get_mut(&token).map(|route| route.muted = muted).is_some()
    }

    /// Returns the destination if `packets` with `token` from `source` may pass. The packets are counted either way.
    pub(super) fn admit(
        &mut self,
        token: u64,
        source: SocketAddr,
        packets: usize,
        bytes: usize,
        now: MonotonicTime,
    ) -> Option<Forwarding> {
        let packets = packets as u64;
        let bytes = bytes as u64;
        let Some(route) = self.routes.get_mut(&token) else {
            self.drops.unknown_token += packets;
            return None;
        };
        let OpenChannel { from, to, token_out, .. } = route.channel;
        let Some(sender) = self.sessions.get_mut(&from).filter(|session| session.ends > now) else {
            self.drops.unknown_token += packets;
            return None;
        };
        let source = canonical(source);
        let previous = sender.previous.is_some_and(|(previous, until)| previous == source && now < until);
        if sender.source != source && !previous {
            self.drops.wrong_source += packets;
            return None;
        }
        if route.muted {
            self.drops.muted += packets;
            return None;
        }
        route.bucket.refill(now);
        sender.bucket.refill(now);
        if route.bucket.bytes < bytes || sender.bucket.bytes < bytes {
            self.drops.over_rate += packets;
            return None;
        }
        route.bucket.bytes -= bytes;
        sender.bucket.bytes -= bytes;
        sender.counters.packets_in += packets;
        sender.counters.bytes_in += bytes;
        let receiver = self.sessions.get_mut(&to).filter(|session| session.ends > now)?;
        receiver.counters.packets_out += packets;
        receiver.counters.bytes_out += bytes;
        Some(Forwarding { destination: receiver.destination, token_out })
    }

    /// The session that may send with `token`.
    pub(super) fn sender(&self, token: u64, now: MonotonicTime) -> Option<SwitchSession> {
        let from = self.routes.get(&token).filter(|route| !route.muted)?.channel.from;
        (self.sessions.get(&from)?.ends > now).then_some(from)
    }

    /// Counts bytes that a lane of this channel has carried. Returns when the lane may continue, or `None` if the
    /// channel is closed.
    pub(super) fn count_lane(&mut self, token: u64, bytes: u64, now: MonotonicTime) -> Option<MonotonicTime> {
        let from = self.sender(token, now)?;
        let to = self.routes.get(&token)?.channel.to;
        self.sessions.get_mut(&to)?.counters.bytes_out += bytes;
        let sender = self.sessions.get_mut(&from)?;
        sender.counters.bytes_in += bytes;
        let nanos = |bytes: u64| bytes * 1_000_000_000 / CHANNEL_BYTES_PER_SECOND;
        sender.lanes_busy_until = MonotonicTime(sender.lanes_busy_until.max(now).0 + nanos(bytes));
        Some(MonotonicTime(sender.lanes_busy_until.0.saturating_sub(nanos(CHANNEL_BURST_BYTES))))
    }

    pub(super) fn counters(&self) -> SwitchCounters {
        SwitchCounters {
            channels: self.routes.len() as u64,
            drops: self.drops,
            sessions: self.sessions.iter().map(|(session, record)| (*session, record.counters)).collect(),
            ..SwitchCounters::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const A: SwitchSession = SwitchSession(1);
    const B: SwitchSession = SwitchSession(2);

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    fn at(ms: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms))
    }

    fn table() -> Table {
        let mut table = Table::new(false);
        table.session_address(A, address(1), at(0));
        table.session_address(B, address(2), at(0));
        table.open(OpenChannel { token: 7, from: A, token_out: 8, to: B }, at(0)).unwrap();
        table
    }

    fn passes(table: &mut Table, token: u64, source: SocketAddr, now: MonotonicTime) -> bool {
        table.admit(token, source, 1, 100, now).is_some()
    }

    #[test]
    fn tokens_belong_to_a_session_and_its_address() {
        let mut table = table();
        let admitted = table.admit(7, address(1), 2, 200, at(1)).unwrap();
        assert_eq!((admitted.destination.address, admitted.token_out), (address(2), 8));
        assert!(!passes(&mut table, 9, address(1), at(1)));
        assert!(!passes(&mut table, 7, address(3), at(1)), "a token from another address must be rejected");
        assert!(!passes(&mut table, 8, address(2), at(1)), "the other direction's token must be rejected");
        assert_eq!((table.drops.unknown_token, table.drops.wrong_source), (2, 1));
        let counters = table.counters();
        assert_eq!((counters.sessions[&A].packets_in, counters.sessions[&B].bytes_out), (2, 200));
    }

    #[test]
    fn previous_address_stays_valid_for_five_seconds() {
        let mut table = table();
        table.session_address(A, address(9), at(1_000));
        assert!(passes(&mut table, 7, address(9), at(1_001)));
        assert!(passes(&mut table, 7, address(1), at(5_999)));
        assert!(!passes(&mut table, 7, address(1), at(6_000)));
    }

    #[test]
    fn new_address_is_trusted_once_it_echoes_the_challenge() {
        let mut table = table();
        let here = address(1);
        let there = address(9);
        let else_where = address(8);
        assert_eq!(
            table.check_session_address(A, here, Challenge(1), at(0)),
            None,
            "a known address needs no challenge"
        );
        let dialled = Some(IpAddr::from([10, 0, 0, 7]));
        table.session_dialled(A, dialled);
        let moved = Destination { address: there, dialled };
        assert_eq!(table.check_session_address(A, there, Challenge(2), at(10)), Some((moved, Challenge(2))));
        assert_eq!(
            table.check_session_address(A, else_where, Challenge(3), at(200)),
            None,
            "challenges should be rate limited"
        );
        assert!(!table.confirm_session_address(A, Challenge(3), at(200)), "this challenge was never sent");
        assert!(!table.confirm_session_address(B, Challenge(2), at(200)), "the challenge belongs to another session");
        assert!(
            !passes(&mut table, 7, there, at(200)) && passes(&mut table, 7, here, at(200)),
            "the new address is not trusted yet"
        );
        assert!(table.confirm_session_address(A, Challenge(2), at(200)));
        assert!(!table.confirm_session_address(A, Challenge(2), at(200)), "once");
        assert!(passes(&mut table, 7, there, at(201)) && passes(&mut table, 7, here, at(5_199)));
        // The peer's packets go there from now on.
        table.open(OpenChannel { token: 8, from: B, token_out: 7, to: A }, at(202)).unwrap();
        assert_eq!(table.admit(8, address(2), 1, 100, at(203)).unwrap().destination, moved);
        // A challenge expires, and packets from the old address cancel it.
        assert!(table.check_session_address(A, else_where, Challenge(4), at(1_000)).is_some());
        assert!(!table.confirm_session_address(A, Challenge(4), at(6_000)));
        assert!(table.check_session_address(A, else_where, Challenge(5), at(7_000)).is_some());
        assert_eq!(table.check_session_address(A, there, Challenge(6), at(7_001)), None);
        assert!(!table.confirm_session_address(A, Challenge(5), at(7_002)));
    }

    #[test]
    fn a_replaced_session_lingers_and_a_closed_one_does_not() {
        let mut table = table();
        table.session_replaced(A, at(0));
        assert!(passes(&mut table, 7, address(1), at(4_999)));
        assert!(!passes(&mut table, 7, address(1), at(5_000)));
        let mut table = self::table();
        table.session_closed(B);
        assert!(!passes(&mut table, 7, address(1), at(1)));
        assert_eq!(table.counters().channels, 0);
    }

    #[test]
    fn invalid_opens_change_nothing() {
        let mut table = table();
        let again = OpenChannel { token: 7, from: B, token_out: 1, to: A };
        assert_eq!(table.open(again, at(1)), Err(OpenError::TokenTaken));
        let nobody = OpenChannel { token: 9, from: A, token_out: 1, to: SwitchSession(5) };
        assert_eq!(table.open(nobody, at(1)), Err(OpenError::SessionUnknown));
        for token in 100..100 + SESSION_CHANNELS_MAX as u64 - 1 {
            table.open(OpenChannel { token, from: A, token_out: 1, to: B }, at(1)).unwrap();
        }
        let one_more = OpenChannel { token: 1, from: A, token_out: 1, to: B };
        assert_eq!(table.open(one_more, at(1)), Err(OpenError::TooManyChannels));
        assert!(table.close(100) && !table.close(100));
        assert_eq!(table.open(one_more, at(1)), Ok(()));
    }

    #[test]
    fn lanes_are_rate_limited_and_close_with_their_channel() {
        let mut table = table();
        assert_eq!((table.sender(7, at(0)), table.sender(99, at(0))), (Some(A), None));
        assert_eq!(table.count_lane(7, CHANNEL_BURST_BYTES, at(5)), Some(at(5)));
        assert_eq!(table.count_lane(7, CHANNEL_BYTES_PER_SECOND / 1_000, at(5)), Some(at(6)));
        assert!(passes(&mut table, 7, address(1), at(5)), "packets are still forwarded");
        table.close(7);
        assert_eq!(table.count_lane(7, 1, at(9)), None);
    }

    #[test]
    fn rates_and_mutes_are_enforced() {
        let mut table = table();
        let burst = CHANNEL_BURST_BYTES as usize;
        assert!(table.admit(7, address(1), 1, burst, at(0)).is_some());
        assert!(table.admit(7, address(1), 1, 1_000, at(0)).is_none());
        assert!(table.admit(7, address(1), 1, 1_000, at(1)).is_some());
        assert!(table.mute(7, true));
        assert!(!passes(&mut table, 7, address(1), at(50)));
        assert_eq!((table.drops.over_rate, table.drops.muted), (1, 1));
    }
}
