//! Decides whether an address is failing for its clients, from the outcomes of their requests and connections.
//!
//! Errors alone prove little, because a scanner can provoke them on a healthy site. A run of errors is therefore
//! reported only with one of these confirmations:
//!
//! - No replica could be reached.
//! - The errors are on pages that worked earlier.
//! - The node's own request to the address fails too.
//! - Clients keep requesting a page that always fails, or get no response on pages that worked.
//! - Requests hang on many different paths.
//! - Many different pages fail on an endpoint that worked earlier.
//!
//! Each confirmation expires separately, so that a scanner's errors cannot keep it alive after an outage.

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

pub use self::{digest::Digest, stall::DELAYED_AFTER};
use self::{spread::EndpointErrors, stall::Stall};
use crate::id::Name;

mod digest;
mod spread;
mod stall;

/// The maximum number of failing addresses in one report. If more addresses fail, they most likely have a common cause.
pub const REPORTED_MAX: usize = 32;

/// How long an address must fail before it is reported. The leader then has the report within a minute.
const REPORTED_AFTER: Duration = Duration::from_secs(50);

/// The minimum time between the first and the last failure, so that a single burst is not reported.
const SPAN_MIN: Duration = Duration::from_secs(30);

/// The minimum number of failures before an address is reported. Fewer failures could all come from one unlucky client.
const FAILURES_MIN: u32 = 5;

/// How many failures it counts as when no replica could be reached. The client waits a long time in that case, so it
/// sends few requests.
const UNREACHED_WEIGHT: u32 = 3;

/// The points that each failure adds to a run's balance. Each success subtracts 1, and the run ends at 0, so it lasts
/// while more than a third of the requests fail.
const FAILURE_POINTS: u32 = 2;

/// The limit of the balance, which is also the maximum number of successes that it takes to end a run.
const BALANCE_MAX: u32 = 100;

/// After this long without a failure, a single success ends a run.
const QUIET: Duration = Duration::from_secs(15);

/// How long a run is remembered after its last failure if nothing shows that the address has recovered.
const REMEMBERED: Duration = Duration::from_mins(2);

/// Like [`REMEMBERED`], while the node's own requests keep failing. Clients may have given up by then.
const REMEMBERED_IF_CONFIRMED: Duration = Duration::from_mins(15);

/// How long a run lasts before the node sends its own requests. A failover is over by then.
const CHECKED_AFTER: Duration = Duration::from_secs(20);

/// The minimum interval between the node's own requests.
const CHECK_PAUSE: Duration = Duration::from_secs(3);

/// How many recently served pages are remembered for each address.
const PAGES_MAX: usize = 64;

/// How many failing pages are tracked for each address.
const FAILING_PAGES_MAX: usize = 16;

/// The minimum wait for a request without a response to count as a hang. Some servers close a scanner's connection
/// immediately.
const HANG_MIN: Duration = Duration::from_secs(1);

/// The minimum number of different paths in a widespread hang. A site has fewer endpoints for long polls.
const HANGING_PATHS_MIN: u32 = 5;

/// How a request or connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureSymptom {
    /// No replica accepted a connection in time.
    Unreached,
    /// The replica closed the connection or timed out, or the client stopped waiting.
    NoResponse,
    /// The replica responded with this 5xx status.
    Status(u16),
}

/// An address that has been failing on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingAddress {
    /// The workload or link that owns the address.
    pub name: Name,
    pub is_link: bool,
    /// `None` for the workload's TCP port on that node.
    pub url: Option<String>,
    /// How long it has been failing.
    pub seconds: u64,
    /// The symptom of the latest failure.
    pub symptom: FailureSymptom,
    /// How long the client of the latest failure waited.
    pub waited_seconds: u64,
}

/// The recent outcomes at one address of one node.
#[derive(Debug)]
pub struct AddressHistory {
    /// How long the client of the latest failure waited.
    last_wait: Duration,
    served: [Digest; PAGES_MAX],
    run: Option<FailureRun>,
    stall: Option<Stall>,
    /// When the node may send its next check request. This is `NEVER` while a check is in flight.
    next_check: MonotonicTime,
}

#[derive(Debug)]
struct FailureRun {
    first: MonotonicTime,
    last: MonotonicTime,
    symptom: FailureSymptom,
    failures: u32,
    /// The failures that a scanner cannot have provoked.
    conclusive: u32,
    balance: u32,
    has_failed_check: bool,
    /// When a replica last failed a request for a page that worked earlier.
    last_regression: Option<MonotonicTime>,
    /// The failures on pages that worked earlier, since the last success on any page.
    regressions: Option<Streak>,
    /// The pages that keep failing, except for files that never worked.
    pages: [Option<FailingPage>; FAILING_PAGES_MAX],
    hang: WidespreadHang,
    endpoint_errors: EndpointErrors,
}

/// Tracks a hang that is spread over so many pages that no single page fails repeatedly. Files are ignored, because
/// scanners request them, and because they are usually served even if the rest of the program hangs.
#[derive(Debug, Default)]
struct WidespreadHang {
    streak: Option<Streak>,
    /// One bit for each path in the streak.
    paths: u64,
    /// The pages that were served during the run, such as the front page. They say nothing about the other pages.
    unaffected: [Digest; FAILING_PAGES_MAX],
}

impl WidespreadHang {
    fn record_hang(&mut self, now: MonotonicTime, page: Digest, has_worked: bool) {
        if page.is_file() {
            return;
        }
        let slot = &mut self.unaffected[page.slot() % FAILING_PAGES_MAX];
        if *slot == page {
            *slot = Digest::default();
        }
        let streak = self.streak.get_or_insert(Streak::new(now));
        streak.record(now);
        if streak.failures == 1 {
            self.paths = 0;
        }
        // A long poll has a new query each time, so a query only counts as a separate path if it worked earlier.
        self.paths |= 1 << if has_worked { page.slot() } else { page.path_slot() };
    }

    /// Ends the streak, unless the page was already being served during the hang. A long poll that returns ends it too.
    fn record_success(&mut self, page: Digest) {
        let slot = &mut self.unaffected[page.slot() % FAILING_PAGES_MAX];
        if !page.is_file() && *slot != page {
            *slot = page;
            self.streak = None;
        }
    }

    /// The streak, if it covers enough paths.
    const fn confirmed_streak(&self) -> Option<Streak> {
        if self.paths.count_ones() >= HANGING_PATHS_MIN { self.streak } else { None }
    }
}

/// Consecutive failures.
#[derive(Clone, Copy, Debug)]
struct Streak {
    failures: u32,
    first: MonotonicTime,
    last: MonotonicTime,
    /// The longest time between two failures.
    longest_gap: Duration,
}

#[derive(Clone, Copy, Debug)]
struct FailingPage {
    page: Digest,
    streak: Streak,
    /// Whether the page hangs or worked earlier. Either shows that real clients use the page, so successes on other
    /// pages do not clear its failures.
    has_clients: bool,
}

impl Streak {
    const fn new(now: MonotonicTime) -> Self {
        Self { failures: 0, first: now, last: now, longest_gap: Duration::ZERO }
    }

    fn record(&mut self, now: MonotonicTime) {
        let has_ended = self.failures >= FAILURES_MIN && !self.is_ongoing(now);
        if has_ended || now.duration_since(self.last) > REMEMBERED {
            *self = Self::new(now);
        }
        self.failures = self.failures.saturating_add(1);
        self.longest_gap = self.longest_gap.max(now.duration_since(self.last));
        self.last = now;
    }

    /// Whether clients are probably still failing, judging by how often they have sent requests so far.
    fn is_ongoing(&self, now: MonotonicTime) -> bool {
        now.duration_since(self.last) < QUIET.max(self.longest_gap.saturating_mul(2))
    }

    /// Whether the streak shows an outage, regardless of the node's own requests.
    fn is_outage(&self, now: MonotonicTime) -> bool {
        self.failures >= FAILURES_MIN && has_lasted(self.first, self.last, now) && self.is_ongoing(now)
    }
}

/// Whether failures between `first` and `last` have lasted long enough to be reported.
fn has_lasted(first: MonotonicTime, last: MonotonicTime, now: MonotonicTime) -> bool {
    now.duration_since(first) >= REPORTED_AFTER && last.duration_since(first) >= SPAN_MIN
}

impl Default for AddressHistory {
    fn default() -> Self {
        Self {
            served: [Digest::default(); PAGES_MAX],
            run: None,
            stall: None,
            next_check: MonotonicTime::ZERO,
            last_wait: Duration::ZERO,
        }
    }
}

impl FailureRun {
    fn is_quiet(&self, now: MonotonicTime) -> bool {
        now.duration_since(self.last) >= QUIET
    }

    /// Whether one success shows that the address has recovered.
    fn ends_with_success(&self, now: MonotonicTime) -> bool {
        self.symptom == FailureSymptom::Unreached || self.is_quiet(now)
    }

    fn record_page(&mut self, now: MonotonicTime, page: Digest, has_clients: bool) {
        // A page keeps its slot while it is being requested, so that a scanner cannot evict it.
        let slot = &mut self.pages[page.slot() % FAILING_PAGES_MAX];
        slot.take_if(|held| held.page != page && now.duration_since(held.streak.last) >= SPAN_MIN);
        let held = slot.get_or_insert(FailingPage { page, streak: Streak::new(now), has_clients });
        if held.page == page {
            held.streak.record(now);
            held.has_clients |= has_clients;
        }
    }

    fn has_expired(&self, now: MonotonicTime) -> bool {
        let limit = if self.has_failed_check { REMEMBERED_IF_CONFIRMED } else { REMEMBERED };
        now.duration_since(self.last) > limit
    }
}

impl AddressHistory {
    /// Records a success.
    pub fn served(&mut self, now: MonotonicTime, page: Digest) {
        self.served[page.slot()] = page;
        let Some(run) = &mut self.run else { return };
        run.regressions = None;
        run.hang.record_success(page);
        run.endpoint_errors.record_success(page);
        for slot in &mut run.pages {
            slot.take_if(|held| held.page == page || !held.has_clients);
        }
        run.balance -= 1;
        if run.balance == 0 || run.ends_with_success(now) {
            self.run = None;
        }
    }

    /// Records a replica's response. A 4xx status is the client's fault, and 501 and 505 reject an unusual method or
    /// protocol. These count neither way, so that a scanner can neither raise an alert nor hide an outage.
    pub fn responded(&mut self, began: MonotonicTime, now: MonotonicTime, page: Digest, status: u16) {
        // A late response shows that the delays are normal. Files are usually served even if the program hangs.
        if now.duration_since(began) >= DELAYED_AFTER || (status < 400 && !page.is_file()) {
            self.stall = None;
        }
        match status {
            ..400 => self.served(now, page),
            400..=499 | 501 | 505 => {}
            _ => self.failed(began, now, page, FailureSymptom::Status(status)),
        }
    }

    /// Records that a request has waited for [`DELAYED_AFTER`], and is still waiting.
    pub fn delayed(&mut self, now: MonotonicTime) {
        self.stall.take_if(|stall| stall.has_expired(now));
        self.stall.get_or_insert(Stall::new(now)).record(now);
    }

    /// Records that a response ended before its `Content-Length`. Its status was already recorded as a success.
    pub fn truncated(&mut self, now: MonotonicTime, page: Digest) {
        self.failed(now, now, page, FailureSymptom::NoResponse);
        // Unlike a missing response, this does not happen on a healthy site.
        if let Some(run) = &mut self.run {
            run.conclusive = run.conclusive.saturating_add(1);
        }
    }

    /// Records the failure of a request or connection that arrived at `began`.
    pub fn failed(&mut self, began: MonotonicTime, now: MonotonicTime, page: Digest, symptom: FailureSymptom) {
        self.last_wait = now.duration_since(began);
        self.run.take_if(|run| run.has_expired(now));
        let has_worked = self.served[page.slot()] == page;
        let is_conclusive = match symptom {
            FailureSymptom::Unreached => true,
            FailureSymptom::Status(_) => has_worked,
            // This proves nothing, because a long poll also ends without a response on a healthy site.
            FailureSymptom::NoResponse => false,
        };
        let weight = if symptom == FailureSymptom::Unreached { UNREACHED_WEIGHT } else { 1 };
        let run = self.run.get_or_insert(FailureRun {
            first: began,
            last: now,
            symptom,
            failures: 0,
            conclusive: 0,
            balance: 0,
            has_failed_check: false,
            last_regression: None,
            regressions: None,
            pages: [None; FAILING_PAGES_MAX],
            hang: WidespreadHang::default(),
            endpoint_errors: EndpointErrors::default(),
        });
        // A response ends an outage in which no replica was reached. That time must not count against the program.
        if run.symptom == FailureSymptom::Unreached && matches!(symptom, FailureSymptom::Status(_)) {
            run.failures = 0;
            run.conclusive = 0;
            run.has_failed_check = false;
        }
        // If the earlier failures were discarded, the run starts over with this failure.
        if run.failures == 0 {
            run.first = began;
        }
        run.last = now;
        run.symptom = symptom;
        run.failures = run.failures.saturating_add(weight);
        run.balance = BALANCE_MAX.min(run.balance + FAILURE_POINTS);
        if is_conclusive {
            run.conclusive = run.conclusive.saturating_add(weight);
        }
        if symptom == FailureSymptom::Unreached {
            return;
        }
        if has_worked {
            run.last_regression = Some(now);
            run.regressions.get_or_insert(Streak::new(now)).record(now);
        }
        if symptom == FailureSymptom::NoResponse && self.last_wait >= HANG_MIN {
            run.hang.record_hang(now, page, has_worked);
        }
        if matches!(symptom, FailureSymptom::Status(_)) {
            run.endpoint_errors.record_error(now, page, &self.served);
        }
        if has_worked || !page.is_file() {
            run.record_page(now, page, has_worked || symptom == FailureSymptom::NoResponse);
        }
    }

    /// Whether the node should now send its own request, and pass the result to [`Self::checked`].
    pub fn starts_check(&mut self, now: MonotonicTime) -> bool {
        let is_suspect = |run: &FailureRun| {
            run.failures >= FAILURES_MIN && now.duration_since(run.first) >= CHECKED_AFTER && !run.has_expired(now)
        };
        let is_stalled = self.stall.is_some_and(|stall| stall.is_suspect(now));
        let is_due = now >= self.next_check && (is_stalled || self.run.as_ref().is_some_and(is_suspect));
        if is_due {
            self.next_check = MonotonicTime::NEVER;
        }
        is_due
    }

    /// Records the result of the node's own request. A passed check discards the failures so far, unless pages that
    /// worked are still failing. The streaks remain, because the check requests a different page than the clients do.
    pub fn checked(&mut self, now: MonotonicTime, has_passed: bool) {
        self.next_check = now.saturating_add(CHECK_PAUSE);
        if has_passed {
            self.stall = None;
        } else if let Some(stall) = &mut self.stall {
            stall.has_failed_check = true;
        }
        let Some(run) = &mut self.run else { return };
        run.has_failed_check = !has_passed;
        if has_passed && run.last_regression.is_none_or(|last| now.duration_since(last) >= QUIET) {
            run.failures = 0;
            run.conclusive = 0;
        }
    }

    /// Records that the node has a path to a replica. For a TCP port, this takes the place of a check request, because
    /// a database would count a connection without a login as an error.
    pub fn found_path(&mut self, now: MonotonicTime) {
        self.run.take_if(|run| run.is_quiet(now));
    }

    /// How long the client of the latest failure waited.
    #[must_use]
    pub fn last_wait(&self) -> Duration {
        let is_stalled = self.stall.is_some_and(|stall| stall.has_failed_check);
        if is_stalled { self.last_wait.max(DELAYED_AFTER) } else { self.last_wait }
    }

    /// Whether there are recent failures, however few.
    #[must_use]
    pub fn has_failures(&self, now: MonotonicTime) -> bool {
        self.run.as_ref().is_some_and(|run| !run.has_expired(now))
            || self.stall.is_some_and(|stall| !stall.has_expired(now))
    }

    /// Forgets the failures, because the workload was stopped on purpose.
    pub const fn clear(&mut self) {
        self.run = None;
        self.stall = None;
    }

    /// For how long and how the address has been failing, if it is.
    #[must_use]
    pub fn failing(&self, now: MonotonicTime) -> Option<(Duration, FailureSymptom)> {
        self.failing_run(now).or_else(|| Some((self.stall?.outage(now)?, FailureSymptom::NoResponse)))
    }

    fn failing_run(&self, now: MonotonicTime) -> Option<(Duration, FailureSymptom)> {
        let run = self.run.as_ref().filter(|run| !run.has_expired(now))?;
        let confirmed = if run.has_failed_check { run.failures } else { run.conclusive };
        let is_confirmed = confirmed >= FAILURES_MIN && has_lasted(run.first, run.last, now);
        let streaks = run.pages.iter().flatten().map(|held| held.streak).chain(run.regressions);
        let streaks = streaks.chain(run.hang.confirmed_streak()).chain(run.endpoint_errors.confirmed_streak());
        let outages = streaks.filter(|streak| streak.is_outage(now)).map(|streak| streak.first);
        let first = outages.chain(is_confirmed.then_some(run.first)).min()?;
        Some((now.duration_since(first), run.symptom))
    }
}

#[cfg(test)]
mod tests;
