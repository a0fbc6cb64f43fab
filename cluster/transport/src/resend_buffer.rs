//! Keeps a circuit's most recent encrypted datagrams, so that they can be resent after an outage ahead of any new data.

use std::{collections::VecDeque, time::Duration};

use postroad_cluster::limits::{RESEND_BUFFER_BYTES_MAX, RESEND_BUFFER_DATAGRAMS_MIN, UDP_PAYLOAD_BYTES_MAX};
use postroad_core::time::MonotonicTime;
use quinn::udp::{EcnCodepoint, Transmit};

use crate::packet::HEADER_BYTES;

/// The maximum number of buffers to keep for reuse. This covers what one acknowledgment frees, about 500 KiB.
const SPARE_BUFFERS_MAX: usize = 8;

/// The datagrams of one send, each preceded by space for the header.
#[derive(Debug)]
pub struct Entry {
    /// The datagrams, `stride` bytes each. The last one may be shorter.
    pub data: Vec<u8>,
    /// The size of each datagram, including its header.
    pub stride: usize,
    /// The ECN codepoint.
    pub ecn: Option<EcnCodepoint>,
    /// The number of the last QUIC packet in it.
    pub number: u64,
    /// When it was first sent.
    pub at: MonotonicTime,
}

impl Entry {
    /// Creates an empty entry for datagrams with the same size and ECN mark as those in `transmit`.
    #[must_use]
    pub fn like(transmit: &Transmit<'_>, at: MonotonicTime, data: Vec<u8>) -> Self {
        Self { data, stride: datagram_bytes(transmit) + HEADER_BYTES, ecn: transmit.ecn, number: 0, at }
    }

    /// Returns how many leading datagrams of `transmit` fit into this entry's send. Only the last datagram of a send
    /// may be shorter than the others.
    fn fitting_datagrams(&self, transmit: &Transmit<'_>, segments_max: usize) -> usize {
        let bytes = datagram_bytes(transmit);
        let more = transmit.contents.len().div_ceil(bytes);
        let fits = bytes + HEADER_BYTES == self.stride || (more == 1 && bytes + HEADER_BYTES < self.stride);
        if !fits || self.ecn != transmit.ecn || !self.data.len().is_multiple_of(self.stride) {
            return 0;
        }
        let segments = segments_max.saturating_sub(self.datagrams());
        let fitting = more.min(segments).min((UDP_PAYLOAD_BYTES_MAX - self.data.len()) / (bytes + HEADER_BYTES));
        // Always accept the first datagram, so that a loop that fills entries terminates. The socket rejects it if it
        // is too large.
        fitting.max(usize::from(self.data.is_empty()))
    }

    /// Appends as many datagrams from `transmit` as fit in one send, each preceded by space for its header. `number` is
    /// the number of the last packet in `transmit`. Returns the contents that did not fit.
    pub fn fill<'a>(&mut self, transmit: &Transmit<'a>, number: u64, segments_max: usize) -> &'a [u8] {
        let bytes = datagram_bytes(transmit);
        let fitting = self.fitting_datagrams(transmit, segments_max);
        if fitting == 0 {
            return transmit.contents;
        }
        let (taken, rest) = transmit.contents.split_at(transmit.contents.len().min(fitting * bytes));
        self.data.reserve(taken.len() + fitting * HEADER_BYTES);
        for packet in taken.chunks(bytes) {
            self.data.extend_from_slice(&[0; HEADER_BYTES]);
            self.data.extend_from_slice(packet);
        }
        // quinn occasionally skips packet numbers, so this is the number of the last packet added or slightly higher.
        self.number = number.saturating_sub(rest.len().div_ceil(bytes) as u64);
        rest
    }

    /// Returns the current fill level, for [`Entry::empty_to`].
    #[must_use]
    pub const fn level(&self) -> (usize, u64) {
        (self.data.len(), self.number)
    }

    /// Rolls the entry back to a fill level from [`Entry::level`].
    pub fn empty_to(&mut self, (length, number): (usize, u64)) {
        self.data.truncate(length);
        self.number = number;
    }

    /// How many datagrams it holds.
    #[must_use]
    pub fn datagrams(&self) -> usize {
        self.data.len().div_ceil(self.stride.max(1))
    }

    /// Puts `header` in front of every datagram.
    pub fn set_header(&mut self, header: &[u8; HEADER_BYTES]) {
        for datagram in self.data.chunks_mut(self.stride.max(1)) {
            if let Some(fitting) = datagram.first_chunk_mut() {
                *fitting = *header;
            }
        }
    }
}

/// The size of all datagrams but the last.
fn datagram_bytes(transmit: &Transmit<'_>) -> usize {
    transmit.segment_size.unwrap_or(transmit.contents.len()).max(1)
}

/// The resend buffer of one circuit.
#[derive(Debug, Default)]
pub struct ResendBuffer {
    entries: VecDeque<Entry>,
    /// How many entries at the end are still to be sent, or sent again.
    pending: usize,
    bytes: usize,
    datagrams: usize,
    spare: Vec<Vec<u8>>,
}

impl ResendBuffer {
    /// Returns an empty buffer, reusing one if possible.
    pub fn buffer(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    /// Takes back a buffer for reuse.
    pub fn give_back(&mut self, mut buffer: Vec<u8>) {
        if self.spare.len() < SPARE_BUFFERS_MAX {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Whether any entries are waiting to be sent.
    #[must_use]
    pub const fn has_pending(&self) -> bool {
        self.pending > 0
    }

    /// Returns the numbers of datagrams and bytes that are waiting to be sent.
    #[must_use]
    pub fn pending(&self) -> (usize, usize) {
        let waiting = self.entries.iter().skip(self.entries.len() - self.pending);
        waiting.fold((0, 0), |(datagrams, bytes), entry| (datagrams + entry.datagrams(), bytes + entry.data.len()))
    }

    /// Bytes held.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an entry that was just sent or, with `pending`, is still to be sent. Returns how many unsent datagrams were
    /// dropped because the buffer is full.
    pub fn push(&mut self, entry: Entry, pending: bool) -> usize {
        self.bytes += entry.data.len();
        self.datagrams += entry.datagrams();
        self.entries.push_back(entry);
        self.pending += usize::from(pending);
        let mut forgotten = 0;
        while self.bytes > RESEND_BUFFER_BYTES_MAX && self.entries.len() > 1 {
            if self.pending == self.entries.len() {
                self.pending -= 1;
                forgotten += self.entries.front().map_or(0, Entry::datagrams);
            }
            self.forget_oldest();
        }
        forgotten
    }

    fn forget_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry.data.len();
            self.datagrams -= entry.datagrams();
            self.give_back(entry.data);
        }
    }

    /// Drops entries that are acknowledged or older than `age`, but always keeps the newest 64 datagrams.
    pub fn prune(&mut self, now: MonotonicTime, age: Duration, acknowledged: Option<u64>) {
        while let Some(oldest) = self.entries.front() {
            let done =
                now.duration_since(oldest.at) > age || acknowledged.is_some_and(|number| oldest.number <= number);
            let kept = self.datagrams - oldest.datagrams();
            if !done || kept < RESEND_BUFFER_DATAGRAMS_MIN || self.pending == self.entries.len() {
                return;
            }
            self.forget_oldest();
        }
    }

    /// Marks all unacknowledged entries as pending again, in their original order. Returns the number of pending
    /// datagrams.
    pub fn rewind(&mut self, acknowledged: Option<u64>) -> usize {
        let open = |entry: &Entry| acknowledged.is_none_or(|number| entry.number > number);
        let first = self.entries.iter().position(open).unwrap_or(self.entries.len());
        self.pending = self.pending.max(self.entries.len() - first);
        self.pending().0
    }

    /// Returns the next entry to send, skipping any that have been acknowledged in the meantime.
    pub fn next_pending(&mut self, acknowledged: Option<u64>) -> Option<&mut Entry> {
        while self.pending > 0 {
            let index = self.entries.len() - self.pending;
            if acknowledged.is_none_or(|number| self.entries[index].number > number) {
                return self.entries.get_mut(index);
            }
            self.pending -= 1;
        }
        None
    }

    /// Returns the newest datagram without its header space.
    #[must_use]
    pub fn newest(&self) -> Option<&[u8]> {
        let entry = self.entries.back()?;
        entry.data.chunks(entry.stride.max(1)).next_back()?.get(HEADER_BYTES..)
    }

    /// Marks the entry from [`ResendBuffer::next_pending`] as sent.
    pub const fn advance(&mut self) {
        self.pending = self.pending.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64, at_ms: u64, datagrams: usize) -> Entry {
        let stride = HEADER_BYTES + 100;
        let at = MonotonicTime::ZERO.saturating_add(Duration::from_millis(at_ms));
        Entry { data: vec![number as u8; stride * datagrams], stride, ecn: None, number, at }
    }

    fn drain(buffer: &mut ResendBuffer, acknowledged: Option<u64>) -> Vec<u64> {
        let mut numbers = Vec::new();
        while let Some(entry) = buffer.next_pending(acknowledged) {
            numbers.push(entry.number);
            buffer.advance();
        }
        numbers
    }

    #[test]
    fn unacknowledged_datagrams_are_sent_again_in_order_before_new_ones() {
        let mut buffer = ResendBuffer::default();
        for number in 1..=5 {
            assert_eq!(buffer.push(entry(number, number, 1), false), 0);
        }
        assert_eq!(buffer.rewind(Some(2)), 3);
        buffer.push(entry(6, 6, 1), true);
        assert_eq!(drain(&mut buffer, Some(2)), [3, 4, 5, 6]);
        assert!(!buffer.has_pending());
        // Entries acknowledged while they wait are skipped.
        buffer.rewind(Some(2));
        assert_eq!(drain(&mut buffer, Some(4)), [5, 6]);
    }

    #[test]
    fn pruning_keeps_the_newest_64_datagrams() {
        let mut buffer = ResendBuffer::default();
        for number in 0..200 {
            buffer.push(entry(number, 0, 1), false);
        }
        buffer.prune(MonotonicTime::ZERO.saturating_add(Duration::from_mins(1)), Duration::from_secs(1), None);
        assert_eq!(buffer.rewind(None), RESEND_BUFFER_DATAGRAMS_MIN);
        assert_eq!(drain(&mut buffer, None).first(), Some(&136));
    }

    #[test]
    fn bytes_are_bounded_and_datagrams_dropped_unsent_are_counted() {
        let mut buffer = ResendBuffer::default();
        let mut forgotten = 0;
        for number in 0..10_000 {
            forgotten += buffer.push(entry(number, 0, 10), true);
            assert!(buffer.bytes() <= RESEND_BUFFER_BYTES_MAX);
        }
        assert_eq!(forgotten + buffer.pending().0, 100_000);
    }

    #[test]
    fn newest_returns_last_datagram_without_header() {
        let mut buffer = ResendBuffer::default();
        assert_eq!(buffer.newest(), None);
        buffer.push(entry(1, 0, 1), false);
        let mut last = entry(2, 0, 3);
        last.data.truncate(2 * last.stride + HEADER_BYTES + 7);
        buffer.push(last, false);
        assert_eq!(buffer.newest(), Some(&[2; 7][..]));
    }

    fn transmit(contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
        Transmit { destination: "192.0.2.1:1".parse().unwrap(), ecn: None, contents, segment_size, src_ip: None }
    }

    #[test]
    fn equal_size_datagrams_are_batched_and_a_shorter_one_ends_the_batch() {
        let bytes = [5; 300];
        let transmit_first = |count: usize| transmit(&bytes[..count], (count > 100).then_some(100));
        let filled = |transmit: &Transmit<'_>, segments_max| {
            let mut entry = Entry::like(transmit, MonotonicTime::ZERO, Vec::new());
            entry.fill(transmit, 7, segments_max);
            entry
        };
        let begun = || filled(&transmit_first(200), 64);
        for (name, more, rest) in [
            ("same size", transmit_first(200), 0),
            ("same size, plus a shorter one", transmit_first(250), 0),
            ("one shorter", transmit_first(60), 0),
            ("several shorter", transmit(&bytes[..100], Some(50)), 100),
            ("longer", transmit(&bytes[..150], None), 150),
            ("different ECN marking", Transmit { ecn: Some(EcnCodepoint::Ce), ..transmit_first(100) }, 100),
        ] {
            assert_eq!(begun().fill(&more, 9, 64).len(), rest, "{name}");
        }
        let mut entry = begun();
        assert_eq!(entry.fill(&transmit_first(100), 8, 2).len(), 100, "the host accepts only two segments per send");
        assert_eq!(entry.number, 7);
        let level = entry.level();
        assert!(entry.fill(&transmit_first(60), 8, 64).is_empty());
        assert_eq!((entry.datagrams(), entry.data.len(), entry.number), (3, 260 + 3 * HEADER_BYTES, 8));
        assert_eq!(entry.fill(&transmit_first(60), 9, 64).len(), 60, "a shorter datagram should end the batch");
        entry.empty_to(level);
        assert_eq!((entry.datagrams(), entry.number), (2, 7));
        // Only one of three more datagrams fits. Its packet number is two less than that of the last datagram.
        assert_eq!(entry.fill(&transmit_first(300), 10, 3).len(), 200);
        assert_eq!((entry.datagrams(), entry.number), (3, 8));
        let large = vec![5; 10 * 8_936];
        let mut full = 0;
        let all = transmit(&large, Some(8_936));
        let mut rest = all.clone();
        while !rest.contents.is_empty() {
            let mut entry = Entry::like(&rest, MonotonicTime::ZERO, Vec::new());
            rest.contents = entry.fill(&rest, 10, usize::MAX);
            assert!(entry.data.len() <= UDP_PAYLOAD_BYTES_MAX);
            full += usize::from(entry.data.len() + entry.stride > UDP_PAYLOAD_BYTES_MAX);
        }
        assert_eq!(full, 1, "expected one full batch of seven, with three left over");
        let too_large = vec![5; UDP_PAYLOAD_BYTES_MAX];
        let mut entry = Entry::like(&transmit(&too_large, None), MonotonicTime::ZERO, Vec::new());
        assert!(
            entry.fill(&transmit(&too_large, None), 1, 0).is_empty(),
            "an oversized datagram must also end the loop"
        );
    }

    #[test]
    fn set_header_writes_the_header_of_every_datagram() {
        let mut entry = entry(1, 0, 3);
        entry.data.truncate(2 * entry.stride + HEADER_BYTES + 3);
        entry.set_header(&[9; HEADER_BYTES]);
        for datagram in entry.data.chunks(entry.stride) {
            assert!(datagram[..HEADER_BYTES].iter().all(|byte| *byte == 9));
            assert!(datagram[HEADER_BYTES..].iter().all(|byte| *byte == 1));
        }
    }
}
