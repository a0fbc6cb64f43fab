//! Lanes through this relay: it joins the connections of their two ends, and moves bytes that it cannot read.

use std::{
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_cluster::{id::ChannelToken, relays::lane::pairing::Admission};
use postroad_core::time::Timer;
use tokio::{sync::mpsc, task::JoinSet};

use super::{Shared, add};
use crate::{
    network::{Network, Pipe, TcpRead, TcpStream},
    splice::{SpliceTimeouts, Splicer},
    tcp_fallback::stream::{ArrivingLane, LANE_JOINED},
};

/// How often tokens expire, and silent lanes are checked for whether their channel is still open.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn next_check(shared: &Shared) -> Timer {
    shared.clock.sleep_until(shared.clock.now().saturating_add(CHECK_INTERVAL))
}

/// Serves lanes until the switch ends.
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
                let Some(ArrivingLane { token, tcp }) = arrived else { return };
                if let Some((admission, ends)) = shared.lanes().arrive(token, tcp) {
                    joined.spawn(join(Arc::clone(&shared), splicer.clone(), admission, ends));
                }
            }
        }
    }
}

/// Moves bytes between both ends until one has ended, or their channel has.
async fn join(shared: Arc<Shared>, splicer: Splicer, admission: Admission, ends: [TcpStream; 2]) -> Admission {
    let channel = admission.channel;
    let [sender, receiver] = ends.map(|tcp| {
        let read = Box::new(Metered { read: tcp.read, shared: Arc::clone(&shared), channel, pause: None });
        TcpStream { read, ..tcp }
    });
    let mut path = pin!(splicer.splice(sender, receiver, vec![LANE_JOINED]).in_bulk());
    while shared.table().sender(channel.0, shared.clock.now()).is_some() {
        tokio::select! {
            biased;
            () = next_check(&shared) => {}
            _ = &mut path => break,
        }
    }
    admission
}

/// A connection that is counted as its channel, read no faster than that may send, and not at all once that is closed.
struct Metered {
    read: Box<dyn TcpRead>,
    shared: Arc<Shared>,
    channel: ChannelToken,
    pause: Option<Timer>,
}

impl Metered {
    fn meter(&mut self, read: impl FnOnce(&mut dyn TcpRead) -> io::Result<usize>) -> io::Result<usize> {
        if self.pause.is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes = read(&mut *self.read)?;
        let now = self.shared.clock.now();
        let next = self.shared.table().count_lane(self.channel.0, bytes as u64, now);
        let next = next.ok_or(io::ErrorKind::ConnectionAborted)?;
        self.pause = (next > now).then(|| self.shared.clock.sleep_until(next));
        add(&self.shared.totals.bytes, bytes);
        Ok(bytes)
    }
}

impl TcpRead for Metered {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        self.read.poll_readable(context)
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.meter(|read| read.try_read(buffer))
    }

    fn try_fill(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        self.meter(|read| read.try_fill(pipe, bytes_max))
    }
}
