//! Distinguishes random packet loss from congestion.
//!
//! Cubic treats every loss as congestion. At 0.5% loss it sends about 25 kB per round trip, regardless of the path's
//! bandwidth.

use std::time::Duration;

use postroad_cluster::limits::{RANDOM_LOSS_BYTES_MIN, RANDOM_LOSS_DIVISOR, RANDOM_LOSS_QUEUE_MIN};

/// The losses of one path.
#[derive(Clone, Debug)]
pub(super) struct RandomLoss {
    /// How many bytes may be lost before the loss counts as congestion. Acknowledged bytes refill the allowance.
    allowance: u64,
    /// The smoothed round-trip time and the minimum round-trip time of this path.
    round_trip: Duration,
    base: Duration,
}

impl RandomLoss {
    pub(super) const fn new() -> Self {
        Self { allowance: RANDOM_LOSS_BYTES_MIN, round_trip: Duration::ZERO, base: Duration::MAX }
    }

    pub(super) fn acknowledged(&mut self, bytes: u64, window: u64, (round_trip, base): (Duration, Duration)) {
        let most = (window / RANDOM_LOSS_DIVISOR).max(RANDOM_LOSS_BYTES_MIN);
        self.allowance = (self.allowance + bytes / RANDOM_LOSS_DIVISOR).min(most);
        self.round_trip = round_trip;
        self.base = base;
    }

    /// Whether a loss of `bytes` can be ignored as random. That is the case if losses are rare and no queue has built
    /// up.
    pub(super) fn is_random_loss(&mut self, bytes: u64) -> bool {
        let has_queue = self.round_trip.saturating_sub(self.base) > (self.base / 4).max(RANDOM_LOSS_QUEUE_MIN);
        let is_tolerated = !has_queue && bytes <= self.allowance;
        self.allowance = self.allowance.saturating_sub(bytes);
        is_tolerated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 1_000_000;
    const FAR: Duration = Duration::from_millis(40);

    #[test]
    fn only_rare_losses_are_treated_as_random() {
        for (one_in, is_tolerated) in [(200, true), (50, true), (20, false)] {
            let mut loss = RandomLoss::new();
            let tolerated = (0..100).filter(|_| {
                loss.acknowledged(one_in * 1_400, WINDOW, (FAR, FAR));
                loss.is_random_loss(1_400)
            });
            assert_eq!(tolerated.count() == 100, is_tolerated, "one in {one_in}");
        }
    }

    #[test]
    fn random_loss_allowance_is_capped_at_a_fraction_of_the_window() {
        for (window, most) in [(10_000, RANDOM_LOSS_BYTES_MIN), (WINDOW, WINDOW / RANDOM_LOSS_DIVISOR)] {
            let mut loss = RandomLoss::new();
            loss.acknowledged(1 << 30, window, (FAR, FAR));
            assert!(!loss.clone().is_random_loss(most + 1), "{window}");
            assert!(loss.is_random_loss(most), "{window}");
            assert!(!loss.is_random_loss(1), "{window}");
        }
    }

    #[test]
    fn loss_is_not_treated_as_random_while_there_is_queueing_delay() {
        for (base_ms, now_ms, is_tolerated) in [(40, 50, true), (40, 51, false), (1, 4, true), (1, 5, false)] {
            let mut loss = RandomLoss::new();
            let base = Duration::from_millis(base_ms);
            loss.acknowledged(1_400, WINDOW, (Duration::from_millis(now_ms), base));
            assert_eq!(loss.is_random_loss(1_400), is_tolerated, "{now_ms} ms after {base_ms} ms");
            loss.acknowledged(1_400, WINDOW, (base, base));
            assert!(loss.is_random_loss(1_400), "the queue has drained");
        }
    }
}
