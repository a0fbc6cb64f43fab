//! The relay's side of lanes. It joins the TCP connections from both ends and forwards data that it cannot decrypt.
//!
//! If one end is the relay's own node, that node is handed the other end's connection and nothing is forwarded.

use std::{
    convert::Infallible,
    io::{self, IoSlice},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_cluster::{id::ChannelToken, relays::lane::pairing::Admission};
use postroad_core::time::Timer;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use super::{Shared, add};
use crate::{
    network::{Network, Pipe, TcpRead, TcpStream, TcpWrite},
    splice::{SpliceTimeouts, Splicer},
    tcp_fallback::stream::{ArrivingLane, LANE_JOINED, LaneConnection, announce_joined},
};

/// How often expired tokens are removed, and how often idle lanes check that their channel is still open.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn next_check(shared: &Shared) -> Timer {
    shared.clock.sleep_until(shared.clock.now().saturating_add(CHECK_INTERVAL))
}

/// Serves lanes until the switch stops.
pub(super) async fn serve(mut arriving: mpsc::Receiver<ArrivingLane>, shared: Arc<Shared>, network: Arc<dyn Network>) {
    let splicer = Splicer::new(network, Arc::clone(&shared.clock), SpliceTimeouts::default());
    let mut joined = JoinSet::new();
    let mut check = next_check(&shared);
    loop {
        tokio::select! {
            biased;
            Some(Ok(admission)) = joined.join_next() => shared.lanes().ended(admission),
            () = &mut check => {
                shared.lanes().expire(shared.clock.now());
                check = next_check(&shared);
            }
            arrived = arriving.recv() => {
                let Some(ArrivingLane { token, connection }) = arrived else { return };
                if let Some((admission, ends)) = shared.lanes().arrive(token, connection) {
                    joined.spawn(join(Arc::clone(&shared), splicer.clone(), admission, ends));
                }
            }
        }
    }
}

/// Runs a lane until one of its ends or its channel is closed.
async fn join(shared: Arc<Shared>, splicer: Splicer, admission: Admission, ends: [LaneConnection; 2]) -> Admission {
    let channel = admission.channel;
    let mut path = pin!(carry(&shared, splicer, channel, ends));
    while shared.table().sender(channel.0, shared.clock.now()).is_some() {
        tokio::select! {
            biased;
            () = next_check(&shared) => {}
            () = &mut path => break,
        }
    }
    admission
}

/// Connects the sender to the receiver, and completes when either is done. Dropping the future closes the lane.
async fn carry(shared: &Arc<Shared>, splicer: Splicer, channel: ChannelToken, ends: [LaneConnection; 2]) {
    match ends {
        [LaneConnection::Tcp(sender), LaneConnection::Tcp(receiver)] => {
            let [sender, receiver] = [sender, receiver].map(|tcp| {
                let read =
                    Box::new(MeteredRead { read: tcp.read, meter: Meter::new(shared, channel), relay_link: None });
                TcpStream { read, ..tcp }
            });
            splicer.splice(sender, receiver, vec![LANE_JOINED]).in_bulk().await;
        }
        [LaneConnection::Own(node), LaneConnection::Tcp(mut receiver)] => {
            if announce_joined(&mut *receiver.write).await.is_ok() {
                give_to_node(shared, channel, receiver, node).await;
            }
        }
        [LaneConnection::Tcp(sender), LaneConnection::Own(node)] => give_to_node(shared, channel, sender, node).await,
        // Only a faulty peer hands both tokens to this node.
        [LaneConnection::Own(_), LaneConnection::Own(_)] => {}
    }
}

/// Gives a connection to the relay's own node, and completes when the node has dropped it.
async fn give_to_node(shared: &Arc<Shared>, channel: ChannelToken, tcp: TcpStream, node: oneshot::Sender<TcpStream>) {
    let (relay_alive, relay_link) = mpsc::channel(1);
    let read =
        Box::new(MeteredRead { read: tcp.read, meter: Meter::new(shared, channel), relay_link: Some(relay_link) });
    let write = Box::new(MeteredWrite { write: tcp.write, meter: Meter::new(shared, channel) });
    if node.send(TcpStream { peer: tcp.peer, read, write }).is_ok() {
        relay_alive.closed().await;
    }
}

/// Meters one direction of a lane. It counts the bytes toward the lane's channel, enforces that channel's rate limit,
/// and fails once the channel is closed.
struct Meter {
    shared: Arc<Shared>,
    channel: ChannelToken,
    pause: Option<Timer>,
}

impl Meter {
    fn new(shared: &Arc<Shared>, channel: ChannelToken) -> Self {
        Self { shared: Arc::clone(shared), channel, pause: None }
    }

    /// Returns `Ready` once the rate limit allows more bytes.
    fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn count(&mut self, bytes: usize) -> io::Result<usize> {
        let now = self.shared.clock.now();
        let next = self.shared.table().count_lane(self.channel.0, bytes as u64, now);
        let next = next.ok_or(io::ErrorKind::ConnectionAborted)?;
        self.pause = (next > now).then(|| self.shared.clock.sleep_until(next));
        add(&self.shared.totals.bytes, bytes);
        Ok(bytes)
    }
}

/// Meters the data that a lane end sends to the relay.
struct MeteredRead {
    read: Box<dyn TcpRead>,
    meter: Meter,
    /// Set while the relay's own node is the reader. The channel closes when the relay ends the lane, and tells the
    /// relay when this reader is dropped.
    relay_link: Option<mpsc::Receiver<Infallible>>,
}

impl MeteredRead {
    fn read_by(&mut self, read: impl FnOnce(&mut dyn TcpRead) -> io::Result<usize>) -> io::Result<usize> {
        if self.meter.pause.is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes = read(&mut *self.read)?;
        self.meter.count(bytes)
    }
}

impl TcpRead for MeteredRead {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(relay_link) = &mut self.relay_link
            && relay_link.poll_recv(context).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(self.meter.poll_pause(context));
        self.read.poll_readable(context)
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_by(|read| read.try_read(buffer))
    }

    fn try_fill(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        self.read_by(|read| read.try_fill(pipe, bytes_max))
    }
}

/// Meters the data that the relay's own node sends to the other end of a lane.
struct MeteredWrite {
    write: Box<dyn TcpWrite>,
    meter: Meter,
}

impl TcpWrite for MeteredWrite {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        ready!(self.meter.poll_pause(context));
        let bytes = ready!(self.write.poll_write(context, slices))?;
        Poll::Ready(self.meter.count(bytes))
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.poll_shutdown(context)
    }

    fn reset(&mut self) {
        self.write.reset();
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.write.poll_closed(context)
    }
}
