//! Congestion control for circuits, and the feedback that tells a circuit's socket whether data is in flight.
//!
//! The controller is Cubic, and restarts each time the circuit *moves* to another relay. It treats a long queueing
//! delay as congestion, but ignores losses caused by a dead relay or a lossy path.
//!
//! quinn sends no acknowledgments while it has data that does not fit in the congestion window. After a move, the data
//! in flight (which the resend buffer retransmits) exceeds the new window. With traffic in both directions, each end
//! would wait for the other's acknowledgment until quinn's probe timer fires. To avoid this, each packet from the peer
//! allows one packet beyond the window, which carries the acknowledgment. This lasts until the window has space again.
//!
//! quinn does not expose which packets are ack-eliciting or when the last of them was acknowledged, so the controller
//! infers it. The controller sees every send and every batch of acknowledgments, with the bytes in flight. quinn
//! queries the window just before it builds an ack-eliciting packet, and never for a pure acknowledgment. Reading
//! statistics also queries the window, so the socket trusts the feedback only if ack-eliciting frames were counted too.

mod queue_delay;
mod random_loss;

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_cluster::{
    limits::{
        CIRCUIT_FIRST_WINDOW_BYTES, CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX, CIRCUIT_WINDOW_OVERSHOOT_MAX,
        MESSAGE_QUEUE_DIVISOR, RANDOM_LOSS_QUEUE_MIN,
    },
    relays::lane::courtesy::Messages,
};
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use self::{queue_delay::QueueDelay, random_loss::RandomLoss};

/// The sentinel for "no packet yet".
const NONE: u64 = u64::MAX;

/// The state shared by a circuit's congestion controller and its socket.
#[derive(Debug)]
pub struct CongestionFeedback {
    asked: AtomicBool,
    in_flight: AtomicBool,
    sent_since_end: AtomicBool,
    left_bytes: AtomicU64,
    idle_count: AtomicU64,
    acknowledged: AtomicU64,
    largest_acknowledged: AtomicU64,
    last_sent: AtomicU64,
    moves: AtomicU64,
    /// How many times packets have arrived from the peer, and that count when quinn last queried the window.
    received: AtomicU64,
    received_when_asked: AtomicU64,
    /// The number of small packets that were acknowledged, and how many of them were delayed in a queue.
    messages: AtomicU64,
    messages_delayed: AtomicU64,
}

impl Default for CongestionFeedback {
    fn default() -> Self {
        Self {
            asked: AtomicBool::new(false),
            in_flight: AtomicBool::new(false),
            sent_since_end: AtomicBool::new(false),
            left_bytes: AtomicU64::new(0),
            idle_count: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            largest_acknowledged: AtomicU64::new(NONE),
            last_sent: AtomicU64::new(0),
            moves: AtomicU64::new(0),
            received: AtomicU64::new(0),
            received_when_asked: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            messages_delayed: AtomicU64::new(0),
        }
    }
}

impl CongestionFeedback {
    /// Whether an ack-eliciting packet appears to be in flight.
    pub fn in_flight(&self) -> bool {
        self.in_flight.load(Ordering::Acquire)
    }

    /// How many times all packets in flight have been acknowledged.
    pub fn idle_count(&self) -> u64 {
        self.idle_count.load(Ordering::Acquire)
    }

    /// Packets acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// The highest acknowledged packet number.
    pub fn largest_acknowledged(&self) -> Option<u64> {
        Some(self.largest_acknowledged.load(Ordering::Acquire)).filter(|number| *number != NONE)
    }

    /// The number of the most recently built packet.
    pub fn last_sent(&self) -> u64 {
        self.last_sent.load(Ordering::Acquire)
    }

    /// Records that the circuit moved to another relay, which resets the controller.
    pub fn moved(&self) {
        self.moves.fetch_add(1, Ordering::AcqRel);
    }

    /// Records that packets arrived from the peer.
    pub fn record_received(&self) {
        self.received.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn messages(&self) -> Messages {
        Messages { all: self.messages.load(Ordering::Relaxed), delayed: self.messages_delayed.load(Ordering::Relaxed) }
    }

    fn on_message(&self, round_trip: Duration, base: Duration) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        if round_trip.saturating_sub(base) > (base / MESSAGE_QUEUE_DIVISOR).max(RANDOM_LOSS_QUEUE_MIN) {
            self.messages_delayed.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn clear(&self) {
        self.in_flight.store(false, Ordering::Release);
        self.idle_count.fetch_add(1, Ordering::AcqRel);
    }

    fn on_sent(&self, number: u64) {
        self.last_sent.store(number, Ordering::Release);
        if self.asked.swap(false, Ordering::AcqRel) {
            self.sent_since_end.store(true, Ordering::Release);
            self.in_flight.store(true, Ordering::Release);
        }
    }

    fn on_end(&self, left_bytes: u64, largest: Option<u64>) {
        self.left_bytes.store(left_bytes, Ordering::Release);
        self.sent_since_end.store(false, Ordering::Release);
        if let Some(number) = largest {
            self.largest_acknowledged.store(number, Ordering::Release);
        }
        if left_bytes == 0 {
            self.clear();
        }
    }

    /// Data that is declared lost after the last acknowledgments is no longer in flight either.
    fn on_lost(&self, bytes: u64) {
        let left = self.left_bytes.load(Ordering::Acquire).saturating_sub(bytes);
        self.left_bytes.store(left, Ordering::Release);
        if bytes > 0 && left == 0 && !self.sent_since_end.load(Ordering::Acquire) {
            self.clear();
        }
    }
}

/// Creates the controller of one circuit.
#[derive(Debug)]
pub struct CircuitControllerFactory {
    feedback: Arc<CongestionFeedback>,
    config: Arc<CubicConfig>,
}

impl CircuitControllerFactory {
    /// Creates a factory whose controllers report to `feedback`.
    #[must_use]
    pub fn new(feedback: Arc<CongestionFeedback>) -> Self {
        let mut config = CubicConfig::default();
        config.initial_window(CIRCUIT_FIRST_WINDOW_BYTES);
        Self { feedback, config: Arc::new(config) }
    }
}

impl ControllerFactory for CircuitControllerFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(CircuitController {
            cubic: Cubic::new(Arc::clone(&self.config), now, current_mtu),
            config: Arc::clone(&self.config),
            seen_moves: self.feedback.moves.load(Ordering::Acquire),
            feedback: Arc::clone(&self.feedback),
            moved: None,
            queue_delay: QueueDelay::new(),
            random_loss: RandomLoss::new(),
            mtu: current_mtu,
            in_flight: 0,
            received_at_last_send: 0,
            extra_sends: 0,
        })
    }
}

/// Cubic, restarted at each move.
#[derive(Clone, Debug)]
struct CircuitController {
    cubic: Cubic,
    config: Arc<CubicConfig>,
    feedback: Arc<CongestionFeedback>,
    seen_moves: u64,
    /// When the controller noticed the last move, which is no later than when the first packet after it was built.
    moved: Option<Instant>,
    queue_delay: QueueDelay,
    random_loss: RandomLoss,
    mtu: u16,
    /// The bytes in flight, plus any non-ack-eliciting bytes sent since the last acknowledgments.
    in_flight: u64,
    /// The receive count as of the last send. Packets received after that are still unanswered.
    received_at_last_send: u64,
    /// How many more sends may exceed the window after the last move. It drops to 0 once the window has space.
    extra_sends: u32,
}

impl CircuitController {
    fn notice_move(&mut self, now: Instant) {
        let moves = self.feedback.moves.load(Ordering::Acquire);
        if moves != self.seen_moves {
            self.seen_moves = moves;
            self.moved = Some(now);
            self.queue_delay = QueueDelay::new();
            self.random_loss = RandomLoss::new();
            self.extra_sends = CIRCUIT_WINDOW_OVERSHOOT_MAX;
            self.cubic = Cubic::new(Arc::clone(&self.config), now, self.mtu);
        }
    }

    /// Whether a packet was sent on a path that is no longer used.
    fn is_from_before_move(&self, sent: Instant) -> bool {
        self.moved.is_some_and(|moved| sent < moved)
    }

    /// Treats a long delay as congestion, but only above the initial window, because other traffic may cause the queue.
    fn check_delay(&mut self, now: Instant, sent: Instant) {
        let is_late = self.queue_delay.is_late(now, now.saturating_duration_since(sent));
        if is_late && self.cubic.window() > CIRCUIT_FIRST_WINDOW_BYTES {
            self.cubic.on_congestion_event(now, sent, false, 0);
        }
    }

    /// Starts like a new circuit if the path has become much longer, because the window has collapsed in the meantime.
    fn check_path(&mut self, now: Instant, round_trip: Duration) {
        let is_new_path = self.queue_delay.expire_base(now, round_trip, self.in_flight);
        if is_new_path && self.cubic.window() < CIRCUIT_FIRST_WINDOW_BYTES {
            self.random_loss = RandomLoss::new();
            self.cubic = Cubic::new(Arc::clone(&self.config), now, self.mtu);
        }
    }

    /// Whether one packet may exceed the window to acknowledge a packet from the peer. This is allowed only just after
    /// a move, including a move that the controller has not noticed yet because it has sent nothing since.
    fn may_exceed_window(&self) -> bool {
        let moved = self.feedback.moves.load(Ordering::Acquire) != self.seen_moves;
        (moved || self.extra_sends > 0)
            && self.feedback.received_when_asked.load(Ordering::Acquire) != self.received_at_last_send
    }
}

/// Returns the round-trip time of a circuit's current path without queueing delay.
pub(crate) fn base_round_trip(circuit: &quinn::Connection) -> Option<Duration> {
    let controller = circuit.congestion_state().into_any().downcast::<CircuitController>().ok()?;
    Some(controller.queue_delay.base())
}

impl Controller for CircuitController {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.notice_move(now);
        if self.in_flight + bytes >= self.cubic.window() {
            self.extra_sends = self.extra_sends.saturating_sub(1);
        }
        self.in_flight += bytes;
        self.received_at_last_send = self.feedback.received_when_asked.load(Ordering::Acquire);
        self.feedback.on_sent(last_packet_number);
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.notice_move(now);
        self.feedback.acknowledged.fetch_add(1, Ordering::AcqRel);
        if !self.is_from_before_move(sent) {
            self.check_delay(now, sent);
            // Unlike the packet's own time, the smoothed time excludes the peer's delay of the acknowledgment.
            self.check_path(now, rtt.get().min(now.saturating_duration_since(sent)));
            self.random_loss.acknowledged(bytes, self.cubic.window(), (rtt.get(), self.queue_delay.base()));
            if bytes < u64::from(self.mtu / 2) {
                self.feedback.on_message(rtt.get(), self.queue_delay.base());
            }
        }
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest: Option<u64>) {
        self.feedback.on_end(in_flight, largest);
        self.in_flight = in_flight;
        if in_flight + u64::from(self.mtu) < self.cubic.window() {
            self.extra_sends = 0;
        }
        self.cubic.on_end_acks(now, in_flight, app_limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.notice_move(now);
        self.feedback.on_lost(lost_bytes);
        self.in_flight = self.in_flight.saturating_sub(lost_bytes);
        // An event without lost bytes means that a router marked a packet (ECN).
        let may_be_random = !is_persistent_congestion && lost_bytes > 0;
        let is_tolerated =
            self.is_from_before_move(sent) || (may_be_random && self.random_loss.is_random_loss(lost_bytes));
        if !is_tolerated {
            self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu;
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.feedback.asked.store(true, Ordering::Release);
        self.feedback.received_when_asked.store(self.feedback.received.load(Ordering::Acquire), Ordering::Release);
        // With a smaller window, the peer would acknowledge only when its timer fires. quinn also reserves space for
        // one more packet.
        let least = u64::from(CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX + 2) * u64::from(self.mtu);
        let window = self.cubic.window().max(least);
        // quinn requires space for both the new packet and the data that it has already started to build.
        if self.may_exceed_window() { window.max(self.in_flight + 2 * u64::from(self.mtu) + 1) } else { window }
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn controller() -> (Arc<CongestionFeedback>, Box<dyn Controller>, Instant) {
        let feedback = Arc::new(CongestionFeedback::default());
        // Any instant works, because the controller only compares the instants that it is given.
        let start = tokio::time::Instant::now().into_std();
        let factory = Arc::new(CircuitControllerFactory::new(Arc::clone(&feedback)));
        (feedback, factory.build(start, 1_436), start)
    }

    #[test]
    fn only_ack_eliciting_packets_count_as_in_flight() {
        let (feedback, mut controller, now) = controller();
        controller.on_sent(now, 40, 1);
        assert!(!feedback.in_flight(), "an ACK-only packet is not in flight");
        let _ = controller.window();
        controller.on_sent(now, 1_200, 2);
        assert!(feedback.in_flight());
        controller.on_end_acks(now, 600, false, Some(1));
        assert!(feedback.in_flight());
        controller.on_end_acks(now, 0, false, Some(2));
        assert!(!feedback.in_flight());
        assert_eq!((feedback.idle_count(), feedback.largest_acknowledged(), feedback.last_sent()), (1, Some(2), 2));
    }

    #[test]
    fn lost_data_is_not_in_flight() {
        let (feedback, mut controller, now) = controller();
        let _ = controller.window();
        controller.on_sent(now, 1_200, 1);
        controller.on_end_acks(now, 500, false, Some(2));
        controller.on_congestion_event(now, now, false, 500);
        assert!(!feedback.in_flight());
        // Data is still in flight if something new was sent in the meantime.
        let _ = controller.window();
        controller.on_sent(now, 1_200, 3);
        controller.on_congestion_event(now, now, false, 500);
        assert!(feedback.in_flight());
    }

    #[test]
    fn losses_never_shrink_window_below_five_packets() {
        let (_, mut controller, start) = controller();
        for ms in (10..400).step_by(10) {
            let now = start + Duration::from_millis(ms);
            controller.on_congestion_event(now, now, false, 1_200);
        }
        assert_eq!(controller.window(), 5 * 1_436);
    }

    #[test]
    fn relay_move_resets_window_and_ignores_earlier_losses() {
        let (feedback, mut controller, start) = controller();
        let at = |ms| start + Duration::from_millis(ms);
        let first = controller.window();
        controller.on_congestion_event(at(10), at(5), false, 12_000);
        let halved = controller.window();
        assert!(halved < first);
        feedback.moved();
        controller.on_sent(at(20), 1_200, 9);
        assert_eq!(controller.window(), first);
        controller.on_congestion_event(at(30), at(15), false, 50_000);
        assert_eq!(controller.window(), first, "losses from before the move should be ignored");
        controller.on_congestion_event(at(40), at(25), false, 12_000);
        assert!(controller.window() < first, "losses after the move should shrink the window");
    }

    // With traffic in both directions, acknowledgments are sent only with data, and a fresh window has no space for
    // that data.
    #[test]
    fn after_move_each_received_packet_allows_one_send_while_window_is_full() {
        let (feedback, mut controller, now) = controller();
        let window = controller.window();
        controller.on_sent(now, 3 * window, 100);
        feedback.record_received();
        assert_eq!(controller.window(), window, "without a move, the window is not exceeded");
        feedback.moved();
        assert_eq!(controller.window(), 3 * window + 2 * 1_436 + 1, "the allowance applies immediately after the move");
        controller.on_sent(now, 1_436, 101);
        assert_eq!(controller.window(), window, "each received packet allows one send");
        feedback.record_received();
        assert_eq!(controller.window(), 3 * window + 3 * 1_436 + 1);
        controller.on_end_acks(now, 2 * window, false, Some(50));
        assert_eq!(controller.window(), 2 * window + 2 * 1_436 + 1, "the socket is still full");
        controller.on_end_acks(now, window / 2, false, Some(101));
        assert_eq!(controller.window(), window, "the window has capacity again");
        controller.on_sent(now, 2 * window, 102);
        feedback.record_received();
        assert_eq!(controller.window(), window);

        feedback.moved();
        for number in 0..CIRCUIT_WINDOW_OVERSHOOT_MAX {
            feedback.record_received();
            assert!(controller.window() > window);
            controller.on_sent(now, 1_436, u64::from(number));
        }
        feedback.record_received();
        assert_eq!(controller.window(), window, "bounded");
    }
}
