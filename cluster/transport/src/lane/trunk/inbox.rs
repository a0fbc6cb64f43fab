//! Queues the trunk pieces of one flow until its application reads them, and enforces the windows that limit them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use postroad_cluster::{
    limits::{FLOW_CHUNKS, TRUNK_FLOW_WINDOW_BYTES},
    relays::lane::{
        Violation,
        trunk::{Notice, Piece},
    },
};
use tokio::sync::Notify;

/// The trunk state of one end of a flow: its send window and the pieces that it has received. It outlives any single
/// trunk.
#[derive(Debug, Default)]
pub struct FlowPieces {
    /// The total weight of the pieces that this end has sent, and of those that the remote application has consumed.
    sent: AtomicU64,
    taken_by_peer: AtomicU64,
    /// Whether the inbox holds any pieces. This lets flows without pieces skip the lock.
    has_pieces: AtomicBool,
    /// Boxed, because most flows never receive a piece.
    inbox: Mutex<Option<Box<Inbox>>>,
}

#[derive(Debug)]
struct Inbox {
    parts: VecDeque<Part>,
    /// The total weight of the pieces that have arrived, that were consumed, and that were reported to the sender as
    /// consumed.
    arrived: u64,
    taken: u64,
    reported: u64,
    /// Where the last part ends.
    end: u64,
    /// The notice queue of the newest trunk, and the flow's stream ID.
    notices: (Arc<Notices>, u64),
}

#[derive(Debug)]
struct Part {
    offset: u64,
    bytes: Bytes,
}

impl FlowPieces {
    fn lock(&self) -> MutexGuard<'_, Option<Box<Inbox>>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the other end's window has space for a piece of `bytes`.
    pub(crate) fn has_window_for(&self, bytes: usize) -> bool {
        let held = self.sent.load(Ordering::Relaxed).saturating_sub(self.taken_by_peer.load(Ordering::Relaxed));
        held + Piece::weight(bytes) <= TRUNK_FLOW_WINDOW_BYTES
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.sent.fetch_add(Piece::weight(bytes), Ordering::Relaxed);
    }

    pub(super) fn note_taken_by_peer(&self, weight: u64) {
        self.taken_by_peer.fetch_max(weight, Ordering::Relaxed);
    }

    /// Adds a complete piece.
    pub(super) fn put(&self, piece: Piece, bytes: Bytes, notices: &Arc<Notices>) -> Result<(), Violation> {
        let mut inbox = self.lock();
        let notices = (Arc::clone(notices), piece.flow);
        let empty =
            || Inbox { parts: VecDeque::new(), arrived: 0, taken: 0, reported: 0, end: 0, notices: notices.clone() };
        let inbox = inbox.get_or_insert_with(|| Box::new(empty()));
        inbox.arrived += Piece::weight(bytes.len());
        if inbox.arrived - inbox.taken > TRUNK_FLOW_WINDOW_BYTES || piece.offset < inbox.end {
            return Err(Violation);
        }
        inbox.end = piece.offset.checked_add(bytes.len() as u64).ok_or(Violation)?;
        inbox.notices = notices;
        inbox.parts.push_back(Part { offset: piece.offset, bytes });
        self.has_pieces.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Where the next piece begins, if one has arrived.
    pub fn next_offset(&self) -> Option<u64> {
        if !self.has_pieces.load(Ordering::SeqCst) {
            return None;
        }
        self.lock().as_ref()?.parts.front().map(|part| part.offset)
    }

    /// Removes and returns the contiguous pieces that start at `offset`. An empty piece means EOF.
    pub(crate) fn take(&self, mut offset: u64) -> Vec<Bytes> {
        let mut inbox = self.lock();
        let mut taken = Vec::new();
        let Some(inbox) = inbox.as_mut() else { return taken };
        while taken.len() < FLOW_CHUNKS
            && let Some(part) = inbox.parts.pop_front_if(|part| part.offset == offset)
        {
            offset += part.bytes.len() as u64;
            taken.push(part.bytes);
        }
        self.has_pieces.store(!inbox.parts.is_empty(), Ordering::SeqCst);
        taken
    }

    /// Records that the application consumed pieces of this weight. The sender is notified twice per window.
    pub(crate) fn note_taken(&self, weight: u64) {
        let mut inbox = self.lock();
        let Some(inbox) = inbox.as_mut() else { return };
        inbox.taken += weight;
        if inbox.taken - inbox.reported >= TRUNK_FLOW_WINDOW_BYTES / 2 {
            inbox.reported = inbox.taken;
            let (notices, flow) = &inbox.notices;
            notices.taken(*flow, inbox.taken);
        }
    }

    /// Resends the application's consumed total on a new trunk. The previous trunk's notice may have been lost,
    /// which would leave the sender's window full.
    pub(super) fn resend_consumed(&self, notices: &Arc<Notices>) {
        if let Some(inbox) = self.lock().as_mut() {
            inbox.notices.0 = Arc::clone(notices);
            notices.taken(inbox.notices.1, inbox.taken);
        }
    }
}

/// The notices that the receiver of a trunk still has to send.
#[derive(Debug, Default)]
pub(super) struct Notices {
    unsent: Mutex<Unsent>,
    changed: Notify,
    urgent: Notify,
}

#[derive(Debug, Default)]
struct Unsent {
    arrived: u64,
    /// The consumed weight per flow. A newer notice replaces an older one, so nothing accumulates if the sender stops
    /// reading.
    taken: BTreeMap<u64, u64>,
    is_last: bool,
    is_changed: bool,
}

impl Notices {
    fn change(&self, change: impl FnOnce(&mut Unsent)) {
        let mut unsent = self.unsent.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut unsent);
        if !std::mem::replace(&mut unsent.is_changed, true) {
            self.changed.notify_one();
        }
    }

    pub(super) fn arrived(&self, bytes: usize) {
        self.change(|unsent| unsent.arrived += bytes as u64);
    }

    fn taken(&self, flow: u64, weight: u64) {
        self.change(|unsent| _ = unsent.taken.insert(flow, weight));
        self.urgent.notify_one();
    }

    pub(super) fn end(&self) {
        self.change(|unsent| unsent.is_last = true);
        self.urgent.notify_one();
    }

    /// Completes once there is a notice that the sender may be waiting for.
    pub(super) async fn urgent(&self) {
        self.urgent.notified().await;
    }

    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Takes the encoded notices, and returns whether they are the last ones.
    pub(super) fn take(&self) -> (Vec<u8>, bool) {
        let mut unsent = self.unsent.lock().unwrap_or_else(PoisonError::into_inner);
        unsent.is_changed = false;
        let taken = std::mem::take(&mut unsent.taken).into_iter().map(|(flow, weight)| Notice::Taken { flow, weight });
        (taken.chain([Notice::Arrived(unsent.arrived)]).flat_map(Notice::encode).collect(), unsent.is_last)
    }
}
