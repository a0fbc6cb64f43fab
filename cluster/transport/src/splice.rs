//! Proxies data between a client's TCP connection and a node's TCP connection, including half-closes and resets.
//!
//! An idle splice holds no buffer. Small messages are copied through a thread-local buffer. When reads fill that
//! buffer, the data goes through a kernel pipe instead, if the network provides pipes.
//!
//! An error is never forwarded as EOF. If a direction fails before its end, both connections are reset. Dropping the
//! future also resets both. A direction that has ended cleanly is delivered even if its sender is gone by then.

mod direction;
mod failure;
mod suspended;
mod watch;

use std::{
    fmt,
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use postroad_cluster::limits::{SPLICE_SILENT_TIMEOUT, SPLICE_UNANSWERED_TIMEOUT};
use postroad_core::time::{Clock, MonotonicTime};

use crate::{
    delivery::is_readable_after,
    network::{Network, TcpRead, TcpStream, TcpWrite},
};
pub use direction::InTransit;
use direction::{Direction, FailedSide};
use failure::Failure;
pub use suspended::Suspended;
use watch::{Slot, TimeoutWatch};

/// The two connections of a splice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The accepted connection.
    Client,
    /// The outbound connection that was opened for the client.
    Node,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Node => "node",
        })
    }
}

/// How a splice ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpliceEnd {
    /// Both directions ended cleanly, and the kernel has accepted everything.
    Finished,
    /// This side's connection was reset or failed. The other connection is reset too, unless this side had already sent
    /// EOF.
    Reset(Side, io::ErrorKind),
    /// The other side had sent EOF, and this side then sent nothing for this long. Both connections are reset.
    Silent(Side, Duration),
    /// This side's host left data unacknowledged for this long. Both connections are reset, unless this side had
    /// already sent EOF.
    Unanswered(Side, Duration),
}

impl SpliceEnd {
    /// A one-word label, for counters.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Reset(Side::Client, _) => "client_reset",
            Self::Reset(Side::Node, _) => "node_reset",
            Self::Silent(..) => "silent",
            Self::Unanswered(..) => "unanswered",
        }
    }
}

impl fmt::Display for SpliceEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finished => f.write_str("both sides ended"),
            Self::Reset(side, kind) => write!(f, "the {side}'s connection was reset ({kind})"),
            Self::Silent(side, duration) => {
                write!(f, "the other side had closed, and the {side} sent nothing for {} s", duration.as_secs())
            }
            Self::Unanswered(side, duration) => {
                write!(f, "the {side}'s host acknowledged nothing for {} s", duration.as_secs())
            }
        }
    }
}

/// The byte counts of a splice, and how it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpliceResult {
    /// Bytes from the client to the node, including the initial `first` bytes.
    pub client_bytes: u64,
    /// Bytes from the node to the client.
    pub node_bytes: u64,
    /// How it ended.
    pub end: SpliceEnd,
}

/// The timeouts after which a splice is aborted. They are checked at a quarter of the shorter timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpliceTimeouts {
    /// The timeout after one side has sent EOF, while the other side sends nothing (DB-33).
    pub silent: Duration,
    /// The timeout for sent data that the peer's host does not acknowledge.
    pub unanswered: Duration,
}

impl Default for SpliceTimeouts {
    fn default() -> Self {
        Self { silent: SPLICE_SILENT_TIMEOUT, unanswered: SPLICE_UNANSWERED_TIMEOUT }
    }
}

/// Creates the splices of one node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Splicer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    network: Arc<dyn Network>,
    clock: Arc<dyn Clock>,
    waits: SpliceTimeouts,
    watch: TimeoutWatch,
}

impl Splicer {
    /// Creates a splicer that uses these ports.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, clock: Arc<dyn Clock>, waits: SpliceTimeouts) -> Self {
        let watch = TimeoutWatch::new(Arc::clone(&clock), waits.silent.min(waits.unanswered) / 4);
        Self(Arc::new(Shared { network, clock, waits, watch }))
    }

    /// Splices two connections. The future must run within a tokio runtime, and dropping it resets both connections.
    ///
    /// `first` is sent to the node in one write, before any data from the client.
    pub fn splice(&self, client: TcpStream, node: TcpStream, first: Vec<u8>) -> Splice {
        Splice {
            legs: Some((Leg { read: client.read, write: client.write }, Leg { read: node.read, write: node.write })),
            up: Direction::new(first),
            down: Direction::new(Vec::new()),
            watched: None,
            failure: None,
            is_monitored: false,
            is_resumed: false,
            shared: Arc::clone(&self.0),
            done: false,
        }
    }
}

struct Leg {
    read: Box<dyn TcpRead>,
    write: Box<dyn TcpWrite>,
}

/// The future that runs a splice. It is kept small because there can be thousands of idle splices.
#[must_use = "nothing moves unless it is polled"]
pub struct Splice {
    /// The client's and the node's connections. This is `None` only while a suspended splice is being dropped.
    legs: Option<(Leg, Leg)>,
    /// From the client to the node.
    up: Direction,
    /// From the node to the client.
    down: Direction,
    /// Set while the splice is being monitored for timeouts.
    watched: Option<Watched>,
    /// Set once one connection has failed while its data may still be delivered to the other.
    failure: Option<Box<Failure>>,
    /// Whether the splice has been monitored before.
    is_monitored: bool,
    /// Whether the splice was resumed after being suspended.
    is_resumed: bool,
    shared: Arc<Shared>,
    done: bool,
}

/// The state of a splice between two timeout checks.
struct Watched {
    slot: Slot,
    waker: Waker,
    check: u64,
    /// Bytes carried at the last check.
    bytes: u64,
    /// The start of the current idle period.
    idle_since: MonotonicTime,
    /// The earliest time since which data may have been unacknowledged.
    acked_at: MonotonicTime,
}

impl Splice {
    /// Makes the direction from the client use a pipe from the start, so that even small reads are not copied.
    pub(crate) const fn in_bulk(mut self) -> Self {
        self.up.is_bulk = true;
        self
    }
}

impl fmt::Debug for Splice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let up = self.up.bytes;
        let down = self.down.bytes;
        f.debug_struct("Splice").field("client_bytes", &up).field("node_bytes", &down).finish_non_exhaustive()
    }
}

impl Future for Splice {
    type Output = SpliceResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<SpliceResult> {
        let path = &mut *self;
        if path.failure.is_none() {
            let carried = path.up.bytes + path.down.bytes;
            let stop = match path.carry(context) {
                Ok(Poll::Ready(())) => Stop::Both(SpliceEnd::Finished),
                Ok(Poll::Pending) => match path.check(context, carried) {
                    Some(end @ SpliceEnd::Unanswered(side, _)) if path.sent_by(side).has_read_end() => {
                        Stop::One(side, end)
                    }
                    Some(end) => Stop::Both(end),
                    None => return Poll::Pending,
                },
                Err(stop) => stop,
            };
            match stop {
                Stop::Both(end) => return Poll::Ready(path.finish(end, end == SpliceEnd::Finished)),
                Stop::One(side, end) => path.fail(side, end, false),
                Stop::Reset(side) => path.fail(side, SpliceEnd::Reset(side, io::ErrorKind::ConnectionReset), true),
            }
        }
        path.poll_failed(context).map(|(end, is_delivered)| path.finish(end, is_delivered))
    }
}

/// Why a splice cannot continue normally.
enum Stop {
    /// Nothing is left to deliver.
    Both(SpliceEnd),
    /// This side accepts no more data, but may already have sent a clean EOF.
    One(Side, SpliceEnd),
    /// A write found that this side was reset. The data that it sent earlier can still be read.
    Reset(Side),
}

impl Stop {
    const fn reset(side: Side) -> Self {
        Self::One(side, SpliceEnd::Reset(side, io::ErrorKind::ConnectionReset))
    }
}

impl Splice {
    const fn sent_by(&self, side: Side) -> &Direction {
        match side {
            Side::Client => &self.up,
            Side::Node => &self.down,
        }
    }

    fn finish(&mut self, end: SpliceEnd, is_delivered: bool) -> SpliceResult {
        self.done = is_delivered;
        self.end();
        SpliceResult { client_bytes: self.up.bytes, node_bytes: self.down.bytes, end }
    }

    /// Moves as much data as possible in both directions.
    fn carry(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, Stop> {
        let Self { legs: Some((client, node)), up, down, shared, is_resumed, .. } = self else {
            return Ok(Poll::Pending);
        };
        let network = &*shared.network;
        let stop = |broken: FailedSide, from: Side, to: Side, opposite: &Direction| match broken {
            FailedSide::Reading(kind) => Stop::Both(SpliceEnd::Reset(from, kind)),
            FailedSide::Writing(kind) if is_readable_after(kind) => Stop::reset(to),
            FailedSide::Writing(io::ErrorKind::ConnectionReset) if !opposite.has_read_end() => Stop::Reset(to),
            FailedSide::Writing(kind) if !opposite.has_read_end() => Stop::Both(SpliceEnd::Reset(to, kind)),
            FailedSide::Writing(kind) | FailedSide::Ending(kind) => Stop::One(to, SpliceEnd::Reset(to, kind)),
        };
        let upward = up.carry(context, (&mut *client.read, &mut *node.write), network, down.is_ended());
        upward.map_err(|broken| stop(broken, Side::Client, Side::Node, down))?;
        let downward = down.carry(context, (&mut *node.read, &mut *client.write), network, up.is_ended());
        downward.map_err(|broken| stop(broken, Side::Node, Side::Client, up))?;
        if up.is_ended() && down.is_ended() {
            if *is_resumed {
                // A socket that was passed between processes is set to reset on close, which would discard its unsent
                // data.
                let _ = (client.write.poll_finish(context), node.write.poll_finish(context));
            }
            return Ok(Poll::Ready(()));
        }
        // Poll for a reset on any side that is not being read, because it would otherwise go unnoticed.
        if !up.is_reading() && client.write.poll_closed(context).is_ready() {
            return Err(Stop::reset(Side::Client));
        }
        if !down.is_reading() && node.write.poll_closed(context).is_ready() {
            return Err(Stop::reset(Side::Node));
        }
        Ok(Poll::Pending)
    }

    /// Registers with the timeout watch when needed, and evaluates the timeouts at each of its checks.
    fn check(&mut self, context: &mut Context<'_>, carried_before: u64) -> Option<SpliceEnd> {
        let bytes = self.up.bytes + self.down.bytes;
        let half_closed = self.up.is_ended() || self.down.is_ended();
        let Some(watched) = &mut self.watched else {
            // A splice that moved no data has nothing new awaiting acknowledgment. Every splice is still checked once,
            // so that its connections get the `lasts` call.
            if half_closed || bytes != carried_before || !self.is_monitored {
                self.is_monitored = true;
                let now = self.shared.clock.now();
                let waker = context.waker().clone();
                let (slot, check) = self.shared.watch.register(waker.clone());
                self.watched = Some(Watched { slot, waker, check, bytes, idle_since: now, acked_at: now });
            }
            return None;
        };
        let watch = &self.shared.watch;
        if watch.checks() == watched.check {
            if !watched.waker.will_wake(context.waker()) {
                watched.waker.clone_from(context.waker());
                watch.reregister(watched.slot, watched.waker.clone());
            }
            return None;
        }
        let now = self.shared.clock.now();
        watched.check = watch.checks();
        let (client, node) = self.legs.as_mut()?;
        client.write.lasts();
        node.write.lasts();
        if bytes != watched.bytes {
            watched.bytes = bytes;
            watched.idle_since = now;
        }
        let idle = now.duration_since(watched.idle_since);
        if half_closed && idle >= self.shared.waits.silent {
            let side = if self.up.is_ended() { Side::Node } else { Side::Client };
            return Some(SpliceEnd::Silent(side, idle));
        }
        let legs = [(Side::Client, client.write.unanswered()), (Side::Node, node.write.unanswered())];
        let longest = legs.into_iter().filter_map(|(side, duration)| duration.map(|duration| (duration, side)));
        let longest = longest.max_by_key(|(duration, _)| *duration);
        match longest {
            Some((duration, side)) if duration > Duration::ZERO => {
                // The kernel measures from the last received packet, which may be long before the first unacknowledged
                // byte was sent.
                let duration = duration.min(now.duration_since(watched.acked_at));
                if duration >= self.shared.waits.unanswered {
                    return Some(SpliceEnd::Unanswered(side, duration));
                }
            }
            _ => watched.acked_at = now,
        }
        if longest.is_none() && idle > Duration::ZERO && !half_closed {
            watch.unregister(watched.slot);
            self.watched = None;
        } else {
            watched.waker.clone_from(context.waker());
            watch.reregister(watched.slot, watched.waker.clone());
        }
        None
    }

    /// Leaves the timeout watch, and resets both connections unless the splice finished cleanly.
    fn end(&mut self) {
        if let Some(watched) = self.watched.take() {
            self.shared.watch.unregister(watched.slot);
        }
        if let (Some((client, node)), false) = (&mut self.legs, self.done) {
            client.write.reset();
            node.write.reset();
        }
    }
}

impl Drop for Splice {
    fn drop(&mut self) {
        self.end();
    }
}
