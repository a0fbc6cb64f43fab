//! Tests how windows adapt to their readers, both alone and alongside many stalled flows.

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// The flows from one node to another.
#[derive(Default)]
struct Pair {
    now: MonotonicTime,
    used_bytes: u64,
    class_bytes: [u64; CLASS_COUNT],
    is_near: bool,
}

impl Pair {
    fn conditions(&self, window: &Window) -> Conditions {
        let others_bytes = self.class_bytes[window.class()];
        Conditions {
            now: self.now,
            round_trip: ROUND_TRIP,
            used_bytes: self.used_bytes,
            others_bytes,
            is_reader_slow: true,
            is_near: self.is_near,
        }
    }

    fn size(&self, window: &Window) -> u64 {
        window.size(&self.conditions(window), Carrier::Circuit)
    }

    /// Fills the window, and returns the offset that the flow asks for.
    fn fill(&self, window: &mut Window) -> u64 {
        let size = self.size(window);
        window.note_sent(window.room(size), Carrier::Circuit);
        assert!(window.must_ask(size));
        window.ask(self.now).unwrap()
    }

    /// Sends a full window, which the reader consumes after `duration`.
    fn exchange(&mut self, window: &mut Window, duration: Duration) {
        let offset = self.fill(window);
        self.now = self.now.saturating_add(duration);
        window.note_taken(offset, &self.conditions(window));
    }

    /// Returns the window of a new flow whose reader has promptly consumed at least `bytes`.
    fn read(&mut self, bytes: u64) -> Window {
        let mut window = Window::default();
        while window.taken < bytes {
            self.exchange(&mut window, ROUND_TRIP);
        }
        window
    }

    fn stall_after(&mut self, bytes: u64) {
        let mut window = self.read(bytes);
        self.fill(&mut window);
        self.used_bytes += window.under_way() - CREDIT_BYTES_MIN;
        self.class_bytes[window.class()] += window.class_bytes();
    }
}

#[test]
fn notice_encoding_is_stable() {
    let notices = [Notice::Ask { flow: 4, offset: 258 }, Notice::Taken { flow: 4, offset: 258 }, Notice::Used(258)];
    for (notice, [kind, flow]) in notices.into_iter().zip([[1, 4], [2, 4], [3, 0]]) {
        let bytes = [kind, 0, 0, 0, 0, 0, 0, 0, flow, 0, 0, 0, 0, 0, 0, 1, 2];
        assert_eq!(notice.encode(), bytes);
        assert_eq!(Notice::decode(bytes), Ok(notice));
    }
    let slow = [4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(Notice::Slow { flow: 9 }.encode(), slow);
    assert_eq!(Notice::decode(slow), Ok(Notice::Slow { flow: 9 }));
    assert_eq!(Notice::decode([3; Notice::BYTES]), Err(Violation));
    assert_eq!(Notice::decode([4; Notice::BYTES]), Err(Violation));
}

#[test]
fn window_grows_with_the_read_rate() {
    let mut pair = Pair::default();
    let mut window = Window::default();
    assert_eq!(pair.size(&window), CREDIT_BYTES_FIRST);
    pair.exchange(&mut window, Duration::from_secs(100));
    for _ in 0..3 {
        assert_eq!(pair.size(&window), CREDIT_BYTES_SLOW, "a socket burst must not grow the window");
        pair.exchange(&mut window, ROUND_TRIP);
    }
    for _ in 0..12 {
        pair.exchange(&mut window, ROUND_TRIP);
    }
    assert_eq!(pair.size(&window), u64::from(FLOW_WINDOW_BYTES));
}

#[test]
fn stalled_reader_gets_no_more_credit_despite_a_large_window() {
    let mut pair = Pair::default();
    let mut window = pair.read(10 << 20);
    window.note_sent(100_000, Carrier::Circuit);
    assert!(window.should_ask() && !window.must_ask(pair.size(&window)));
    window.ask(pair.now).unwrap();
    pair.now = pair.now.saturating_add(Duration::from_secs(1));
    assert_eq!(window.room(pair.size(&window)), 0);
    let slow_path = Conditions { is_reader_slow: false, ..pair.conditions(&window) };
    assert_eq!(window.size(&slow_path, Carrier::Circuit), u64::from(FLOW_WINDOW_BYTES));
}

#[test]
fn stalled_flows_stay_within_budget_and_do_not_starve_an_active_reader() {
    for read_bytes in [0, 1 << 20, 5 << 20] {
        let mut pair = Pair::default();
        for _ in 0..20_000 {
            pair.stall_after(read_bytes);
        }
        assert!(pair.used_bytes < FLOW_BUDGET_BYTES, "{read_bytes}: {}", pair.used_bytes);
        let reader = pair.read(40 << 20);
        assert!(pair.size(&reader) >= CREDIT_BYTES_FIRST, "{read_bytes}: {}", pair.size(&reader));
    }
}

#[test]
fn nearby_peers_buffer_less_for_many_flows_but_keep_the_initial_window() {
    let [far_bytes, near_bytes] = [false, true].map(|is_near| {
        let mut pair = Pair { is_near, ..Pair::default() };
        assert_eq!(pair.size(&Window::default()), CREDIT_BYTES_FIRST);
        for _ in 0..50 {
            pair.stall_after(0);
        }
        pair.used_bytes
    });
    assert!(near_bytes < far_bytes / 2, "{near_bytes}, {far_bytes}");
}

#[test]
fn a_few_concurrent_responses_between_nearby_peers_keep_the_initial_window() {
    let mut pair = Pair { is_near: true, ..Pair::default() };
    pair.class_bytes[0] = 7 * (512 << 10);
    assert_eq!(pair.size(&Window::default()), CREDIT_BYTES_FIRST);
}

#[test]
fn small_writes_block_before_quinn_would_close_the_circuit() {
    let pair = Pair::default();
    let mut window = Window::default();
    while window.room(pair.size(&window)) > 0 {
        window.note_sent(1, Carrier::Circuit);
        if window.must_ask(pair.size(&window)) {
            window.ask(pair.now);
        }
    }
    assert_eq!(window.under_way(), 1_024);
}

#[test]
fn peer_cannot_acknowledge_unsent_bytes_or_shrink_the_window_to_zero() {
    let mut pair = Pair::default();
    let mut window = Window::default();
    let offset = pair.fill(&mut window);
    window.note_taken(offset - 1, &pair.conditions(&window));
    assert_eq!(window.under_way(), offset);
    window.note_taken(u64::MAX, &pair.conditions(&window));
    assert_eq!(window.taken, offset);
    pair.used_bytes = u64::MAX;
    assert_eq!(pair.size(&window), CREDIT_BYTES_MIN);
}
