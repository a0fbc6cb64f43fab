//! Runs the exchange that detaches one circuit's flows from their streams. The messages are defined in
//! [`postroad_cluster::relays::wire::detach`].
//!
//! No step is ever rolled back. If the handover is canceled, the worker just ends the exchange. Flows that were stopped
//! then finish their streams and attach to new ones.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    limits::{DETACH_CHECK_INTERVAL, DETACH_MESSAGE_BYTES_MAX},
    relays::wire::detach::{DetachFrame, DetachMessage},
};
use postroad_core::{codec, collect::Collect, time::Clock};
use postroad_transport::{
    connection::CloseCode,
    flow::{Receiver, Sender},
};

use super::{
    departure::{DepartureRequest, Exchange, Progress},
    stream::{Stream, framed, read_frame},
};
use crate::{
    ports::sleep,
    relays::circuits::{Circuit, Circuits},
};

/// The stream of an exchange. Dropping it finishes the stream gracefully, so that everything written arrives.
struct Messages(Sender, Receiver);

impl Messages {
    fn new(mut stream: Stream) -> Option<Self> {
        let (send, receive) = stream.take()?;
        // Otherwise these messages would be scheduled round-robin with the data of every flow.
        send.set_priority(1).ok()?;
        Some(Self(send, receive))
    }

    async fn write(&mut self, message: &DetachMessage) -> Option<()> {
        write(&mut self.0, message).await
    }

    async fn read(&mut self) -> Option<DetachMessage> {
        read(&mut self.1).await
    }
}

async fn write(send: &mut Sender, message: &DetachMessage) -> Option<()> {
    send.write_all(&framed(&codec::encode(message))).await.ok()
}

/// Returns `None` at the end of the stream, or for an invalid message.
async fn read(receive: &mut Receiver) -> Option<DetachMessage> {
    codec::decode(&read_frame(receive, DETACH_MESSAGE_BYTES_MAX).await.ok()?).ok()
}

/// Closes the circuit when an exchange fails halfway. One end may have marked streams without the other knowing which,
/// so the end of any stream could be misread.
fn abort_exchange(circuit: &Circuit) {
    circuit.connection.close(CloseCode::Refused, "the peer aborted while flows were being detached");
    circuit.drain_flows();
}

/// Leads an exchange at the departing end.
pub(super) async fn lead(circuit: Arc<Circuit>, exchange: Arc<Exchange>, clock: Arc<dyn Clock>) {
    let holding = tokio::select! {
        biased;
        _ = exchange.request_after(DepartureRequest::Detach) => None,
        holding = hold(&circuit, &exchange, &*clock) => holding,
    };
    if let Some(mut messages) = holding {
        match stop_flows(&circuit, &mut messages).await {
            Some(()) => finish(&circuit, &exchange, &mut messages).await,
            None => abort_exchange(&circuit),
        }
    }
    exchange.reach(Progress::Unable);
}

/// Asks the other end to stop opening flows, and waits until both ends agree on the set of flows. Returns the
/// exchange's stream once the worker asks to detach the flows, or `None` if the exchange ends first.
async fn hold(circuit: &Circuit, exchange: &Exchange, clock: &dyn Clock) -> Option<Messages> {
    let opened = Stream::open(&circuit.connection, &codec::encode(&DetachFrame), std::future::pending()).await;
    let mut messages = Messages::new(opened.ok()?)?;
    // The other end accepts streams in order, so by now it has accepted every stream that this end opened.
    let DetachMessage::Holding { opened_below } = messages.read().await? else { return None };
    while !circuit.has_accepted(opened_below) && circuit.connection.close_reason().is_none() {
        sleep(clock, DETACH_CHECK_INTERVAL).await;
    }
    exchange.reach(Progress::Holding);
    (exchange.request_after(DepartureRequest::Hold).await == DepartureRequest::Detach).then_some(messages)
}

async fn stop_flows(circuit: &Circuit, messages: &mut Messages) -> Option<()> {
    let mut named = circuit.tethers();
    named.retain(|(_, tether)| tether.name());
    messages.write(&DetachMessage::Streams(named.iter().map(|(stream, _)| *stream).collect())).await?;
    let DetachMessage::Marked(marked) = messages.read().await? else { return None };
    let marked: BTreeSet<u64> = marked.into_iter().collect_set();
    for (stream, tether) in named {
        // If the other end has already finished the flow, the end of its stream is a real EOF.
        if marked.contains(&stream) && circuit.mark(stream).is_some() {
            tether.stop();
        } else {
            tether.drain();
        }
    }
    messages.write(&DetachMessage::Stop).await
}

/// Waits until both ends have detached their flows, and tells the other end if this worker is exiting.
async fn finish(circuit: &Circuit, exchange: &Exchange, messages: &mut Messages) {
    let completing = async {
        let is_complete = messages.read().await == Some(DetachMessage::Complete);
        // Wait even if the other end has left meanwhile, because the flows may already have all their bytes.
        circuit.detached().await;
        exchange.reach(if is_complete { Progress::Complete } else { Progress::Unable });
        std::future::pending().await
    };
    let request = tokio::select! {
        biased;
        request = exchange.request_after(DepartureRequest::Detach) => request,
        request = completing => request,
    };
    if request == DepartureRequest::Leave && messages.write(&DetachMessage::Leaving).await.is_some() {
        circuit.connection.closed().await;
    }
}

/// Follows an exchange that the other end of a circuit leads.
pub(super) async fn follow(circuits: &Circuits, circuit: &Circuit, stream: Stream, clock: &dyn Clock) -> Option<()> {
    let mut messages = Messages::new(stream)?;
    let hold = circuits.hold(circuit);
    messages.write(&DetachMessage::Holding { opened_below: hold.opened_below }).await?;
    let DetachMessage::Streams(streams) = messages.read().await? else { return None };
    if mark_flows(circuit, streams, &mut messages).await.is_none() {
        abort_exchange(circuit);
        return None;
    }
    // The peer's return is expected from here on, because this end may see the circuit close before it reads `Leaving`.
    circuits.expect_return(circuit.key.peer, clock.now());
    let Messages(send, receive) = &mut messages;
    let completing = async {
        circuit.detached().await;
        write(send, &DetachMessage::Complete).await;
        std::future::pending().await
    };
    let last = tokio::select! {
        biased;
        last = read(receive) => last,
        last = completing => last,
    };
    if last? == DetachMessage::Leaving {
        circuits.expect_return(circuit.key.peer, clock.now());
        circuit.connection.close(CloseCode::Done, "the peer is reloading");
    }
    Some(())
}

async fn mark_flows(circuit: &Circuit, streams: Vec<u64>, messages: &mut Messages) -> Option<()> {
    let marked = streams.into_iter().filter_map(|stream| Some((stream, circuit.mark(stream)?)));
    let (streams, tethers): (Vec<_>, Vec<_>) = marked.unzip();
    messages.write(&DetachMessage::Marked(streams)).await?;
    if messages.read().await? != DetachMessage::Stop {
        return None;
    }
    for tether in &tethers {
        tether.stop();
    }
    Some(())
}
