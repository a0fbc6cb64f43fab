//! The credit of one flow: how much this end may send, and what it reports to the other end about the local reader.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    limits::{CREDIT_ASKS_MAX, CREDIT_BYTES_MIN, FLOW_MESSAGE_BYTES, NEAR_DIVISOR},
    relays::{
        credit::{Carrier, Conditions, Notice, Window},
        lane::Violation,
    },
};
use postroad_core::time::MonotonicTime;
use tokio::sync::Semaphore;

use super::{
    budget::{Charge, replace_term},
    circuit::CircuitCredit,
};

/// The credit state at one end of a flow. Offsets match the flow's counters.
#[derive(Debug)]
pub struct FlowCredit {
    circuit: Arc<CircuitCredit>,
    /// The ID of the flow's stream.
    flow: u64,
    /// Whether bytes are waiting for the local application to read them.
    is_reader_full: AtomicBool,
    is_remote_reader_slow: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    window: Window,
    /// The window size when it was last computed.
    size: u64,
    charge: Charge,
    /// The offset up to which the local application has consumed the flow.
    taken: u64,
    /// The offsets of the other end's `Ask` notices that have not been answered yet.
    asks: VecDeque<u64>,
    /// The oldest unanswered offset at the last review.
    reviewed_ask: Option<u64>,
    has_peer_waited: bool,
    has_reported_slow: bool,
    awaits_review: bool,
    awaits_path: bool,
}

impl FlowCredit {
    pub fn new(circuit: &Arc<CircuitCredit>, flow: u64) -> Self {
        let state = State {
            window: Window::default(),
            size: CREDIT_BYTES_MIN,
            charge: circuit.charge(),
            taken: 0,
            asks: VecDeque::new(),
            reviewed_ask: None,
            has_peer_waited: false,
            has_reported_slow: false,
            awaits_review: false,
            awaits_path: false,
        };
        Self {
            circuit: Arc::clone(circuit),
            flow,
            is_reader_full: AtomicBool::new(false),
            is_remote_reader_slow: AtomicBool::new(false),
            state: Mutex::new(state),
        }
    }

    /// Returns how many bytes this end may send now. If that is zero, the flow is woken when it may have changed.
    pub fn room(&self, carrier: Carrier) -> usize {
        let state = &mut *self.lock();
        state.size = state.window.size(&self.conditions(&state.window), carrier);
        self.ask_if_due(state);
        let capacity = state.window.room(state.size);
        self.set_awaits_path(state, capacity == 0 && !self.is_remote_reader_slow.load(Ordering::Relaxed));
        capacity as usize
    }

    /// Counts bytes that this end sends.
    pub fn note_sent(&self, bytes: usize, carrier: Carrier) {
        if carrier == Carrier::Circuit && (1..FLOW_MESSAGE_BYTES).contains(&bytes) {
            self.circuit.account.sent_messages.fetch_add(1, Ordering::Relaxed);
        }
        let state = &mut *self.lock();
        self.change_window(state, |window| window.note_sent(bytes as u64, carrier));
        self.ask_if_due(state);
    }

    /// Records that the local application has consumed everything before `offset`.
    pub fn note_taken(&self, offset: u64) {
        let state = &mut *self.lock();
        state.taken = state.taken.max(offset);
        self.respond_if_due(state);
    }

    /// Whether a credit request from the other end has ever stayed unanswered for a full review interval.
    pub fn has_peer_waited(&self) -> bool {
        self.lock().has_peer_waited
    }

    /// Asks the other end to confirm everything that was sent. Returns whether that confirmation is still expected,
    /// which it is not if the other end's application has stopped reading.
    pub(crate) fn request_confirmation(&self) -> bool {
        let state = &mut *self.lock();
        self.ask(state);
        state.window.under_way() > 0 && !self.is_remote_reader_slow.load(Ordering::Relaxed)
    }

    pub(crate) fn set_reader_full(&self, is_full: bool) {
        self.is_reader_full.store(is_full, Ordering::Relaxed);
    }

    pub(super) fn receive_slow(&self) {
        self.is_remote_reader_slow.store(true, Ordering::Relaxed);
        self.set_awaits_path(&mut self.lock(), false);
    }

    pub(crate) fn skip_to(&self, offset: u64) {
        self.change_window(&mut self.lock(), |window| window.skip_to(offset));
    }

    pub(crate) fn charge(&self) -> Charge {
        self.circuit.charge()
    }

    pub(crate) fn circuit_capacity(&self) -> &Arc<Semaphore> {
        &self.circuit.send_permits
    }

    /// How many permits of the circuit's send limit each byte uses.
    pub(crate) fn permits_per_byte(&self) -> usize {
        if self.circuit.is_near.load(Ordering::Relaxed) { NEAR_DIVISOR } else { 1 }
    }

    /// This node's budget usage as the flow sees it.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.circuit.account.used_bytes()
    }

    pub(super) fn receive_ask(&self, offset: u64) -> Result<(), Violation> {
        let state = &mut *self.lock();
        if state.asks.len() >= CREDIT_ASKS_MAX {
            return Err(Violation);
        }
        state.asks.push_back(offset);
        self.respond_if_due(state);
        self.plan_review(state);
        Ok(())
    }

    pub(super) fn receive_response(&self, offset: u64) {
        let state = &mut *self.lock();
        let conditions = self.conditions(&state.window);
        self.change_window(state, |window| window.note_taken(offset, &conditions));
        self.set_awaits_path(state, false);
        self.plan_review(state);
    }

    /// The delayed check of a flow. It requests credit if that is due, and tells the other end if the local reader is
    /// slow. Returns true if the flow must be woken because the other end has been waiting since the last review.
    pub(super) fn review(&self) -> bool {
        let state = &mut *self.lock();
        state.awaits_review = false;
        if state.window.should_ask() {
            self.ask(state);
        }
        let oldest = state.asks.front().copied();
        let has_waited = oldest.is_some() && oldest == state.reviewed_ask;
        state.reviewed_ask = oldest;
        state.has_peer_waited |= has_waited;
        if has_waited && !state.has_reported_slow && self.is_reader_full.load(Ordering::Relaxed) {
            state.has_reported_slow = true;
            self.circuit.queue_notice(Notice::Slow { flow: self.flow });
        }
        self.plan_review(state);
        has_waited
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn conditions(&self, window: &Window) -> Conditions {
        let class_bytes = self.circuit.account.classes[window.class()].load(Ordering::Relaxed);
        let is_reader_slow = self.is_remote_reader_slow.load(Ordering::Relaxed);
        Conditions {
            // Every read gets here, and the clock is the most expensive input.
            now: if is_reader_slow { self.circuit.clock.now() } else { MonotonicTime::ZERO },
            round_trip: Duration::from_micros(self.circuit.round_trip_us.load(Ordering::Relaxed)),
            used_bytes: self.circuit.used_bytes(),
            others_bytes: class_bytes.saturating_sub(window.class_bytes()),
            is_reader_slow,
            is_near: self.circuit.is_near.load(Ordering::Relaxed),
        }
    }

    /// Changes the window and updates the totals that include it.
    fn change_window(&self, state: &mut State, change: impl FnOnce(&mut Window)) {
        let classes = &self.circuit.account.classes;
        let window = &mut state.window;
        replace_term(&classes[window.class()], window.class_bytes(), 0);
        change(window);
        replace_term(&classes[window.class()], 0, window.class_bytes());
        state.charge.set(window.under_way().saturating_sub(CREDIT_BYTES_MIN));
    }

    fn set_awaits_path(&self, state: &mut State, awaits_path: bool) {
        replace_term(&self.circuit.flows_awaiting_path, state.awaits_path.into(), awaits_path.into());
        state.awaits_path = awaits_path;
    }

    fn ask_if_due(&self, state: &mut State) {
        if state.window.must_ask(state.size) {
            self.ask(state);
        }
        self.plan_review(state);
    }

    fn ask(&self, state: &mut State) {
        if let Some(offset) = state.window.ask(self.circuit.clock.now()) {
            self.circuit.queue_notice(Notice::Ask { flow: self.flow, offset });
        }
    }

    fn respond_if_due(&self, state: &mut State) {
        let taken = state.taken;
        if state.asks.front().is_some_and(|offset| *offset <= taken) {
            state.asks.retain(|offset| *offset > taken);
            self.circuit.queue_notice(Notice::Taken { flow: self.flow, offset: taken });
        }
    }

    /// Schedules a review, unless the flow is idle or already known to be stalled.
    fn plan_review(&self, state: &mut State) {
        let may_be_slow = !state.asks.is_empty() && !state.has_reported_slow;
        if !state.awaits_review && (may_be_slow || state.window.should_ask()) {
            state.awaits_review = true;
            self.circuit.review_later(self.flow);
        }
    }
}

impl Drop for FlowCredit {
    fn drop(&mut self) {
        self.set_awaits_path(&mut self.lock(), false);
        self.change_window(&mut self.lock(), |window| *window = Window::default());
    }
}
