//! The socket of a relay's own endpoint. It receives QUIC packets from the switch and sends directly on the real
//! socket.

use std::{
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use postroad_cluster::limits::RECEIVE_PAYLOADS;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};

use crate::{
    datagram_queue::DatagramQueue,
    network::UdpSocket,
    writable::{Poller, Waiters, send_in_pieces},
};

/// The socket that the endpoint of a relay uses.
#[derive(Debug)]
pub struct SwitchSocket {
    socket: Arc<dyn UdpSocket>,
    waiters: Arc<Waiters>,
    queue: DatagramQueue,
}

impl SwitchSocket {
    pub(crate) fn new(socket: Arc<dyn UdpSocket>) -> Self {
        Self { socket, waiters: Arc::default(), queue: DatagramQueue::default() }
    }

    /// Returns the `(delivered, dropped)` packet counts. Packets are dropped when the endpoint falls behind.
    pub(super) fn counters(&self) -> (u64, u64) {
        self.queue.counters()
    }

    /// Queues packets for the endpoint, or drops them if it is behind.
    pub(super) fn queue(&self, data: &[u8], meta: &RecvMeta) {
        self.queue.put(data, meta);
    }

    /// Wakes the endpoint if any packets are queued.
    pub(super) fn wake(&self) {
        self.queue.wake();
    }
}

impl AsyncUdpSocket for SwitchSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller::new(Arc::clone(&self.socket), Arc::clone(&self.waiters)))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = send_in_pieces(&*self.socket, transmit);
        self.waiters.note(&sent);
        match sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            // Any other error would stop quinn's driver, so ignore it and let QUIC recover the loss.
            _ => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.queue.poll_receive(context, buffers, meta).map(Ok)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_address()
    }

    fn may_fragment(&self) -> bool {
        false
    }

    fn max_transmit_segments(&self) -> usize {
        // This is more than quinn ever uses. Sends that are too large for the host are split.
        10
    }

    fn max_receive_segments(&self) -> usize {
        RECEIVE_PAYLOADS
    }
}
