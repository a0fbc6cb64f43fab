//! The switch's forwarding path. It classifies received segments by token, and batches the packets for each
//! destination.

use std::io;

use postroad_cluster::limits::UDP_PAYLOAD_BYTES_MAX;
use postroad_core::time::MonotonicTime;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};

use super::{
    Shared, add,
    table::{Destination, Table},
};
use crate::{
    network::UdpSocket,
    packet::{self, HEADER_BYTES},
};

/// The maximum number of destinations that can have an open batch at the same time.
const ASSEMBLIES: usize = 8;

/// Adjacent segments of one buffer that have the same destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    buffer: usize,
    start: usize,
    end: usize,
    /// The destination, or `None` for the relay's own endpoint.
    destination: Option<Destination>,
}

/// The kind of a segment: a channel's packet, or QUIC.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Quic,
    Channel(u64),
    Malformed,
}

fn kind(segment: &[u8]) -> Kind {
    match segment.first() {
        Some(first) if !packet::is_channel_packet(*first) => Kind::Quic,
        Some(first) if !packet::is_forwarded(*first) => Kind::Malformed,
        _ => packet::token(segment).map_or(Kind::Malformed, Kind::Channel),
    }
}

/// Sorts the segments of one received buffer into runs and rewrites their tokens.
pub(super) fn sort(
    table: &mut Table,
    now: MonotonicTime,
    buffer: usize,
    data: &mut [u8],
    meta: &RecvMeta,
    runs: &mut Vec<Run>,
) {
    let length = meta.len.min(data.len());
    let stride = meta.stride.max(1);
    let mut start = 0;
    while start < length {
        let first = kind(&data[start..(start + stride).min(length)]);
        let mut end = start;
        let mut packets = 0;
        while end < length {
            let next = (end + stride).min(length);
            if kind(&data[end..next]) != first {
                break;
            }
            end = next;
            packets += 1;
        }
        let destination = match first {
            Kind::Quic => Some(None),
            Kind::Malformed => {
                table.drops.malformed += packets as u64;
                None
            }
            Kind::Channel(token) => table.admit(token, meta.addr, packets, end - start, now).map(|admitted| {
                for segment in data[start..end].chunks_mut(stride) {
                    packet::replace_token(segment, admitted.token_out);
                }
                Some(admitted.destination)
            }),
        };
        if let Some(destination) = destination {
            // Adjacent channels with the same destination can share a run, because each segment has its own token.
            match runs.last_mut() {
                Some(last)
                    if last.buffer == buffer
                        && last.end == start
                        && last.destination == destination
                        && (last.end - last.start).is_multiple_of(stride) =>
                {
                    last.end = end;
                }
                _ => runs.push(Run { buffer, start, end, destination }),
            }
        }
        start = end;
    }
}

/// A batch of equally sized packets for one destination.
#[derive(Debug)]
struct PacketBatch {
    destination: Destination,
    ecn: Option<EcnCodepoint>,
    stride: usize,
    data: Vec<u8>,
}

/// Batches and sends packets. Its buffers are allocated only once.
#[derive(Debug)]
pub(super) struct Batcher {
    open: Vec<PacketBatch>,
    spare: Vec<Vec<u8>>,
}

impl Batcher {
    pub(super) fn new() -> Self {
        let spare = (0..ASSEMBLIES).map(|_| Vec::with_capacity(UDP_PAYLOAD_BYTES_MAX)).collect();
        Self { open: Vec::with_capacity(ASSEMBLIES), spare }
    }

    /// Forwards the runs of one receive batch, and queues the plain QUIC runs for the endpoint.
    pub(super) fn forward(
        &mut self,
        socket: &dyn UdpSocket,
        shared: &Shared,
        buffers: &[Box<[u8]>],
        meta: &[RecvMeta],
        runs: &[Run],
    ) {
        for run in runs {
            let data = &buffers[run.buffer][run.start..run.end];
            let meta = &meta[run.buffer];
            match run.destination {
                None => shared.quic.queue(data, meta),
                Some(destination) => self.gather(socket, shared, destination, meta, data),
            }
        }
        shared.quic.wake();
        while let Some(assembly) = self.open.pop() {
            self.flush(socket, shared, assembly);
        }
    }

    fn gather(
        &mut self,
        socket: &dyn UdpSocket,
        shared: &Shared,
        destination: Destination,
        meta: &RecvMeta,
        data: &[u8],
    ) {
        let stride = meta.stride.min(data.len()).max(1);
        let max = (UDP_PAYLOAD_BYTES_MAX / stride).min(socket.send_segments_max()).max(1) * stride;
        for piece in data.chunks(max) {
            let index = self.open.iter().position(|assembly| assembly.destination == destination);
            let fits = index.is_some_and(|index| {
                let assembly = &self.open[index];
                // Only the last packet of a send may be shorter than the others, so a short packet ends the batch.
                let same = assembly.stride == stride || (piece.len() < assembly.stride && piece.len() == stride);
                let segments = assembly.data.len() / assembly.stride + piece.len().div_ceil(stride);
                let bytes = assembly.data.len() + piece.len();
                same && assembly.ecn == meta.ecn
                    && segments <= socket.send_segments_max()
                    && bytes <= UDP_PAYLOAD_BYTES_MAX
            });
            if let Some(index) = index
                && !fits
            {
                let assembly = self.open.remove(index);
                self.flush(socket, shared, assembly);
            }
            // A piece that nearly fills a send is sent straight from the receive buffer.
            if !fits && piece.len() * 2 > max {
                send(socket, shared, destination, meta.ecn, stride, piece);
                continue;
            }
            let index = match index {
                Some(index) if fits => index,
                _ => self.begin(socket, shared, destination, meta, stride),
            };
            let assembly = &mut self.open[index];
            assembly.data.extend_from_slice(piece);
            if !piece.len().is_multiple_of(assembly.stride) {
                let assembly = self.open.remove(index);
                self.flush(socket, shared, assembly);
            }
        }
    }

    fn begin(
        &mut self,
        socket: &dyn UdpSocket,
        shared: &Shared,
        destination: Destination,
        meta: &RecvMeta,
        stride: usize,
    ) -> usize {
        if self.open.len() == ASSEMBLIES {
            let oldest = self.open.remove(0);
            self.flush(socket, shared, oldest);
        }
        let data = self.spare.pop().unwrap_or_default();
        self.open.push(PacketBatch { destination, ecn: meta.ecn, stride, data });
        self.open.len() - 1
    }

    fn flush(&mut self, socket: &dyn UdpSocket, shared: &Shared, mut assembly: PacketBatch) {
        send(socket, shared, assembly.destination, assembly.ecn, assembly.stride, &assembly.data);
        assembly.data.clear();
        self.spare.push(assembly.data);
    }
}

/// Sends packets that fit in one send. They are dropped if the socket is full.
fn send(
    socket: &dyn UdpSocket,
    shared: &Shared,
    destination: Destination,
    ecn: Option<EcnCodepoint>,
    stride: usize,
    contents: &[u8],
) {
    debug_assert!(stride > 0 && contents.len() >= HEADER_BYTES, "only complete packets are batched");
    let packets = contents.len().div_ceil(stride);
    let segment_size = (contents.len() > stride).then_some(stride);
    let totals = &shared.totals;
    let Destination { address: destination, dialled: src_ip } = destination;
    match socket.try_send(&Transmit { destination, ecn, contents, segment_size, src_ip }) {
        Ok(()) => {
            add(&totals.packets, packets);
            add(&totals.bytes, contents.len());
            add(&totals.sends, 1);
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => add(&totals.socket_full, packets),
        Err(_) => add(&totals.socket_error, packets),
    }
}
