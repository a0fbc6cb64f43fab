//! Congestion control of a circuit, and the feedback by which the circuit's socket knows what is in flight.
//!
//! The controller is Cubic, and starts over at each *move* of the circuit to another relay. It treats a long queue as
//! congestion, but not the losses of a dead relay or a lossy path.
//!
//! quinn sends no acknowledgement while it has data for which the window has no room. After a move the data in flight,
//! which the resend buffer sends again, exceeds the new window: with data in both directions each end would wait for
//! the other's acknowledgement, until quinn's own probes. So until the window has room again, each packet from the peer
//! allows one packet beyond it, which carries the acknowledgement.
//!
//! quinn shows neither which packets must be acknowledged nor when the last of them was. The controller sees every send
//! and every batch of acknowledgements with the bytes then in flight, and quinn asks it for its window exactly before
//! it builds a packet that must be acknowledged, never for an acknowledgement alone. Statistics ask for the window too,
//! so the socket trusts the feedback only if frames that must be acknowledged were counted as well.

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

/// No packet yet.
const NONE: u64 = u64::MAX;

/// What the controller of a circuit and its socket share.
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
    /// How often packets arrived from the peer, and how often at quinn's last request for the window.
    received: AtomicU64,
    received_when_asked: AtomicU64,
    /// Small packets that were acknowledged, and those of them that have waited in a queue.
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
    /// Whether something that must be acknowledged seems to be under way.
    pub fn in_flight(&self) -> bool {
        self.in_flight.load(Ordering::Acquire)
    }

    /// How often everything under way was acknowledged.
    pub fn idle_count(&self) -> u64 {
        self.idle_count.load(Ordering::Acquire)
    }

    /// Packets acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// The newest packet that was acknowledged.
    pub fn largest_acknowledged(&self) -> Option<u64> {
        Some(self.largest_acknowledged.load(Ordering::Acquire)).filter(|number| *number != NONE)
    }

    /// The packet that was built last.
    pub fn last_sent(&self) -> u64 {
        self.last_sent.load(Ordering::Acquire)
    }

    /// The circuit has moved: the estimate starts over.
    pub fn moved(&self) {
        self.moves.fetch_add(1, Ordering::AcqRel);
    }

    /// Packets have arrived from the peer.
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

    /// Data declared lost after the last acknowledgements is not in flight either.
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
    /// A factory whose controllers report to `feedback`.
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
            answered: 0,
            beyond: 0,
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
    /// When the last move was noticed: at the latest when the first packet after it was built.
    moved: Option<Instant>,
    queue_delay: QueueDelay,
    random_loss: RandomLoss,
    mtu: u16,
    /// Bytes in flight, and what was sent since the last acknowledgements though it need not be acknowledged.
    in_flight: u64,
    /// How many of the peer's packets were answered by a send.
    answered: u64,
    /// How many sends may still exceed the window since the last move; none once it has had room.
    beyond: u32,
}

impl CircuitController {
    fn notice_move(&mut self, now: Instant) {
        let moves = self.feedback.moves.load(Ordering::Acquire);
        if moves != self.seen_moves {
            self.seen_moves = moves;
            self.moved = Some(now);
            self.queue_delay = QueueDelay::new();
            self.random_loss = RandomLoss::new();
            self.beyond = CIRCUIT_WINDOW_OVERSHOOT_MAX;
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

    /// Whether one packet may exceed the window, because a packet of the peer has not been answered yet. That is
    /// allowed only just after a move, also one that the controller has not noticed because it has sent nothing since.
    fn goes_beyond(&self) -> bool {
        let moved = self.feedback.moves.load(Ordering::Acquire) != self.seen_moves;
        (moved || self.beyond > 0) && self.feedback.received_when_asked.load(Ordering::Acquire) != self.answered
    }
}

/// The round trip of a circuit's present path without any delay in queues.
pub(crate) fn base_round_trip(circuit: &quinn::Connection) -> Option<Duration> {
    let controller = circuit.congestion_state().into_any().downcast::<CircuitController>().ok()?;
    Some(controller.queue_delay.base())
}

impl Controller for CircuitController {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.notice_move(now);
        if self.in_flight + bytes >= self.cubic.window() {
            self.beyond = self.beyond.saturating_sub(1);
        }
        self.in_flight += bytes;
        self.answered = self.feedback.received_when_asked.load(Ordering::Acquire);
        self.feedback.on_sent(last_packet_number);
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.notice_move(now);
        self.feedback.acknowledged.fetch_add(1, Ordering::AcqRel);
        if !self.is_from_before_move(sent) {
            self.check_delay(now, sent);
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
            self.beyond = 0;
        }
        self.cubic.on_end_acks(now, in_flight, app_limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.notice_move(now);
        self.feedback.on_lost(lost_bytes);
        self.in_flight = self.in_flight.saturating_sub(lost_bytes);
        // Without lost bytes, a router has marked a packet.
        let may_be_random = !is_persistent_congestion && lost_bytes > 0;
        let is_excused = self.is_from_before_move(sent) || (may_be_random && self.random_loss.excuses(lost_bytes));
        if !is_excused {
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
        // The peer would acknowledge a smaller window only by its timer. quinn keeps room for one more packet.
        let least = u64::from(CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX + 2) * u64::from(self.mtu);
        let window = self.cubic.window().max(least);
        // quinn checks for room for the packet and for what it has begun.
        if self.goes_beyond() { window.max(self.in_flight + 2 * u64::from(self.mtu) + 1) } else { window }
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
        // Any instant is fine: the controller only compares those that it is given.
        let start = tokio::time::Instant::now().into_std();
        let factory = Arc::new(CircuitControllerFactory::new(Arc::clone(&feedback)));
        (feedback, factory.build(start, 1_436), start)
    }

    #[test]
    fn only_what_must_be_acknowledged_is_in_flight() {
        let (feedback, mut controller, now) = controller();
        controller.on_sent(now, 40, 1);
        assert!(!feedback.in_flight(), "an acknowledgement alone");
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
        // Unless something new was sent since.
        let _ = controller.window();
        controller.on_sent(now, 1_200, 3);
        controller.on_congestion_event(now, now, false, 500);
        assert!(feedback.in_flight());
    }

    #[test]
    fn losses_leave_room_for_the_packets_that_the_peer_acknowledges_at_once() {
        let (_, mut controller, start) = controller();
        for ms in (10..400).step_by(10) {
            let now = start + Duration::from_millis(ms);
            controller.on_congestion_event(now, now, false, 1_200);
        }
        assert_eq!(controller.window(), 5 * 1_436);
    }

    #[test]
    fn a_move_starts_over_and_ignores_earlier_losses() {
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
        assert_eq!(controller.window(), first, "sent before the move");
        controller.on_congestion_event(at(40), at(25), false, 12_000);
        assert!(controller.window() < first, "sent after the move");
    }

    // With data in both directions acknowledgements are sent only with data, for which a new window has no room.
    #[test]
    fn after_a_move_each_received_packet_allows_one_until_the_window_has_room() {
        let (feedback, mut controller, now) = controller();
        let window = controller.window();
        controller.on_sent(now, 3 * window, 100);
        feedback.record_received();
        assert_eq!(controller.window(), window, "without a move the window is the window");
        feedback.moved();
        assert_eq!(controller.window(), 3 * window + 2 * 1_436 + 1, "also before the first packet after the move");
        controller.on_sent(now, 1_436, 101);
        assert_eq!(controller.window(), window, "one packet for each received one");
        feedback.record_received();
        assert_eq!(controller.window(), 3 * window + 3 * 1_436 + 1);
        controller.on_end_acks(now, 2 * window, false, Some(50));
        assert_eq!(controller.window(), 2 * window + 2 * 1_436 + 1, "it has no room yet");
        controller.on_end_acks(now, window / 2, false, Some(101));
        assert_eq!(controller.window(), window, "it has room");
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
