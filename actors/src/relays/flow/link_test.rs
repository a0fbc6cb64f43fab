//! Measures a link's latency, throughput and failover without involving the target application.
//!
//! The consumer's end takes the measurements. The target node itself responds to any node that may open tunnels.

use std::{error::Error, sync::Arc, time::Duration};

pub use postroad_api::types::{Latency, RelayLoss, Throughput};
use postroad_cluster::{
    id::LinkId,
    limits::{LINK_TEST_BLOCK_DURATION, LINK_TEST_DURATION_MAX, LINK_TEST_MESSAGE_BYTES, LINK_TEST_MESSAGES_MAX},
    relays::wire::flow::LinkTestKind,
};
use postroad_core::{
    collect::StableSort,
    time::{Clock as _, MonotonicTime},
};
use postroad_transport::{
    flow::{Receiver, Sender},
    node_socket::CircuitKey,
};

use super::{
    opening::{OpenRequest, OpenTunnel},
    stream::Purpose,
};
use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::StreamGuard},
};

/// The size of each write in a throughput test.
const BLOCK_BYTES: usize = 64 << 10;

/// The interval between messages in a relay loss test.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(5);

/// How long messages are exchanged before the loss, for comparison.
const BEFORE_LOSS: Duration = Duration::from_secs(1);

/// How long they are exchanged after it.
const AFTER_LOSS: Duration = Duration::from_secs(4);

/// Why a test failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkTestError {
    /// The node has no such link.
    #[error("this node has no such link")]
    LinkAbsent,
    /// The node is not a consumer of the link.
    #[error("this node is not a consumer of the link; run the test on a consumer")]
    NotConsumer,
    /// The node holds no grant for the link yet.
    #[error("this node has no grant for the link yet")]
    GrantAbsent,
    /// The tunnel did not open, for this reason.
    #[error("{0}")]
    NotOpened(String),
    /// The flow was interrupted.
    #[error("the test was aborted: {0}")]
    Ended(Box<dyn Error + Send + Sync>),
    /// No relay carries the link's circuit.
    #[error("no relay is available for the link's circuit")]
    RelayAbsent,
    /// There is no session with the relay in use.
    #[error("there is no session with the relay in use")]
    SessionAbsent,
    /// The flow has not resumed after the loss of its relay.
    #[error("the flow did not resume in time")]
    Stalled,
    /// Bytes were lost.
    #[error("sent {sent} bytes, but {arrived} arrived")]
    Lost {
        /// Bytes that were sent.
        sent: u64,
        /// Bytes that arrived.
        arrived: u64,
    },
    /// An echoed message differed from the one that was sent.
    #[error("the echo of message {number} does not match what was sent")]
    Altered {
        /// The message's sequence number.
        number: usize,
    },
}

fn ended(error: impl Into<Box<dyn Error + Send + Sync>>) -> LinkTestError {
    LinkTestError::Ended(error.into())
}

/// The admitted stream of a test.
struct LinkTest {
    send: Sender,
    receive: Receiver,
    key: CircuitKey,
    _guard: StreamGuard,
}

async fn open(context: &Arc<RelaysContext>, link: LinkId, kind: LinkTestKind) -> Result<LinkTest, LinkTestError> {
    let view = context.link(link).ok_or(LinkTestError::LinkAbsent)?;
    if view.listen.is_none() {
        return Err(LinkTestError::NotConsumer);
    }
    let grant = view.grants.last().cloned().ok_or(LinkTestError::GrantAbsent)?;
    let opening = OpenRequest { context, link, view: &view, grant, purpose: Purpose::Test(kind) };
    let opened = opening.open(None).await.map_err(|error| LinkTestError::NotOpened(error.to_string()))?;
    let OpenTunnel { mut stream, guard, .. } = opened;
    let (send, receive) = stream.take().ok_or_else(|| ended("the stream has ended"))?;
    Ok(LinkTest { send, receive, key: guard.circuit().key, _guard: guard })
}

impl LinkTest {
    fn relay(&self, context: &RelaysContext) -> Option<String> {
        let relay = context.socket.status(self.key).ok()?.relay?;
        Some(context.relay(relay).map_or_else(|| relay.to_string(), |view| view.name.to_string()))
    }

    async fn write(&mut self, message: &[u8]) -> Result<(), LinkTestError> {
        self.send.write_all(message).await.map_err(ended)
    }

    async fn read(&mut self, message: &mut [u8]) -> Result<(), LinkTestError> {
        self.receive.read_exact(message).await.map_err(ended)
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

/// Measures latency by exchanging messages one at a time for `duration`.
///
/// # Errors
///
/// Fails if the tunnel does not open or the flow is interrupted.
pub async fn latency(context: &Arc<RelaysContext>, link: LinkId, duration: Duration) -> Result<Latency, LinkTestError> {
    let mut test = open(context, link, LinkTestKind::Echo).await?;
    let began = context.node.now();
    let duration = duration.min(LINK_TEST_DURATION_MAX);
    let mut round_trips = Vec::new();
    let mut message = [0x2e; LINK_TEST_MESSAGE_BYTES];
    while context.node.now().duration_since(began) < duration && round_trips.len() < LINK_TEST_MESSAGES_MAX {
        let sent = context.node.now();
        test.write(&message).await?;
        test.read(&mut message).await?;
        round_trips.push(micros(context.node.now().duration_since(sent)));
    }
    round_trips.stable_sort();
    let at = |percent: usize| round_trips.get((round_trips.len().max(1) - 1) * percent / 100).copied().unwrap_or(0);
    let exchanges = round_trips.len() as u64;
    Ok(Latency { exchanges, p50_us: at(50), p99_us: at(99), max_us: at(100), relay: test.relay(context) })
}

/// Sends as fast as the path allows for `duration`, and waits until all data has arrived.
///
/// # Errors
///
/// Fails if the tunnel does not open, the flow is interrupted, or bytes are lost.
pub async fn throughput(
    context: &Arc<RelaysContext>,
    link: LinkId,
    duration: Duration,
) -> Result<Throughput, LinkTestError> {
    let mut test = open(context, link, LinkTestKind::Sink).await?;
    let block = vec![0x2e; BLOCK_BYTES];
    let began = context.node.now();
    let duration = duration.min(LINK_TEST_DURATION_MAX);
    let mut sent = 0;
    while context.node.now().duration_since(began) < duration {
        test.write(&block).await?;
        sent += block.len() as u64;
    }
    test.send.finish().map_err(ended)?;
    let mut count = [0; 8];
    test.read(&mut count).await?;
    let bytes = u64::from_be_bytes(count);
    if bytes != sent {
        return Err(LinkTestError::Lost { sent, arrived: bytes });
    }
    Ok(Throughput { bytes, took_us: micros(context.node.now().duration_since(began)), relay: test.relay(context) })
}

/// Measures failover by exchanging messages while this node temporarily drops the current relay's packets.
///
/// # Errors
///
/// Fails if the test cannot run, the flow does not resume in time, or a message is lost or altered.
pub async fn relay_loss(context: &Arc<RelaysContext>, link: LinkId) -> Result<RelayLoss, LinkTestError> {
    let test = open(context, link, LinkTestKind::Echo).await?;
    let relay = test.relay(context).ok_or(LinkTestError::RelayAbsent)?;
    let address = context
        .socket
        .status(test.key)
        .ok()
        .and_then(|status| context.session(status.relay?))
        .map(|session| session.address)
        .ok_or(LinkTestError::SessionAbsent)?;
    let messages = ((BEFORE_LOSS + AFTER_LOSS).as_millis() / MESSAGE_INTERVAL.as_millis()) as usize;
    let loss_at = (BEFORE_LOSS.as_millis() / MESSAGE_INTERVAL.as_millis()) as usize;
    let sent: Arc<std::sync::Mutex<Vec<MonotonicTime>>> = Arc::default();
    let LinkTest { mut send, mut receive, key, _guard } = test;
    let sending = async {
        let began = context.node.now();
        for number in 0..messages {
            context.node.clock.sleep_until(began.saturating_add(MESSAGE_INTERVAL * number as u32)).await;
            if number == loss_at {
                context.socket.block_address(address, LINK_TEST_BLOCK_DURATION);
            }
            postroad_runtime::locks::lock(&sent).push(context.node.now());
            let message = [number as u8; LINK_TEST_MESSAGE_BYTES];
            send.write_all(&message).await.map_err(ended)?;
        }
        Ok::<_, LinkTestError>(())
    };
    let receiving = async {
        let mut round_trips = Vec::with_capacity(messages);
        let mut stall = Duration::ZERO;
        let mut last = context.node.now();
        for number in 0..messages {
            let mut message = [0; LINK_TEST_MESSAGE_BYTES];
            receive.read_exact(&mut message).await.map_err(ended)?;
            if message != [number as u8; LINK_TEST_MESSAGE_BYTES] {
                return Err(LinkTestError::Altered { number });
            }
            let now = context.node.now();
            let at = postroad_runtime::locks::lock(&sent).get(number).copied().unwrap_or(now);
            if number > 0 {
                stall = stall.max(now.duration_since(last));
            }
            last = now;
            round_trips.push(micros(now.duration_since(at)));
        }
        Ok((round_trips, stall))
    };
    let both = async { tokio::try_join!(sending, receiving) };
    let limit = sleep(&*context.node.clock, context.flow_wait() + BEFORE_LOSS + AFTER_LOSS);
    let (round_trips_us, stall) = tokio::select! {
        biased;
        done = both => done?.1,
        () = limit => return Err(LinkTestError::Stalled),
    };
    let now = context.socket.status(key).ok().and_then(|status| status.relay);
    let to = now.map(|now| context.relay(now).map_or_else(|| now.to_string(), |view| view.name.to_string()));
    Ok(RelayLoss {
        to: to.filter(|to| *to != relay),
        relay,
        stall_us: micros(stall),
        messages: messages as u64,
        interval_us: micros(MESSAGE_INTERVAL),
        loss_at: loss_at as u64,
        round_trips_us,
    })
}

/// Serves the target's end of a test until the consumer finishes, for at most [`LINK_TEST_DURATION_MAX`] plus the flow
/// wait timeout.
pub(super) async fn answer(
    context: &Arc<RelaysContext>,
    kind: LinkTestKind,
    send: &mut Sender,
    receive: &mut Receiver,
) {
    let work = async {
        let mut count = 0_u64;
        while let Ok(Some(chunk)) = receive.read_chunk(BLOCK_BYTES, true).await {
            match kind {
                LinkTestKind::Echo => send.write_chunk(chunk.bytes).await.ok()?,
                LinkTestKind::Sink => count += chunk.bytes.len() as u64,
            }
        }
        if kind == LinkTestKind::Sink {
            send.write_all(&count.to_be_bytes()).await.ok()?;
        }
        send.finish().ok()?;
        send.stopped().await.ok()
    };
    tokio::select! {
        biased;
        _ = work => {}
        () = sleep(&*context.node.clock, LINK_TEST_DURATION_MAX + context.flow_wait()) => {}
    }
}
