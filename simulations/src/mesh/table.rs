//! Formats the results of mesh runs as a table, and defines the bounds that they must meet.

use std::time::Duration;

use super::{Outcome, Scenario};

/// The cost of a TCP probe: three packets to connect and four to close, each about 60 bytes.
const TCP_PROBE_BYTES: f64 = 420.0;

/// The cost of a TLS probe, measured on loopback. Nine in ten probes resume the last session and send no certificates.
const TLS_PROBE_BYTES: f64 = 1_700.0;

/// The traffic budget per server in bytes per second, for reports and for TCP probes every 30 s.
const BYTES_MAX: f64 = 1_000.0;

/// The budget for log entries per hour. Every control node writes each entry to disk, and it changes every node's
/// snapshot.
const ENTRIES_PER_HOUR_MAX: f64 = 120.0;

/// The column headings.
const HEAD: &str = "scenario     servers  period  found   after s  back after s  false  removals  additions  entries/h";

/// All outcomes as a table, with the bounds that were missed, and what each size of mesh costs.
#[must_use]
pub fn text(outcomes: &[Outcome]) -> String {
    let mut lines = vec![HEAD.to_owned()];
    for outcome in outcomes {
        lines.push(row(outcome));
        lines.extend(outcome.missed_bounds().into_iter().map(|missed| format!("    MISSED: {missed}")));
    }
    let mut costs: Vec<&Outcome> = Vec::new();
    for outcome in outcomes {
        if costs.last().is_none_or(|last| last.plan.servers != outcome.plan.servers) {
            costs.push(outcome);
        }
    }
    lines.extend(costs.iter().map(|outcome| traffic(outcome)));
    if let [small, .., large] = &costs[..] {
        let growth = large.bytes() / small.bytes();
        lines.push(format!(
            "from {} to {} servers: {growth:.1} times the bytes",
            small.plan.servers, large.plan.servers
        ));
    }
    lines.join("\n") + "\n"
}

fn row(outcome: &Outcome) -> String {
    let Outcome { plan, found, returned, false_verdicts, removals, additions, .. } = outcome;
    let times = |times: &[Duration]| match (times.get(times.len() / 2), times.last()) {
        (Some(median), Some(longest)) => format!("{:.0}/{:.0}", median.as_secs_f64(), longest.as_secs_f64()),
        _ => "-".to_owned(),
    };
    let share = if outcome.victims > 0 { format!("{}/{}", found.len(), outcome.victims) } else { "-".to_owned() };
    format!(
        "{:<11} {:>8} {:>5} s {share:>6} {:>9} {:>13} {:>6} {removals:>9} {additions:>10} {:>10.0}",
        plan.scenario.as_str(),
        plan.servers,
        plan.period.as_secs(),
        times(found),
        times(returned),
        false_verdicts.len(),
        outcome.entries_per_hour(),
    )
}

/// Describes the health traffic per server.
fn traffic(outcome: &Outcome) -> String {
    let Outcome { plan, report_bytes, probes, .. } = outcome;
    format!(
        "{} servers, probes every {} s: {report_bytes:.0} B/s of reports from each; {probes:.2} probes a second from each and \
         as many to it, {:.0} B/s over TCP ({TCP_PROBE_BYTES:.0} B each) or {:.0} B/s with TLS ({TLS_PROBE_BYTES:.0} B each)",
        plan.servers,
        plan.period.as_secs(),
        2.0 * probes * TCP_PROBE_BYTES,
        2.0 * probes * TLS_PROBE_BYTES,
    )
}

impl Outcome {
    /// How long a server may wait for its verdict: 90 s with probes every 30 s, 35 s with probes every 10 s.
    fn found_within(&self) -> Duration {
        self.plan.period * 11 / 4 + Duration::from_millis(7_500)
    }

    /// How many changes may remove servers from routes. Servers that crash together must be removed together.
    const fn removals_max(&self) -> usize {
        match self.plan.scenario {
            Scenario::Crashes | Scenario::SiteDies | Scenario::NewLeader | Scenario::Silence => 1,
            // These servers are occasionally reachable, and are hidden for longer each time.
            Scenario::HeavyLoss => usize::MAX,
            Scenario::OnAndOff | Scenario::Overload | Scenario::Loss5 | Scenario::Loss10 | Scenario::Loss20 => 0,
        }
    }

    /// Returns a server's traffic in bytes per second: its reports, and the TCP probes that it sends and receives.
    #[must_use]
    pub fn bytes(&self) -> f64 {
        self.report_bytes + 2.0 * self.probes * TCP_PROBE_BYTES
    }

    fn entries_per_hour(&self) -> f64 {
        self.entries as f64 / self.lasted.as_secs_f64() * 3_600.0
    }

    /// Describes each bound that was missed. Empty if the run passed.
    #[must_use]
    pub fn missed_bounds(&self) -> Vec<String> {
        let mut missed: Vec<String> = self.false_verdicts.iter().take(3).map(ToString::to_string).collect();
        let mut expect = |holds: bool, what: String| {
            if !holds {
                missed.push(what);
            }
        };
        expect(self.found.len() == self.victims, format!("{} of {} were found", self.found.len(), self.victims));
        let longest = self.found.last().copied().unwrap_or_default();
        let limit = self.found_within();
        // With heavy loss, some probes still get through, and a claim needs an unbroken series of failures.
        let in_time = longest <= limit || self.plan.scenario == Scenario::HeavyLoss;
        expect(in_time, format!("a verdict took {longest:.1?}, but the limit is {limit:.1?}"));
        let removals = self.removals;
        let max = self.removals_max();
        expect(
            removals <= max,
            format!("servers were removed from the routes {removals} times, but the limit is {max}"),
        );
        let entries = self.entries_per_hour();
        expect(
            entries <= ENTRIES_PER_HOUR_MAX,
            format!("{entries:.0} log entries per hour, but the limit is {ENTRIES_PER_HOUR_MAX}"),
        );
        let bytes = self.bytes();
        expect(
            bytes <= BYTES_MAX || self.plan.period < Duration::from_secs(30),
            format!("{bytes:.0} bytes per second per server, but the limit is {BYTES_MAX}"),
        );
        missed
    }
}
