//! UDP sockets of the simulated network.

use std::{
    collections::VecDeque,
    convert::Infallible,
    future::poll_fn,
    io::{self, IoSliceMut},
    net::{Ipv4Addr, SocketAddr},
    task::{Context, Poll, Waker},
};

use postroad_transport::network::{OnRefused, Pending, UdpSocket};
use quinn::udp::{RecvMeta, Transmit};

use super::{Host, Packet, SimNetwork, bound};

/// How many batches can be queued at one port. A real socket's 4 MiB hold about this many full batches.
const WAITING_MAX: usize = 512;

/// The receive queue of a bound address.
#[derive(Default)]
pub(crate) struct Port {
    waiting: VecDeque<Packet>,
    reader: Option<Waker>,
    /// The packets that ICMP errors have quoted. They are collected only if a task is watching for them.
    refused: Vec<Vec<u8>>,
    error_reader: Option<Waker>,
    /// Whether it closes with the node's worker.
    pub(super) is_worker_owned: bool,
}

impl Port {
    pub(super) fn new(is_worker_owned: bool) -> Self {
        Self { is_worker_owned, ..Self::default() }
    }

    /// Queues a buffer, or drops it when the port is full.
    pub(crate) fn receive(&mut self, parcel: Packet) -> Option<Waker> {
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(parcel);
        }
        self.reader.take()
    }

    pub(crate) fn refuse(&mut self, quoted: Vec<u8>) -> Option<Waker> {
        let reader = self.error_reader.clone()?;
        self.refused.push(quoted);
        Some(reader)
    }

    pub(crate) fn close(self) -> Option<Waker> {
        self.reader
    }
}

/// A bound UDP socket.
#[derive(Debug)]
pub struct SimUdpSocket {
    network: SimNetwork,
    address: SocketAddr,
    is_wildcard: bool,
}

impl SimUdpSocket {
    pub(crate) fn new(network: SimNetwork, address: SocketAddr, is_wildcard: bool) -> Self {
        Self { network, address, is_wildcard }
    }
}

impl Drop for SimUdpSocket {
    fn drop(&mut self) {
        let mut inner = self.network.fabric.lock();
        if self.network.check(&inner).is_ok() {
            inner.udp.remove(&self.address);
        }
    }
}

impl UdpSocket for SimUdpSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut inner = self.network.fabric.lock();
        self.network.check(&inner)?;
        let stride = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let to = SocketAddr::new(transmit.destination.ip().to_canonical(), transmit.destination.port());
        let source = transmit.src_ip.map_or(self.address.ip(), |ip| ip.to_canonical());
        if Host::of(source) != Some(self.network.host) {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                format!("{source} is no address of this host"),
            ));
        }
        let earlier = inner.send(SocketAddr::new(source, self.address.port()), to, transmit.contents, stride);
        drop(inner);
        if earlier {
            self.network.fabric.posted.notify_one();
        }
        Ok(())
    }

    fn poll_writable(&self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.network.fabric.lock();
        if let Err(error) = self.network.check(&inner) {
            return Poll::Ready(Err(error));
        }
        let Some(port) = bound(&mut inner.udp, self.address) else {
            return Poll::Ready(Err(io::Error::other("the socket is closed")));
        };
        let mut count = 0;
        while count < buffers.len().min(meta.len()) {
            let Some(Packet { from, to, bytes, stride }) = port.waiting.pop_front() else { break };
            let length = bytes.len().min(buffers[count].len());
            buffers[count][..length].copy_from_slice(&bytes[..length]);
            let received = &mut meta[count];
            *received = RecvMeta::default();
            received.addr = from;
            received.len = length;
            received.stride = stride.min(length);
            received.dst_ip = Some(to.ip());
            count += 1;
        }
        if count == 0 {
            port.reader = Some(context.waker().clone());
            Poll::Pending
        } else {
            Poll::Ready(Ok(count))
        }
    }

    fn watch_refused(&self, mut refused: OnRefused) -> Pending<Infallible> {
        let network = self.network.clone();
        let address = self.address;
        Box::pin(poll_fn(move |context| {
            let mut inner = network.fabric.lock();
            let is_current = network.check(&inner).is_ok();
            let Some(port) = bound(&mut inner.udp, address).filter(|_| is_current) else { return Poll::Pending };
            port.error_reader = Some(context.waker().clone());
            let packets = std::mem::take(&mut port.refused);
            drop(inner);
            for quoted in packets {
                refused(&quoted);
            }
            Poll::Pending
        }))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(if self.is_wildcard { (Ipv4Addr::UNSPECIFIED, self.address.port()).into() } else { self.address })
    }

    fn send_segments_max(&self) -> usize {
        64
    }
}
