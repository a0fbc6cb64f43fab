//! Packet framing on a TCP connection. Each packet is preceded by its length in two bytes.

use std::{
    future::poll_fn,
    io::{self, ErrorKind, IoSlice},
    sync::{Mutex, MutexGuard, PoisonError},
};

use postroad_cluster::{
    id::LaneToken,
    limits::{TCP_PACKET_BYTES_MAX, TCP_QUEUE_BYTES},
};
use quinn::udp::Transmit;
use tokio::sync::{Notify, oneshot};

use crate::{
    network::{TcpRead, TcpStream, TcpWrite},
    packet::HEADER_BYTES,
};

/// The preamble that a client sends on a connection for packets.
const FOR_PACKETS: [u8; 16] = *b"postroad packets";

/// The preamble that a client sends on a connection for a lane, followed by the lane's token.
pub const FOR_LANE: [u8; 16] = *b"postroad lane v1";

/// The byte that a relay sends to a lane's receiver before any data from the sender.
pub(crate) const LANE_JOINED: u8 = 1;

/// What a connection is for.
#[derive(Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Packets to and from the relay.
    Packets,
    /// One end of a lane.
    Lane(LaneToken),
}

/// One end of a lane that has connected to its relay.
pub(crate) struct ArrivingLane {
    pub(crate) token: LaneToken,
    pub(crate) connection: LaneConnection,
}

/// How one end of a lane reaches its relay.
#[derive(Debug)]
pub(crate) enum LaneConnection {
    Tcp(TcpStream),
    /// The end is the relay's own node, which receives the other end's connection through this channel.
    Own(oneshot::Sender<TcpStream>),
}

/// The size of the length prefix.
const LENGTH_BYTES: usize = 2;

/// The size of a connection's read buffer.
const READ_BYTES: usize = 32 << 10;

/// The data is not a valid packet, so the other end is using a different protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Returns the first packet in `bytes`, or `None` if it is incomplete.
///
/// # Errors
/// Fails if the length is not a valid packet length.
pub fn first_packet(bytes: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    match usize::from(u16::from_be_bytes(*length)) {
        length @ HEADER_BYTES..=TCP_PACKET_BYTES_MAX => Ok(rest.get(..length)),
        _ => Err(Malformed),
    }
}

/// The framed packets that are waiting to be written to a connection.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: Mutex<Vec<u8>>,
    filled: Notify,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the packets of a transmit. Packets that do not fit are dropped.
    pub(super) fn put(&self, transmit: &Transmit<'_>) {
        let stride = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let mut waiting = self.lock();
        for packet in transmit
            .contents
            .chunks(stride)
            .filter(|packet| (HEADER_BYTES..=TCP_PACKET_BYTES_MAX).contains(&packet.len()))
        {
            if waiting.len() + LENGTH_BYTES + packet.len() <= TCP_QUEUE_BYTES {
                waiting.extend_from_slice(&(packet.len() as u16).to_be_bytes());
                waiting.extend_from_slice(packet);
            }
        }
        drop(waiting);
        self.filled.notify_one();
    }

    /// Waits for queued data, and swaps it with the `empty` buffer.
    async fn take(&self, empty: &mut Vec<u8>) {
        loop {
            {
                let mut waiting = self.lock();
                if !waiting.is_empty() {
                    return std::mem::swap(&mut *waiting, empty);
                }
            }
            self.filled.notified().await;
        }
    }
}

/// Consecutive packets of equal length, which are delivered together as with the kernel's GRO.
#[derive(Default)]
struct Batch {
    data: Vec<u8>,
    stride: usize,
}

impl Batch {
    fn add(&mut self, packet: &[u8], received: &mut impl FnMut(&[u8], usize)) {
        let has_full_segments = self.stride > 0 && self.data.len().is_multiple_of(self.stride);
        if !has_full_segments || packet.len() > self.stride {
            self.flush(received);
            self.stride = packet.len();
        }
        self.data.extend_from_slice(packet);
    }

    fn flush(&mut self, received: &mut impl FnMut(&[u8], usize)) {
        if !self.data.is_empty() {
            received(&self.data, self.stride);
            self.data.clear();
        }
        self.stride = 0;
    }
}

/// Sends the preamble for a packet connection.
pub(super) async fn send_preamble(write: &mut dyn TcpWrite) -> io::Result<()> {
    write_all(write, &FOR_PACKETS).await
}

/// Sends the preamble and token for one end of a lane.
///
/// # Errors
/// Any error from the connection.
pub async fn greet_for_lane(write: &mut dyn TcpWrite, token: LaneToken) -> io::Result<()> {
    write_all(write, &[&FOR_LANE[..], &token.0.to_be_bytes()].concat()).await
}

/// Tells a lane's receiver that its sender is connected.
pub(crate) async fn announce_joined(write: &mut dyn TcpWrite) -> io::Result<()> {
    write_all(write, &[LANE_JOINED]).await
}

/// Waits for the relay to connect a lane's receiver to its sender, and returns whether it did.
pub async fn is_joined(read: &mut dyn TcpRead) -> bool {
    read_exact(read).await == Some([LANE_JOINED])
}

/// Reads the connection's preamble. Returns `None` if the preamble is unknown or the connection closes.
pub async fn purpose(read: &mut dyn TcpRead) -> Option<Purpose> {
    match read_exact(read).await? {
        FOR_PACKETS => Some(Purpose::Packets),
        FOR_LANE => Some(Purpose::Lane(LaneToken(u64::from_be_bytes(read_exact(read).await?)))),
        _ => None,
    }
}

/// Reads exactly `N` bytes. Returns `None` if the connection closes first.
async fn read_exact<const N: usize>(read: &mut dyn TcpRead) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let mut count = 0;
    while count < N {
        poll_fn(|context| read.poll_readable(context)).await.ok()?;
        match read.try_read(&mut bytes[count..]) {
            Ok(0) => return None,
            Ok(more) => count += more,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
    Some(bytes)
}

/// Carries packets in both directions until the connection closes. `received` is called with a batch of equally sized
/// packets and their size. Only the last packet of a batch may be shorter.
pub(super) async fn carry(mut tcp: TcpStream, outbox: &Outbox, received: impl FnMut(&[u8], usize)) {
    tokio::select! {
        biased;
        () = read_packets(&mut *tcp.read, received) => {}
        () = write_packets(&mut *tcp.write, outbox) => {}
    }
}

async fn read_packets(read: &mut dyn TcpRead, mut received: impl FnMut(&[u8], usize)) {
    let mut buffer = Vec::with_capacity(READ_BYTES);
    let mut batch = Batch::default();
    loop {
        if poll_fn(|context| read.poll_readable(context)).await.is_err() {
            return;
        }
        match read.try_read_behind(&mut buffer) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(_) => return,
        }
        let mut taken = 0;
        loop {
            match first_packet(&buffer[taken..]) {
                Ok(Some(packet)) => {
                    batch.add(packet, &mut received);
                    taken += LENGTH_BYTES + packet.len();
                }
                Ok(None) => break,
                Err(Malformed) => return,
            }
        }
        batch.flush(&mut received);
        buffer.drain(..taken);
        // All connections share one queue, so yield to let the reader drain it.
        tokio::task::yield_now().await;
    }
}

async fn write_packets(write: &mut dyn TcpWrite, outbox: &Outbox) {
    let mut bytes = Vec::new();
    loop {
        outbox.take(&mut bytes).await;
        if write_all(write, &bytes).await.is_err() {
            return;
        }
        bytes.clear();
    }
}

async fn write_all(write: &mut dyn TcpWrite, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match poll_fn(|context| write.poll_write(context, &[IoSlice::new(bytes)])).await? {
            0 => return Err(ErrorKind::WriteZero.into()),
            count => bytes = &bytes[count..],
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(outbox: &Outbox, contents: &[u8], segment_size: Option<usize>) {
        let destination = ([127, 0, 0, 1], 9).into();
        outbox.put(&Transmit { destination, ecn: None, contents, segment_size, src_ip: None });
    }

    /// Returns the batches that these bytes are parsed into.
    fn received(mut bytes: &[u8]) -> Vec<(Vec<u8>, usize)> {
        let mut found = Vec::new();
        let mut batch = Batch::default();
        let mut take = |data: &[u8], stride| found.push((data.to_vec(), stride));
        while let Ok(Some(packet)) = first_packet(bytes) {
            batch.add(packet, &mut take);
            bytes = &bytes[LENGTH_BYTES + packet.len()..];
        }
        batch.flush(&mut take);
        found
    }

    #[test]
    fn packet_framing_round_trips() {
        let outbox = Outbox::default();
        put(&outbox, &[0x40; 250], Some(100));
        put(&outbox, &[0x41; 100], None);
        put(&outbox, &[0x42; 30], None);
        let sent = outbox.lock().clone();
        assert_eq!(received(&sent), [(vec![0x40; 250], 100), ([vec![0x41; 100], vec![0x42; 30]].concat(), 100)]);
        assert_eq!(first_packet(&sent[..5]), Ok(None), "the packet is incomplete");
        assert_eq!((first_packet(&[0, 1, 0x40]), first_packet(&[0xff, 0xff, 1])), (Err(Malformed), Err(Malformed)));
    }

    #[test]
    fn drops_packets_that_are_oversized_or_overflow_the_queue() {
        let outbox = Outbox::default();
        put(&outbox, &[0x40; TCP_PACKET_BYTES_MAX + 1], None);
        assert!(outbox.lock().is_empty());
        for _ in 0..1_000 {
            put(&outbox, &[0x40; 1_200], None);
        }
        let waiting = outbox.lock().len();
        assert!(waiting <= TCP_QUEUE_BYTES && waiting > TCP_QUEUE_BYTES - 1_300, "{waiting}");
    }
}
