//! The state shared by a node's socket and its circuits: the underlying socket, the tick schedule and the counters.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use postroad_cluster::{id::Challenge, limits::CHALLENGE_ANSWERS_PER_SECOND};
use postroad_core::time::{Clock, MonotonicTime};
use quinn::udp::Transmit;
use tokio::sync::{Notify, mpsc};

use super::{schedule::Schedule, status::CircuitEvent};
use crate::{
    address::{canonical, for_family},
    network::UdpSocket,
    tcp_fallback::OutboundSocket,
    writable::{Waiters, send_in_pieces},
};

/// The state shared by the socket and its circuits.
#[derive(Debug)]
pub(super) struct SocketShared {
    pub(super) socket: Arc<dyn UdpSocket>,
    /// The same socket as `socket`, if it supports the TCP fallback.
    pub(super) fallback: Option<Arc<OutboundSocket>>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) ipv6: bool,
    pub(super) schedule: Schedule,
    pub(super) events: mpsc::Sender<CircuitEvent>,
    /// Notified when a circuit probes, moves, or changes its assessment of a relay.
    pub(super) paths_changed: Notify,
    pub(super) plain_lost: AtomicU64,
    pub(super) receive_errors: AtomicU64,
    pub(super) events_lost: AtomicU64,
    pub(super) unknown: AtomicU64,
    pub(super) queue_full: AtomicU64,
    pub(super) challenges: Mutex<RateLimit>,
    /// Whether any address is blocked. This flag lets packets skip the lock in the common case.
    pub(super) has_blocked_address: AtomicBool,
    pub(super) blocked_address: Mutex<Option<(SocketAddr, MonotonicTime)>>,
}

impl SocketShared {
    /// Sends one transmit. If the destination is blocked, the transmit is dropped silently, as in a network.
    pub(super) fn put(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_blocked(transmit.destination) { Ok(()) } else { send_in_pieces(&*self.socket, transmit) }
    }

    pub(super) fn is_blocked(&self, address: SocketAddr) -> bool {
        if !self.has_blocked_address.load(Ordering::Relaxed) {
            return false;
        }
        let mut blocked_address = self.blocked_address.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.clock.now();
        if blocked_address.is_none_or(|(_, until)| until <= now) {
            *blocked_address = None;
            self.has_blocked_address.store(false, Ordering::Relaxed);
        }
        blocked_address.is_some_and(|(dead, _)| dead == canonical(address))
    }

    /// Reports a relay's address challenge, unless challenges arrive faster than relays send them.
    pub(super) fn challenged(&self, from: SocketAddr, challenge: Challenge) {
        let now = self.clock.now();
        let mut challenges = self.challenges.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = challenges.take(now, CHALLENGE_ANSWERS_PER_SECOND);
        drop(challenges);
        if taken {
            self.emit(CircuitEvent::Challenged { from, challenge });
        } else {
            self.unknown.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends to a real address. The only error that it returns is `WouldBlock`.
    pub(super) fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let destination = for_family(transmit.destination, self.ipv6);
        let sent = self.put(&Transmit { destination, ..transmit.clone() });
        self.waiters.note(&sent);
        match sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            Err(_) => {
                self.plain_lost.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    pub(super) fn emit(&self, event: CircuitEvent) {
        if self.events.try_send(event).is_err() {
            self.events_lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A rate limiter with a fixed one-second window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RateLimit {
    second: u64,
    taken: u32,
}

impl RateLimit {
    pub(super) fn take(&mut self, now: MonotonicTime, max: u32) -> bool {
        let second = now.0 / 1_000_000_000;
        if self.second != second {
            *self = Self { second, taken: 0 };
        }
        self.taken += 1;
        self.taken <= max
    }
}
