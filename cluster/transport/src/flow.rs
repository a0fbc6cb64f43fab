//! Copies data between an application's TCP connection and a circuit stream, including half-closes and resets.
//!
//! Each such connection is a *flow*. An idle flow holds no buffer. An error is never forwarded as EOF: if a direction
//! fails before its end, both sides are reset. Dropping the flow's future also resets both sides.
//!
//! A direction that has ended cleanly is always delivered, even if its sender is gone by then. The sender's node stops
//! the opposite direction and sends the remaining bytes. The reader's node buffers them immediately if it has memory,
//! so it soon knows whether EOF or a reset follows, however slow the reader is.
//!
//! - `counters`: the bytes that a flow has carried
//! - `early`: the data that is sent while the flow opens
//! - `end`: how a flow ended
//! - `last_words`: delays a reset until the preceding data can have arrived
//! - `route`: chooses between the stream, the trunk and a lane for outgoing data
//! - `downstream`: merges the incoming data back into order
//! - `messages`: counts small messages
//! - `source`, `sink`: reading from and writing to the application, with credit
//! - `backlog`: the data that the application has not read yet
//! - `turn`: fair scheduling of the flows on a saturated circuit
//! - `tether`: how a handover detaches a flow from its stream
//! - `local_end`: the application's side of a detached flow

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
    limits::{FLOW_MESSAGE_BYTES, FLOW_READ_BYTES},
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
    downstream::downstream, end::tcp_reset, last_words::ResetDelay, route::Route, sink::Sink, source::Source,
    turn::Turn,
};
use crate::{
    lane::{Lane, LaneSource, OpeningLane, Sending, trunk::FlowPieces},
    network::{TcpStream, TcpWrite as _},
};

/// The sending half of a circuit's stream.
pub type Sender = SendStream;

/// The receiving half of a circuit's stream.
pub type Receiver = RecvStream;

/// How a flow left its stream.
#[derive(Debug)]
pub enum Pumped {
    Ended(FlowEnd),
    /// A handover ended the stream. Each end has received everything that the other sent, and the flow continues on a
    /// new stream.
    Detached(Box<LocalEnd>),
    /// The other end has finished. The pending bytes and the EOF still have to be delivered to the application.
    Delivering(Box<LocalEnd>),
}

/// Both sides of a flow. If this is dropped before `done` is set, it resets both sides, because quinn would finish a
/// dropped stream as if everything had been sent.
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

/// Copies data until both directions have ended or failed. Bulk data uses `lanes`, if available.
pub async fn pump(
    tcp: TcpStream,
    send: SendStream,
    recv: RecvStream,
    counters: Arc<FlowCounters>,
    lanes: Option<&dyn LaneSource>,
) -> FlowEnd {
    pump_after(tcp, send, recv, Bytes::new(), counters, lanes).await
}

/// Like [`pump`], but starts by sending `first`, which was already read from the application.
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

/// Like [`pump_after`], but also returns when `tether` detaches the flow from its stream. A single task must poll the
/// future from start to finish.
pub fn pump_tethered<'a>(
    end: LocalEnd,
    (mut send, mut recv): (SendStream, RecvStream),
    first: Bytes,
    counters: &'a FlowCounters,
    lanes: Option<&'a dyn LaneSource>,
    tether: &'a Arc<Tether>,
) -> impl Future<Output = Pumped> + Send + 'a {
    // Split outside the future, which would otherwise reserve memory for both `end` and its halves.
    let reset_delay = ResetDelay::new(counters.clock(), counters.sent_bytes() > 0 || !first.is_empty());
    let (mut source, mut sink) = end.split(tether, reset_delay, counters);
    // As a trait object, the future is compiled in this fully optimized crate instead of in the caller's crate.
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
            // The application has been sent EOF, but may not have received all the data before it yet.
            Err(end @ (FlowEnd::PeerReset(_) | FlowEnd::CircuitLost(_))) if sides.sink.is_shut => Some(end),
            Ok((_, Some(end))) | Err(end) => {
                sides.code = end.code();
                return Pumped::Ended(end);
            }
        };
        let is_detached = (failure.is_none() || !sides.sink.is_shut) && poll_fn(|_| tether.poll_is_detached()).await;
        if let Some(end) = &failure {
            sides.code = end.code();
            if is_detached {
                // A handover ended the stream, so the data is incomplete.
                return Pumped::Ended(end.clone());
            }
            sides.reset_stream();
        }
        sides.done = true;
        drop(sides);
        if is_detached {
            Pumped::Detached(Box::new(LocalEnd::join(source, sink, None)))
        } else if sink.is_shut && failure.is_none() {
            Pumped::Ended(FlowEnd::Finished)
        } else {
            Pumped::Delivering(Box::new(LocalEnd::join(source, sink, failure)))
        }
    });
    pumping
}

/// Handles a failure in the direction toward the peer. `Ok` lets the opposite direction continue, because the peer has
/// only stopped reading. `Err` ends the flow immediately.
fn upstream_failed(end: FlowEnd, send: &mut SendStream, tether: &Tether) -> Result<FlowEnd, FlowEnd> {
    if matches!(end, FlowEnd::TcpReset(_)) || tether.is_marked() {
        return Err(end);
    }
    // An error means that the stream has ended already.
    let _ = send.reset(VarInt::from_u32(end.code()));
    tether.drain();
    Ok(end)
}

/// Handles a failure in the direction toward the application. `Ok` lets the opposite direction continue, because the
/// application has only stopped reading. `Err` ends the flow immediately.
fn downstream_failed(end: FlowEnd, recv: &mut RecvStream, sink: &Sink, tether: &Tether) -> Result<FlowEnd, FlowEnd> {
    if !matches!(end, FlowEnd::TcpReset(_)) || !sink.is_readable() || !tether.end_unless_in_handover() {
        return Err(end);
    }
    // An error means that the stream has ended already.
    let _ = recv.stop(VarInt::from_u32(end.code()));
    Ok(end)
}

/// Returns how the flow ended when the peer stopped reading the stream.
fn stopped_by(code: Option<VarInt>) -> FlowEnd {
    code.map_or(FlowEnd::Finished, |code| FlowEnd::PeerReset(code.into_inner()))
}

/// Copies from the TCP connection to the circuit, and switches to lanes for bulk data.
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
            // Continue the flow while the lane's remaining data arrives, so that a planned lane end causes no pause.
            let next = on_stream(read, send, flow, lanes, end.needs_successor().then(|| source.open()));
            let ((), Some(next)) = tokio::try_join!(async { Ok(sending.finish().await?) }, next)? else {
                return Ok(());
            };
            lane = next;
        }
    })
    .await
}

/// Sends on the flow's own stream and its circuit's trunk until the flow ends or gets a lane.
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
            if opening.is_none() && route.qualifies_for_lane(count) {
                opening = lanes.map(LaneSource::open);
            }
            if is_on_stream && count >= FLOW_READ_BYTES {
                // This chunk fills a whole send. Yield now, because a second read would leave a partial remainder.
                yield_now().await;
            }
            messages::note(count);
            if count < FLOW_MESSAGE_BYTES {
                // A small message has usually emptied the socket, and polling is cheaper than a read that fails.
                break;
            }
        }
    }
}

/// Sends EOF and waits until the other end has received everything.
async fn finish(
    send: &mut SendStream,
    route: &mut Route<'_>,
    mut stopped: Pin<&mut impl Future<Output = Result<Option<VarInt>, StoppedError>>>,
) -> Result<(), FlowEnd> {
    let has_sent_end = route.send_end(send);
    let code = tokio::select! {
        biased;
        code = &mut stopped => code,
        () = route.wait_for_delivery() => {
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
