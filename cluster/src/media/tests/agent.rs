//! Tests the agent against real records: its health vote, its confirmations and the load limit.

use std::collections::BTreeMap;

use postroad_core::behavior::{Behavior, Turn};
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::media::{
    agent::{Agent, Agreed, Effect, Event},
    limits::{EARLY_CONFIRMATIONS_MAX, LOAD_MIN, OVERFLOW_MOVES_MAX},
    record::Arrival,
    view::{BalancerReport, NamespaceLoad},
};

struct Leader {
    agent: Agent,
    cluster: Cluster,
    now_ms: u64,
}

impl Leader {
    fn new(table: Table) -> Self {
        let mut leader = Self { agent: Agent::default(), cluster: Cluster::new(table), now_ms: 0 };
        leader.on(Event::LeadershipChanged(Some(1)));
        leader.follow();
        leader
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.agent.on(Turn { now: time(self.now_ms), ..Turn::default() }, event, &mut effects);
        effects
    }

    fn follow(&mut self) {
        self.on(Event::StateChanged(Agreed::of(&self.cluster.records, &self.cluster.state)));
    }

    fn report(&self, states: &str) -> BalancerReport {
        let reported_at = timestamp(self.now_ms);
        let version = Some(self.cluster.version());
        BalancerReport { made: reported_at, version, relays: health(states).collect(), ..BalancerReport::default() }
    }

    fn hear(&mut self, from: u64, report: BalancerReport) {
        self.on(Event::Reported { from: NodeId(from), report: Box::new(report) });
    }

    /// Each word of `reports` is one balancer's report, and the agent decides 250 ms later. Returns whether it
    /// confirmed.
    fn round(&mut self, reports: &str) -> bool {
        for (from, states) in (1..).zip(reports.split_whitespace()) {
            self.hear(from, self.report(states));
        }
        self.now_ms += 250;
        let Some(Effect::Propose(confirmation)) = self.on(Event::Tick).into_iter().next() else { return false };
        assert_eq!(self.on(Event::Tick), [Effect::TickLater], "one proposal at a time");
        self.cluster.apply(MediaAction::Confirm(confirmation)).unwrap();
        self.follow();
        self.on(Event::ProposalDone);
        true
    }

    fn findings(&self) -> &Findings {
        &self.cluster.current().findings
    }

    /// The findings of the next confirmation that is due, with these subscriptions.
    fn carry(&mut self, loads: &[(Namespace, u32)]) -> Findings {
        let load = |(namespace, subscriptions)| {
            let relay = name("a");
            let reason = String::new();
            NamespaceLoad { namespace, relay, reason, viewers: 1, subscriptions, publishers: 0, bytes: 0 }
        };
        self.now_ms += 10_000;
        self.hear(1, BalancerReport { namespaces: loads.iter().cloned().map(load).collect(), ..self.report("uuu") });
        assert!(self.round(""));
        self.findings().clone()
    }
}

#[test]
fn relay_health_is_the_worst_state_that_half_of_the_balancers_report() {
    for (reports, expected, why) in [
        ("xuu", "xuu", "the only one"),
        ("xuu uuu", "xuu", "half"),
        ("xuu uuu uuu", "uuu", "a minority"),
        ("xuu guu uuu", "guu", "the middle"),
        ("xuu -uu -uu", "xuu", "the only one that knows"),
        ("xxx xxx uux", "uux", "two have lost their network"),
        ("xxx xxx", "xxx", "all have"),
        ("uxx xux", "uux", "no relay would be left"),
    ] {
        let mut leader = Leader { now_ms: 10_000, ..Leader::new(table(3)) };
        assert!(leader.round(reports));
        assert_eq!(leader.findings().health, findings(expected).health, "{why}");
    }
}

#[test]
fn local_loss_is_published_immediately_but_a_changed_reason_is_not() {
    let mut leader = Leader::new(table(3));
    assert!(leader.round("uux uux uux") && leader.round("uux xux uux"));
    assert_eq!(leader.findings().lost_by, [(name("a"), [balancer(2)].into())].into());
    for (from, states) in [(1, "uux"), (2, "xux"), (3, "uux")] {
        let mut report = leader.report(states);
        report.relays.values_mut().for_each(|relay| relay.reason = "other words".into());
        leader.hear(from, report);
    }
    assert!(!leader.round(""));
}

#[test]
fn confirms_four_times_per_max_age_and_only_reported_state() {
    let mut leader = Leader::new(table(3));
    assert_eq!((0..120).filter(|_| leader.round("uuu uuu uuu")).count(), 4);
    assert_eq!(leader.cluster.version(), Version(1));
    assert_eq!((0..400).filter(|_| leader.round("")).count(), 2, "confirmations should stop once reports are stale");
    assert_eq!(leader.cluster.records.confirmed[&balancer(1)], timestamp(29_750));
}

// Two balancers stop reporting, and then `a` dies. Their last reports still outvote the third balancer.
#[test]
fn confirmation_uses_the_time_of_the_reports_that_determined_health() {
    let mut leader = Leader::new(table(3));
    leader.round("uuu uuu uuu");
    leader.now_ms = 14_000;
    leader.round("xuu");
    assert_eq!(leader.findings().health, findings("uuu").health);
    assert_eq!(leader.cluster.records.confirmed[&balancer(1)], timestamp(0));
}

#[test]
fn rebooted_balancer_is_confirmed_immediately() {
    let mut leader = Leader::new(table(3));
    leader.round("uuu uuu uuu");
    leader.hear(3, BalancerReport { made: Timestamp { boot: 2, at: time(900) }, ..leader.report("uuu") });
    assert!(leader.round("") && !leader.round(""));
    assert_eq!(leader.cluster.records.confirmed[&balancer(3)].boot, 2);
}

#[test]
fn drops_outdated_reports_and_reports_from_unknown_balancers() {
    let mut leader = Leader { now_ms: 1_000, ..Leader::new(table(3)) };
    leader.hear(1, leader.report("uuu"));
    let before = leader.agent.clone();
    leader.hear(1, BalancerReport { made: timestamp(999), ..leader.report("xuu") });
    leader.hear(5, leader.report("xuu"));
    assert_eq!(leader.agent, before);
}

// CA-1, CA-8
#[test]
fn new_leader_resumes_from_the_log_and_waits_for_more_than_one_report() {
    let mut leader = Leader::new(table(3));
    leader.round("xuu xuu xuu");
    leader.on(Event::LeadershipChanged(None));
    assert!(!leader.round("uuu uuu uuu"));
    leader.on(Event::LeadershipChanged(Some(3)));
    assert!(!leader.round("uuu"));
    assert!(leader.round("uuu xuu xuu"));
    assert_eq!((leader.cluster.version(), leader.findings()), (Version(2), &findings("xuu")));
}

#[test]
fn the_slowest_balancer_is_recorded_once_all_have_a_version() {
    let mut leader = Leader::new(table(3));
    leader.hear(3, BalancerReport { version: None, ..leader.report("") });
    assert!(leader.round("uuu uuu"));
    assert_eq!(leader.cluster.current().slowest, None);
    leader.now_ms = 9_000;
    leader.round("uuu uuu uuu");
    assert_eq!(leader.cluster.current().slowest, Some(Arrival { balancer: balancer(3), after_ms: 9_000 }));
}

const FLAPPING: [&str; 2] = ["uuu uuu xuu", "uuu uuu uxu"];

#[test]
fn a_flapping_balancer_causes_few_confirmations() {
    let mut leader = Leader::new(table(3));
    let in_a_minute = FLAPPING.repeat(120).into_iter().filter(|reports| leader.round(reports)).count();
    assert_eq!(in_a_minute, 8 + EARLY_CONFIRMATIONS_MAX as usize);
}

// Redirected clients are sent to a dead relay until the agent reports that it is down.
#[test]
fn flapping_balancer_does_not_delay_publishing_a_dead_relay() {
    let mut leader = Leader::new(table(3));
    for reports in FLAPPING.repeat(16) {
        leader.round(reports);
    }
    assert!(leader.round("uux uux uux"));
}

/// Namespaces of these sizes that the hash puts on one relay.
fn crowded(sizes: &[u32]) -> Vec<(Namespace, u32)> {
    let on_one = events().filter(|namespace| findings("").place(&table(3), namespace).unwrap().relay == name("a"));
    on_one.zip(sizes.iter().copied()).collect()
}

// CA-10
#[test]
fn a_full_relay_sheds_namespaces_for_as_long_as_they_are_in_use() {
    let mut leader = Leader::new(table(3));
    assert_eq!(leader.carry(&crowded(&[30; 3])), findings(""), "too little load to fill a relay");
    assert_eq!(leader.carry(&crowded(&[9_000])), findings(""), "too large for any relay");
    let moved = leader.carry(&crowded(&[100; 3]));
    assert_eq!(leader.cluster.current().reason, "namespaces moved by the bound on load: 2 more, 2 in all");
    assert_eq!(leader.carry(&crowded(&[1; 3])), moved);
    assert_eq!(leader.carry(&[]), findings(""));
    assert_eq!(leader.carry(&crowded(&[100; 60])).overflow.len(), OVERFLOW_MOVES_MAX);
    let pinned = Table { prefix_pins: [(namespace("live"), name("a"))].into(), ..table(3) };
    assert_eq!(Leader::new(pinned).carry(&crowded(&[100; 3])), findings(""));
}

proptest! {
    // The hostile balancer may even name relays that are not in the table.
    #[test]
    fn one_malicious_balancer_of_three_cannot_change_health(truth in "[urg][urgx]{2}", lie in "[urgx-]{5}") {
        let mut leader = Leader::new(table(3));
        let reports = format!("{lie} {truth} {truth}");
        prop_assert!(leader.round(&reports));
        prop_assert_eq!(&leader.findings().health, &findings(&truth).health);
    }

    // A relay stays above its limit only if its namespaces fit nowhere else.
    #[test]
    fn loads_converge_within_their_bound(sizes in vec(prop_oneof![20 => 1..500_u32, 1 => Just(u32::MAX)], 1..16)) {
        let mut leader = Leader::new(table(3));
        let loads = crowded(&sizes);
        let [_, rest, later] = [(); 3].map(|()| leader.carry(&loads));
        prop_assert_eq!(&rest, &later);
        let relay = |namespace: &Namespace| rest.place(&table(3), namespace).unwrap().relay;
        let mut sums: BTreeMap<_, _> = relays().take(3).map(|relay| (relay, 0)).collect();
        for (namespace, size) in &loads {
            *sums.get_mut(&relay(namespace)).unwrap() += u64::from(*size);
        }
        let bound = (sums.values().sum::<u64>() * 125).div_ceil(300).max(LOAD_MIN);
        for (namespace, size) in loads.iter().filter(|(namespace, _)| sums[&relay(namespace)] > bound) {
            prop_assert!(!rest.overflow.contains_key(namespace));
            prop_assert!(sums.values().all(|sum| sum + u64::from(*size) > bound));
        }
    }
}

#[test]
fn forged_future_report_does_not_block_later_real_reports() {
    let mut leader = Leader::new(table(3));
    leader.hear(1, BalancerReport { made: timestamp(3_600_000), ..leader.report("uuu") });
    leader.now_ms += 5_000;
    leader.hear(1, leader.report("uuu"));
    assert_eq!(leader.agent.heard.values().next().unwrap().report.made, timestamp(5_000));
}
