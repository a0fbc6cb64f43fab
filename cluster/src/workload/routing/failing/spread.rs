//! Detects errors on endpoints whose requests are all different, such as `/orders/17` or `/index.php?id=17`.
//!
//! No single page of such an endpoint fails twice, and the node's own request usually does not reach the database.

use postroad_core::time::MonotonicTime;

use super::{Digest, Streak};

/// The minimum number of an endpoint's pages that have worked, which shows that clients use it.
const SERVED_PAGES_MIN: usize = 3;

/// The minimum number of different pages that fail. Fewer pages could be a few broken records.
const FAILING_PAGES_MIN: u32 = 10;

/// The 5xx responses on endpoints that worked earlier, since the last success on one of those endpoints.
#[derive(Debug, Default)]
pub(super) struct EndpointErrors {
    streak: Option<Streak>,
    /// One bit for each page in the streak.
    pages: u64,
    /// One bit for each endpoint in the streak.
    endpoints: u64,
}

impl EndpointErrors {
    /// Records a 5xx response. `served` has the pages that recently worked.
    pub(super) fn record_error(&mut self, now: MonotonicTime, page: Digest, served: &[Digest]) {
        if served.iter().filter(|known| known.endpoint == page.endpoint).count() < SERVED_PAGES_MIN {
            return;
        }
        let streak = self.streak.get_or_insert(Streak::new(now));
        streak.record(now);
        if streak.failures == 1 {
            self.pages = 0;
            self.endpoints = 0;
        }
        self.pages |= 1 << page.slot();
        self.endpoints |= endpoint_bit(page);
    }

    pub(super) const fn record_success(&mut self, page: Digest) {
        if self.endpoints & endpoint_bit(page) != 0 {
            self.streak = None;
        }
    }

    /// The streak, if it covers enough pages.
    pub(super) const fn confirmed_streak(&self) -> Option<Streak> {
        if self.pages.count_ones() >= FAILING_PAGES_MIN { self.streak } else { None }
    }
}

const fn endpoint_bit(page: Digest) -> u64 {
    1 << (page.endpoint % u64::BITS)
}
