//! Demultiplexes a trunk at the receiver. It acts as the lane's application, hands each piece to its flow and never
//! blocks.

use std::{
    io::{self, IoSlice},
    sync::Arc,
    task::{Context, Poll},
};

use postroad_cluster::{
    limits::LANE_RECORD_BYTES_MAX,
    relays::lane::{Violation, trunk::Piece},
};

use super::{TrunkFlows, inbox::Notices};
use crate::{lane::LaneOutlet, network::TcpWrite};

pub(super) struct Demultiplexer {
    flows: Arc<dyn TrunkFlows>,
    notices: Arc<Notices>,
    /// The partially received header and payload of the next piece.
    head: Vec<u8>,
    bytes: Vec<u8>,
}

impl Demultiplexer {
    pub(super) const fn new(flows: Arc<dyn TrunkFlows>, notices: Arc<Notices>) -> Self {
        Self { flows, notices, head: Vec::new(), bytes: Vec::new() }
    }

    fn sort(&mut self, mut more: &[u8]) -> Result<(), Violation> {
        loop {
            fill(&mut self.head, Piece::BYTES, &mut more);
            let Some(piece) = self.head.first_chunk().map(Piece::decode) else { return Ok(()) };
            let length = piece.bytes as usize;
            if length > LANE_RECORD_BYTES_MAX {
                return Err(Violation);
            }
            fill(&mut self.bytes, length, &mut more);
            if self.bytes.len() < length {
                return Ok(());
            }
            let mut bytes = std::mem::take(&mut self.bytes);
            let mut put = Ok(());
            // The piece of a flow that has ended is dropped.
            self.flows.with(piece.flow, &mut |pieces| {
                put = pieces.put(piece, std::mem::take(&mut bytes).into(), &self.notices);
                true
            });
            put?;
            self.head.clear();
            self.notices.arrived(Piece::BYTES + length);
        }
    }
}

/// Moves bytes from `more` to `buffer` until `buffer` has `length` bytes.
fn fill(buffer: &mut Vec<u8>, length: usize, more: &mut &[u8]) {
    let missing = length - buffer.len();
    let (taken, rest) = more.split_at(missing.min(more.len()));
    buffer.reserve_exact(missing);
    buffer.extend_from_slice(taken);
    *more = rest;
}

impl LaneOutlet for Demultiplexer {}

impl TcpWrite for Demultiplexer {
    fn poll_write(&mut self, _: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let sorted = slices.iter().map(|slice| self.sort(slice).map(|()| slice.len())).sum::<Result<usize, _>>();
        Poll::Ready(sorted.map_err(|Violation| io::ErrorKind::InvalidData.into()))
    }

    fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn reset(&mut self) {}

    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        limits::{TRUNK_FLOW_WINDOW_BYTES, TRUNK_PIECE_WEIGHT_BYTES},
        relays::lane::trunk::Notice,
    };

    use super::*;
    use crate::lane::trunk::FlowPieces;

    /// The flows 0 and 1. All others have ended.
    #[derive(Default)]
    struct Flows([FlowPieces; 2]);

    impl TrunkFlows for Flows {
        fn streams(&self) -> Vec<u64> {
            (0..self.0.len() as u64).collect()
        }

        fn with(&self, stream: u64, act: &mut dyn FnMut(&FlowPieces) -> bool) {
            if let Some(pieces) = self.0.get(stream as usize) {
                act(pieces);
            }
        }
    }

    fn new_sorter() -> (Demultiplexer, Arc<Flows>) {
        let flows = Arc::new(Flows::default());
        (Demultiplexer::new(Arc::<Flows>::clone(&flows), Arc::default()), flows)
    }

    fn piece(flow: u64, offset: u64, bytes: &[u8]) -> Vec<u8> {
        [Piece { flow, offset, bytes: bytes.len() as u32 }.encode().as_slice(), bytes].concat()
    }

    #[test]
    fn pieces_reach_their_flows_however_the_input_is_split() {
        let pieces = [(0, 0, "one"), (1, 7, "other"), (9, 0, "ended"), (0, 3, "two"), (0, 10, "later"), (1, 12, "")];
        let wire = pieces.map(|(flow, offset, text)| piece(flow, offset, text.as_bytes())).concat();
        for length in 1..=wire.len() {
            let (mut sorter, flows) = new_sorter();
            for part in wire.chunks(length) {
                assert_eq!(sorter.sort(part), Ok(()));
            }
            let [one, other] = &flows.0;
            assert_eq!(one.take(0), ["one", "two"]);
            assert_eq!(one.next_offset(), Some(10), "the gap should be read from the stream");
            assert!(other.take(0).is_empty());
            assert_eq!(other.take(7), ["other", ""]);
            assert_eq!(sorter.notices.take().0, Notice::Arrived(wire.len() as u64).encode());
        }
    }

    #[test]
    fn partial_piece_is_not_delivered_or_acknowledged() {
        let (mut sorter, flows) = new_sorter();
        assert_eq!(sorter.sort(&piece(0, 0, b"ab")[..=Piece::BYTES]), Ok(()));
        assert_eq!(flows.0[0].next_offset(), None);
        assert_eq!(sorter.notices.take().0, Notice::Arrived(0).encode());
    }

    #[test]
    fn rejects_overlapping_or_oversized_pieces() {
        let too_long = Piece { flow: 9, offset: 0, bytes: LANE_RECORD_BYTES_MAX as u32 + 1 };
        for (case, wire) in [
            ("overlapping", [piece(0, 0, b"abc"), piece(0, 2, b"c")].concat()),
            ("backwards", [piece(0, 5, b"abc"), piece(0, 0, b"a")].concat()),
            ("beyond the last offset", piece(0, u64::MAX, b"a")),
            ("the header declares an oversized piece", too_long.encode().to_vec()),
        ] {
            assert_eq!(new_sorter().0.sort(&wire), Err(Violation), "{case}");
        }
    }

    #[test]
    fn rejects_piece_beyond_the_window_even_with_small_pieces() {
        for weight in [TRUNK_PIECE_WEIGHT_BYTES, TRUNK_FLOW_WINDOW_BYTES / 32] {
            let (mut sorter, flows) = new_sorter();
            let length = weight - TRUNK_PIECE_WEIGHT_BYTES;
            let count = TRUNK_FLOW_WINDOW_BYTES / weight;
            let bytes = vec![7; length as usize];
            let mut send = |flow, number: u64| sorter.sort(&piece(flow, number * length, &bytes));
            assert!((0..count).all(|number| send(0, number).is_ok()));
            assert_eq!(send(1, 0), Ok(()), "each flow has its own window");
            flows.0[0].note_taken(weight);
            assert_eq!(send(0, count), Ok(()), "the application has freed space for one piece");
            assert_eq!(send(0, count + 1), Err(Violation));
        }
    }
}
