//! One flow: copies between an application's TCP connection and a stream of a circuit, half-closes and resets included.
//!
//! No buffer is held while a flow is idle. An error is never forwarded as an end of file: a direction that breaks before
//! its end resets both sides, and so does dropping the flow's future.
//!
//! A direction that has ended cleanly is delivered, even if its sender is gone by then. The sender's node stops the
//! opposite direction and sends the rest. The reader's node takes that rest at once if it has room, so it soon knows whether an end of
//! file or a reset follows, however slow the reader is.
//!
//! - `counters`: what a flow has carried; `early`: its first bytes; `end`: how it ends; `last_words`: when a reset does
//! - `route`: which way its bytes take; `downstream`: how the other end joins them; `messages`: counts small ones
//! - `source`, `sink`: the application's two directions, with their credit; `backlog`: what it has not taken
//! - `turn`: how flows share a circuit that has more to send than its path takes
//! - `tether`: how a handover takes a flow off its stream; `local_end`: the application's side meanwhile

mod backlog;
mod counters;
mod downstream;
mod early;
mod end;
mod last_words;
mod local_end;
pub(crate) mod messages;
mod route;
mod sink;
mod source;
mod tether;
mod turn;

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
};

use bytes::Bytes;
use postroad_cluster::{
    limits::FLOW_READ_BYTES,
    relays::{credit::Carrier, wire::flow::ResetCode},
};
use quinn::{RecvStream, SendStream, StoppedError, VarInt};
use tokio::task::yield_now;

pub use self::{
    counters::FlowCounters,
    early::EarlyData,
    end::{FlowEnd, REQUEST_REFUSED, RESET_BY_APPLICATION, RESET_BY_NODE, is_request_refused},
    local_end::LocalEnd,
    tether::Tether,
};
use self::{
    downstream::downstream, end::tcp_reset, last_words::LastWords, route::Route, sink::Sink, source::Source, turn::Turn,
};
use crate::{
    lane::{Lane, LaneSource, OpeningLane, Sending, trunk::FlowPieces},
    network::{TcpStream, TcpWrite as _},
};

/// The sending half of a circuit's stream.
pub type Sender = SendStream;

/// The receiving half of a circuit's stream.
pub type Receiver = RecvStream;

/// How a flow has left its stream.
#[derive(Debug)]
pub enum Pumped {
    Ended(FlowEnd),
    /// A handover has ended the stream. Both ends have all that the other has sent, and the flow continues on a new
    /// one.
    Detached(Box<LocalEnd>),
    /// The other end has finished. What is pending, and the end of file, have yet to reach the application.
    Delivering(Box<LocalEnd>),
}

/// Both sides of a flow. Dropped before `done` it resets them, since quinn would finish a dropped stream as if
/// everything had been sent.
struct Sides<'a> {
    sink: &'a mut Sink,
    send: &'a mut SendStream,
    recv: &'a mut RecvStream,
    counters: &'a FlowCounters,
    code: u32,
    done: bool,
}

impl Sides<'_> {
    fn reset_stream(&mut self) {
        // An error means that the stream has ended already.
        let _ = self.send.reset(VarInt::from_u32(self.code));
        let _ = self.recv.stop(VarInt::from_u32(self.code));
    }
}

impl Drop for Sides<'_> {
    fn drop(&mut self) {
        if !self.done {
            if self.counters.is_revoked() {
                self.code = ResetCode::Revoked as u32;
            }
            self.sink.reset();
            self.reset_stream();
        }
    }
}

/// Copies until both directions have ended or failed. What comes in bulk travels on `lanes`, if there are any.
pub async fn pump(
    tcp: TcpStream,
    send: SendStream,
    recv: RecvStream,
    counters: Arc<FlowCounters>,
    lanes: Option<&dyn LaneSource>,
) -> FlowEnd {
    pump_after(tcp, send, recv, Bytes::new(), counters, lanes).await
}

/// The same, after the first bytes of the application, which were read from it already.
pub async fn pump_after(
    tcp: TcpStream,
    send: SendStream,
    recv: RecvStream,
    first: Bytes,
    counters: Arc<FlowCounters>,
    lanes: Option<&dyn LaneSource>,
) -> FlowEnd {
    match pump_tethered(LocalEnd::new(tcp), (send, recv), first, &counters, lanes, &Arc::default()).await {
        Pumped::Ended(end) => end,
        Pumped::Delivering(mut end) => Box::pin(end.finish(counters.clock())).await,
        Pumped::Detached(_) => unreachable!("nobody else has the tether"),
    }
}

/// The same, until the flow ends or `tether` takes it off its stream. One task must poll this from first to last.
pub fn pump_tethered<'a>(
    end: LocalEnd,
    (mut send, mut recv): (SendStream, RecvStream),
    first: Bytes,
    counters: &'a FlowCounters,
    lanes: Option<&'a dyn LaneSource>,
    tether: &'a Arc<Tether>,
) -> impl Future<Output = Pumped> + Send + 'a {
    // Split outside the future, which would otherwise reserve memory for both `end` and its halves.
    let last_words = LastWords::new(counters.clock(), counters.sent_bytes() > 0 || !first.is_empty());
    let (mut source, mut sink) = end.split(tether, last_words, counters);
    // As a trait object, it is compiled in this crate, which is fully optimized, and not in its caller's.
    let pumping: Pin<Box<dyn Future<Output = Pumped> + Send + 'a>> = Box::pin(async move {
        let mut sides =
            Sides { sink: &mut sink, send: &mut send, recv: &mut recv, counters, code: RESET_BY_NODE, done: false };
        poll_fn(|context| {
            tether.watch(context.waker());
            Poll::Ready(())
        })
        .await;
        let result = {
            let Sides { sink, send, recv, .. } = &mut sides;
            // Pinned here, or each idle flow's future would reserve memory for both directions twice.
            let up = pin!(async {
                let sent = async {
                    if !first.is_empty() {
                        send.write_chunk(first).await?;
                    }
                    upstream(&mut source, send, (counters, &tether.pieces), lanes).await
                };
                let Err(end) = sent.await else { return Ok(None) };
                upstream_failed(end, send, tether).map(Some)
            });
            let down = pin!(async {
                let Err(end) = downstream(recv, sink, (counters, &tether.pieces), lanes).await else { return Ok(None) };
                downstream_failed(end, recv, sink, tether).map(Some)
            });
            tokio::try_join!(biased; up, down)
        };
        let failure = match result {
            Ok((None, None)) => None,
            Ok((Some(end), None)) => Some(end),
            // The application has had its end of file, but may not have all that came before it.
            Err(end @ (FlowEnd::PeerReset(_) | FlowEnd::CircuitLost(_))) if sides.sink.is_shut => Some(end),
            Ok((_, Some(end))) | Err(end) => {
                sides.code = end.code();
                return Pumped::Ended(end);
            }
        };
        let goes_on = (failure.is_none() || !sides.sink.is_shut) && poll_fn(|_| tether.poll_is_detached()).await;
        if let Some(end) = &failure {
            sides.code = end.code();
            if goes_on {
                // A handover has ended the stream, so more was to come.
                return Pumped::Ended(end.clone());
            }
            sides.reset_stream();
        }
        sides.done = true;
        drop(sides);
        if goes_on {
            Pumped::Detached(Box::new(LocalEnd::join(source, sink, None)))
        } else if sink.is_shut && failure.is_none() {
            Pumped::Ended(FlowEnd::Finished)
        } else {
            Pumped::Delivering(Box::new(LocalEnd::join(source, sink, failure)))
        }
    });
    pumping
}

/// Handles a failure of the direction to the peer. `Ok` lets the opposite direction go on, because the peer has only
/// stopped reading. `Err` ends the flow at once.
fn upstream_failed(end: FlowEnd, send: &mut SendStream, tether: &Tether) -> Result<FlowEnd, FlowEnd> {
    if matches!(end, FlowEnd::TcpReset(_)) || tether.is_marked() {
        return Err(end);
    }
    // An error means that the stream has ended already.
    let _ = send.reset(VarInt::from_u32(end.code()));
    tether.drain();
    Ok(end)
}

/// Handles a failure of the direction to the application. `Ok` lets the opposite direction go on, because the
/// application has only stopped reading. `Err` ends the flow at once.
fn downstream_failed(end: FlowEnd, recv: &mut RecvStream, sink: &Sink, tether: &Tether) -> Result<FlowEnd, FlowEnd> {
    if !matches!(end, FlowEnd::TcpReset(_)) || !sink.is_readable() || !tether.end_unless_in_handover() {
        return Err(end);
    }
    // An error means that the stream has ended already.
    let _ = recv.stop(VarInt::from_u32(end.code()));
    Ok(end)
}

/// The other end takes no more of the stream.
fn stopped_by(code: Option<VarInt>) -> FlowEnd {
    code.map_or(FlowEnd::Finished, |code| FlowEnd::PeerReset(code.into_inner()))
}

/// From the TCP connection into the circuit, and in bulk into lanes.
async fn upstream(
    read: &mut Source,
    send: &mut SendStream,
    flow @ (counters, _): (&FlowCounters, &FlowPieces),
    lanes: Option<&dyn LaneSource>,
) -> Result<(), FlowEnd> {
    let Some(mut lane) = on_stream(read, send, flow, lanes, None).await? else { return Ok(()) };
    let Some(source) = lanes else { return Ok(()) };
    // Boxed, so that the many flows without a lane reserve no memory for this future.
    Box::pin(async move {
        loop {
            let mut sending = Sending::new(lane, counters.sent_bytes(), source.after_bytes());
            read.carrier = Carrier::Lane;
            let end = sending.carry(read, |bytes| counters.note_sent(bytes)).await?;
            read.carrier = Carrier::Circuit;
            // The flow goes on while the rest of the lane arrives, so that a planned end leaves no gap.
            let next = on_stream(read, send, flow, lanes, end.needs_successor().then(|| source.open()));
            let ((), Some(next)) = tokio::try_join!(async { Ok(sending.finish().await?) }, next)? else {
                return Ok(());
            };
            lane = next;
        }
    })
    .await
}

/// Sends on the flow's own stream and its circuit's trunk: to its end, or until it has a lane.
async fn on_stream(
    read: &mut Source,
    send: &mut SendStream,
    (counters, pieces): (&FlowCounters, &FlowPieces),
    lanes: Option<&dyn LaneSource>,
    mut opening: Option<OpeningLane>,
) -> Result<Option<Box<Lane>>, FlowEnd> {
    let mut stopped = pin!(send.stopped());
    let mut route = Route::new(counters, pieces, lanes);
    let mut turn = Turn::default();
    loop {
        tokio::select! {
            biased;
            code = &mut stopped => return Err(stopped_by(code?)),
            opened = poll_fn(|context| {
                opening.as_mut().map_or(Poll::Pending, |opening| Pin::new(opening).poll(context))
            }) => {
                if let Ok(Some(lane)) = opened {
                    return Ok(Some(lane));
                }
                opening = None;
                route.pause();
            }
            readable = poll_fn(|context| turn.poll_readable(read, context)) => {
                readable.map_err(|error| tcp_reset(&error))?;
            }
        }
        while !opening.as_ref().is_some_and(OpeningLane::is_finished) {
            let bytes = match turn.read(read, route.read_bytes()) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(tcp_reset(&error)),
            };
            let count = bytes.len();
            if count == 0 {
                drop(opening);
                return finish(send, &mut route, stopped).await.map(|()| None);
            }
            let is_on_stream = route.send(send, bytes).await?;
            counters.note_sent(count);
            if opening.is_none() && route.earns_lane(count) {
                opening = lanes.map(LaneSource::open);
            }
            if is_on_stream && count >= FLOW_READ_BYTES {
                // It fills a send by itself; a second read would leave a remainder.
                yield_now().await;
            }
            messages::note(count);
        }
    }
}

/// Says that nothing more comes, and waits until the other end has everything.
async fn finish(
    send: &mut SendStream,
    route: &mut Route<'_>,
    mut stopped: Pin<&mut impl Future<Output = Result<Option<VarInt>, StoppedError>>>,
) -> Result<(), FlowEnd> {
    let has_sent_end = route.send_end(send);
    let code = tokio::select! {
        biased;
        code = &mut stopped => code,
        () = route.settle() => {
            // An error means that the peer has stopped the stream, which `stopped` reports with its reason.
            let _ = send.finish();
            stopped.await
        }
    };
    match code?.map(VarInt::into_inner) {
        // quinn's code for a stream that its reader has dropped.
        Some(0) if has_sent_end => Ok(()),
        Some(code) => Err(FlowEnd::PeerReset(code)),
        None => Ok(()),
    }
}
