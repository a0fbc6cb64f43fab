//! The byte path between two TCP connections: a client's and a node's, half-closes and resets included.
//!
//! An idle path holds no buffer. Small messages are copied through a buffer of the thread; where one read fills it,
//! bytes go through a kernel pipe instead, if the network has one. An error is never forwarded as an end of file: a
//! direction that breaks before its end resets both connections, and so does dropping the path's future. A direction that
//! has ended cleanly is delivered, even if its sender is gone by then.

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
use direction::{Broken, Direction};
use failure::Failure;
pub use suspended::Suspended;
use watch::{Place, TimeoutWatch};

/// The two connections of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The one that was accepted.
    Client,
    /// The one that was opened for it.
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

/// How a path ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpliceEnd {
    /// Both directions ended cleanly, and the kernel has accepted everything.
    Finished,
    /// This side's connection was reset or failed. The other one is reset too, unless this side had ended before.
    Reset(Side, io::ErrorKind),
    /// The other side had ended, and this one sent no byte for so long; both are reset.
    Silent(Side, Duration),
    /// The host of this side acknowledged nothing for so long while bytes were sent to it. Both are reset, unless this
    /// side had ended before.
    Unanswered(Side, Duration),
}

impl SpliceEnd {
    /// The end in one word, for counters.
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
                write!(f, "the other side had ended, and the {side} was silent for {} s", duration.as_secs())
            }
            Self::Unanswered(side, duration) => {
                write!(f, "the {side}'s host acknowledged nothing for {} s", duration.as_secs())
            }
        }
    }
}

/// What a path has carried, and how it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpliceResult {
    /// Bytes from the client to the node, including what was written first.
    pub client_bytes: u64,
    /// Bytes from the node to the client.
    pub node_bytes: u64,
    /// How it ended.
    pub end: SpliceEnd,
}

/// How long a path waits before it is given up. Both are checked four times as often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpliceTimeouts {
    /// One side has ended, the other sends nothing (DB-33).
    pub silent: Duration,
    /// Bytes were sent, and the peer's host acknowledges nothing.
    pub unanswered: Duration,
}

impl Default for SpliceTimeouts {
    fn default() -> Self {
        Self { silent: SPLICE_SILENT_TIMEOUT, unanswered: SPLICE_UNANSWERED_TIMEOUT }
    }
}

/// Shared by all paths of one node. Clones are the same.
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
    /// A splicer over these ports.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, clock: Arc<dyn Clock>, waits: SpliceTimeouts) -> Self {
        let watch = TimeoutWatch::new(Arc::clone(&clock), waits.silent.min(waits.unanswered) / 4);
        Self(Arc::new(Shared { network, clock, waits, watch }))
    }

    /// The path between two connections, within a tokio runtime. `first` is sent to the node before anything of the
    /// client, in one write. Dropping the future resets both connections.
    pub fn splice(&self, client: TcpStream, node: TcpStream, first: Vec<u8>) -> Splice {
        Splice {
            legs: Some((Leg { read: client.read, write: client.write }, Leg { read: node.read, write: node.write })),
            up: Direction::new(first),
            down: Direction::new(Vec::new()),
            watched: None,
            failure: None,
            begun: false,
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

/// A path's future. It is small, since there can be thousands of idle ones.
#[must_use = "nothing moves unless it is polled"]
pub struct Splice {
    /// Those of the client and of the node; `None` only while a suspended path is dropped.
    legs: Option<(Leg, Leg)>,
    /// From the client to the node.
    up: Direction,
    /// From the node to the client.
    down: Direction,
    /// Present while the path may have to be given up.
    watched: Option<Watched>,
    /// Present once one connection has failed, and the other may still get its bytes.
    failure: Option<Box<Failure>>,
    /// It was watched before.
    begun: bool,
    /// It was suspended before.
    is_resumed: bool,
    shared: Arc<Shared>,
    done: bool,
}

/// The state of a path between two checks of the watch.
struct Watched {
    place: Place,
    waker: Waker,
    check: u64,
    /// Bytes carried at the last check.
    bytes: u64,
    /// Since when no byte was carried.
    silent_since: MonotonicTime,
    /// Since when bytes may be unacknowledged.
    answered_at: MonotonicTime,
}

impl Splice {
    /// Makes the direction from the client use a pipe from the start, so that even its small reads are not copied.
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
                Stop::Both(end) => return Poll::Ready(path.conclude(end, end == SpliceEnd::Finished)),
                Stop::One(side, end) => path.fail(side, end, false),
                Stop::Reset(side) => path.fail(side, SpliceEnd::Reset(side, io::ErrorKind::ConnectionReset), true),
            }
        }
        path.poll_failed(context).map(|(end, is_delivered)| path.conclude(end, is_delivered))
    }
}

/// Why a path cannot go on as it is.
enum Stop {
    /// Nothing is left to deliver.
    Both(SpliceEnd),
    /// This side takes no more bytes, but may have ended cleanly before.
    One(Side, SpliceEnd),
    /// A write has found this side reset. What it has sent before can still be read.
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

    fn conclude(&mut self, end: SpliceEnd, is_delivered: bool) -> SpliceResult {
        self.done = is_delivered;
        self.end();
        SpliceResult { client_bytes: self.up.bytes, node_bytes: self.down.bytes, end }
    }

    /// Moves what can be moved, in both directions.
    fn carry(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, Stop> {
        let Self { legs: Some((client, node)), up, down, shared, is_resumed, .. } = self else {
            return Ok(Poll::Pending);
        };
        let network = &*shared.network;
        let stop = |broken: Broken, from: Side, to: Side, opposite: &Direction| match broken {
            Broken::Reading(kind) => Stop::Both(SpliceEnd::Reset(from, kind)),
            Broken::Writing(kind) if is_readable_after(kind) => Stop::reset(to),
            Broken::Writing(io::ErrorKind::ConnectionReset) if !opposite.has_read_end() => Stop::Reset(to),
            Broken::Writing(kind) if !opposite.has_read_end() => Stop::Both(SpliceEnd::Reset(to, kind)),
            Broken::Writing(kind) | Broken::Ending(kind) => Stop::One(to, SpliceEnd::Reset(to, kind)),
        };
        let upward = up.carry(context, (&mut *client.read, &mut *node.write), network, down.is_ended());
        upward.map_err(|broken| stop(broken, Side::Client, Side::Node, down))?;
        let downward = down.carry(context, (&mut *node.read, &mut *client.write), network, up.is_ended());
        downward.map_err(|broken| stop(broken, Side::Node, Side::Client, up))?;
        if up.is_ended() && down.is_ended() {
            if *is_resumed {
                // Between two processes a socket is set to reset on close, which would discard what it has yet to send.
                let _ = (client.write.poll_finish(context), node.write.poll_finish(context));
            }
            return Ok(Poll::Ready(()));
        }
        // The reset of a side that is not being read would go unnoticed.
        if !up.is_reading() && client.write.poll_closed(context).is_ready() {
            return Err(Stop::reset(Side::Client));
        }
        if !down.is_reading() && node.write.poll_closed(context).is_ready() {
            return Err(Stop::reset(Side::Node));
        }
        Ok(Poll::Pending)
    }

    /// Enters the watch when there is a reason to, and at each check looks for what must be given up.
    fn check(&mut self, context: &mut Context<'_>, carried_before: u64) -> Option<SpliceEnd> {
        let bytes = self.up.bytes + self.down.bytes;
        let half_closed = self.up.is_ended() || self.down.is_ended();
        let Some(watched) = &mut self.watched else {
            // A path that carried nothing has nothing new to be acknowledged. Each is checked once, to report that it
            // lasts.
            if half_closed || bytes != carried_before || !self.begun {
                self.begun = true;
                let now = self.shared.clock.now();
                let waker = context.waker().clone();
                let (place, check) = self.shared.watch.enter(waker.clone());
                self.watched = Some(Watched { place, waker, check, bytes, silent_since: now, answered_at: now });
            }
            return None;
        };
        let watch = &self.shared.watch;
        if watch.checks() == watched.check {
            if !watched.waker.will_wake(context.waker()) {
                watched.waker.clone_from(context.waker());
                watch.stay(watched.place, watched.waker.clone());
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
            watched.silent_since = now;
        }
        let silent = now.duration_since(watched.silent_since);
        if half_closed && silent >= self.shared.waits.silent {
            let side = if self.up.is_ended() { Side::Node } else { Side::Client };
            return Some(SpliceEnd::Silent(side, silent));
        }
        let legs = [(Side::Client, client.write.unanswered()), (Side::Node, node.write.unanswered())];
        let longest = legs.into_iter().filter_map(|(side, duration)| duration.map(|duration| (duration, side)));
        let longest = longest.max_by_key(|(duration, _)| *duration);
        match longest {
            Some((duration, side)) if duration > Duration::ZERO => {
                // The kernel counts from the last packet, which may have come long before the first unacknowledged
                // byte.
                let duration = duration.min(now.duration_since(watched.answered_at));
                if duration >= self.shared.waits.unanswered {
                    return Some(SpliceEnd::Unanswered(side, duration));
                }
            }
            _ => watched.answered_at = now,
        }
        if longest.is_none() && silent > Duration::ZERO && !half_closed {
            watch.leave(watched.place);
            self.watched = None;
        } else {
            watched.waker.clone_from(context.waker());
            watch.stay(watched.place, watched.waker.clone());
        }
        None
    }

    /// Releases what is shared, and resets what has not ended.
    fn end(&mut self) {
        if let Some(watched) = self.watched.take() {
            self.shared.watch.leave(watched.place);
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
