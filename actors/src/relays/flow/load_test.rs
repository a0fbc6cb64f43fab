//! Measures a relay's throughput from this node (RP-70).
//!
//! The node acts as both ends of a few lanes. The bytes therefore take the same path as large flows, no other node is
//! involved, and no open flow has to move to the relay.

use std::{
    convert::Infallible,
    future::poll_fn,
    io::{self, IoSlice},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::{ChannelToken, LaneToken, NodeId},
    limits::{LOAD_TEST_DURATION, LOAD_TEST_LANES},
    refusal::Code,
    relays::wire::session::{NodeRequest, NodeResponse},
};
use postroad_transport::{
    network::{TcpRead, TcpStream, TcpWrite},
    node_socket::UsableChannel,
    tcp_fallback::stream::{greet_for_lane, is_joined},
};
use tokio::task::JoinSet;

use crate::{ports::sleep, relays::RelaysContext};

/// The size of one write or read.
const BLOCK_BYTES: usize = 64 << 10;

/// Why a load test failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadTestError {
    /// A relay opens a lane only alongside a channel, and the node has no channel there.
    #[error("none of this node's links has a path through the relay; try from the other end of a link")]
    NoChannel,
    #[error("the relay rejected the traffic ({0})")]
    Refused(Code),
    #[error("the relay does not respond, or its release does not support lanes")]
    Unanswered,
    /// A TCP connection to the relay failed to open or was interrupted.
    #[error("a TCP connection to the relay failed: {0}")]
    Connection(io::Error),
    #[error("timed out waiting for a response over TCP")]
    NothingArrived,
}

impl From<io::Error> for LoadTestError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

/// Sends as much as the relay accepts for [`LOAD_TEST_DURATION`], and returns the bits per second received during the
/// second half. The first half lets the connections open and ramp up.
///
/// # Errors
///
/// Fails if the lanes cannot be opened, a connection breaks, or no data arrives.
pub async fn measure(context: &Arc<RelaysContext>, relay: NodeId) -> Result<u64, LoadTestError> {
    let node = &context.node;
    let arrived = Arc::new(AtomicU64::new(0));
    let half = || sleep(&*node.clock, LOAD_TEST_DURATION / 2);
    let mut first_half = half();
    let channel = tokio::select! {
        biased;
        channel = channel_at(context, relay) => channel,
        () = &mut first_half => None,
    };
    let channel = channel.ok_or(LoadTestError::NoChannel)?;
    let mut lanes = JoinSet::new();
    for _ in 0..LOAD_TEST_LANES {
        lanes.spawn(fill_lane(Arc::clone(context), channel, Arc::clone(&arrived)));
    }
    let measured = async {
        first_half.await;
        let began = node.now();
        arrived.store(0, Ordering::Relaxed);
        half().await;
        let took_us = node.now().duration_since(began).as_micros().max(1);
        (u128::from(arrived.load(Ordering::Relaxed)) * 8_000_000 / took_us) as u64
    };
    tokio::select! {
        biased;
        Some(Ok(Err(error))) = lanes.join_next() => Err(error),
        bits = measured => if bits > 0 { Ok(bits) } else { Err(LoadTestError::NothingArrived) },
    }
}

/// Finds or requests a channel through `relay`. In a large pool a circuit has channels through only a few relays, and
/// only the dialing end can request another.
async fn channel_at(context: &RelaysContext, relay: NodeId) -> Option<UsableChannel> {
    let circuits = context.socket.circuits();
    let find =
        || circuits.iter().flat_map(|key| context.socket.usable_channels(*key)).find(|channel| channel.relay == relay);
    if find().is_none() {
        let dialled = circuits.iter().copied().find(|key| context.node.me < key.peer)?;
        context.request_channel(dialled, relay).await;
    }
    find()
}

async fn fill_lane(
    context: Arc<RelaysContext>,
    channel: UsableChannel,
    arrived: Arc<AtomicU64>,
) -> Result<Infallible, LoadTestError> {
    let session = context.session(channel.relay).ok_or(LoadTestError::Unanswered)?;
    let request = NodeRequest::LaneOpen { channel: ChannelToken(channel.token) };
    let tokens = match session.connection.call(&request, LOAD_TEST_DURATION / 2).await {
        Ok(NodeResponse::LaneAdmitted { tokens }) => tokens,
        Ok(NodeResponse::Refused(refusal)) => return Err(LoadTestError::Refused(refusal.code)),
        _ => return Err(LoadTestError::Unanswered),
    };
    let (mut sender, mut receiver) =
        tokio::try_join!(connect(&context, channel, tokens[0]), connect(&context, channel, tokens[1]))?;
    if !is_joined(&mut *receiver.read).await {
        return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
    }
    let ended = tokio::select! {
        biased;
        ended = receive(&mut *receiver.read, &arrived) => ended,
        ended = send(&mut *sender.write) => ended,
    };
    ended.map_err(LoadTestError::Connection)
}

async fn connect(context: &RelaysContext, channel: UsableChannel, token: LaneToken) -> io::Result<TcpStream> {
    let source = Some(context.node.settings.outbound.ip()).filter(|source| !source.is_unspecified());
    let mut tcp = context.node.network.tcp_connect_to_node(source, channel.address).await?;
    greet_for_lane(&mut *tcp.write, token).await?;
    Ok(tcp)
}

/// Like [`receive`], this yields after each block so that it does not starve the node's actors.
async fn send(write: &mut dyn TcpWrite) -> io::Result<Infallible> {
    let block = vec![0x2e; BLOCK_BYTES];
    loop {
        poll_fn(|waker| write.poll_write(waker, &[IoSlice::new(&block)])).await?;
        tokio::task::yield_now().await;
    }
}

async fn receive(read: &mut dyn TcpRead, arrived: &AtomicU64) -> io::Result<Infallible> {
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        poll_fn(|waker| read.poll_readable(waker)).await?;
        match read.try_read(&mut block) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => _ = arrived.fetch_add(bytes as u64, Ordering::Relaxed),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        tokio::task::yield_now().await;
    }
}
