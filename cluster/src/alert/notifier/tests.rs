//! Table-driven tests of the notifier's events and effects.

use postroad_core::time::WallTime;

use super::*;
use crate::{
    alert::{
        Alert,
        limits::{ATTEMPTS_MAX, OPEN_PER_NODE_MAX, OUTBOX_MAX, PARTIAL_ATTEMPTS_MAX},
        message::Consequences,
    },
    capability::{Capability as _, Entry},
    state::ClusterState,
};

const SECOND: u64 = 1_000_000_000;

fn problem(code: &str, severity: Severity) -> Problem {
    let subject = format!("relay {code}");
    let message = "it is down".into();
    let hint = "Start it: postroad node".into();
    let consequences = Consequences::default();
    Problem { code: code.into(), subject, severity, since: WallTime(7_000), message, hint, consequences }
}

/// A leader and the cluster's records. Proposals are committed immediately.
struct Fixture {
    notifier: Notifier,
    records: AlertRecords,
    version: u64,
    seconds: u64,
    /// The wall time at which `seconds` was 0.
    wall_start: WallTime,
    /// What was sent: the integration, the alert message's number, and the alert message.
    sent: Vec<(Integration, u64, AlertMessage)>,
    heartbeats: usize,
    /// How many alerts each reminder had.
    reminders: Vec<(AlertKind, u32)>,
    causes: Causes,
}

impl Fixture {
    fn new(integrations: &[Integration]) -> Self {
        let notifier = Notifier::new(NodeId(1), Policy::default(), integrations.iter().copied().collect());
        let records = AlertRecords::default();
        let sent = Vec::new();
        let reminders = Vec::new();
        let causes = Causes::new();
        let wall_start = WallTime(0);
        let mut leader =
            Self { notifier, records, version: 0, seconds: 0, wall_start, sent, heartbeats: 0, reminders, causes };
        leader.on(Event::LeadershipChanged { term: Some(1) });
        leader
    }

    /// Creates the next leader, which inherits the records.
    fn next(self) -> Self {
        let integrations: Vec<Integration> = self.notifier.integrations.iter().copied().collect();
        let mut next = Self { records: self.records, version: self.version, ..Self::new(&integrations) };
        next.notifier.me = NodeId(2);
        next.on(Event::StateChanged { agreed: Box::new(next.records.clone()) });
        next
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let wall = WallTime(self.wall_start.0 + self.seconds * 1_000);
        let turn = Turn { now: MonotonicTime(self.seconds * SECOND), wall, random: self.seconds };
        let mut effects = Vec::new();
        self.notifier.on(turn, event, &mut effects);
        let mut left = Vec::new();
        for effect in effects {
            match effect {
                Effect::Propose { action } => self.accept(action),
                Effect::Deliver { integration, id, message } => self.sent.push((integration, id.0, message)),
                Effect::SendHeartbeat => self.heartbeats += 1,
                Effect::Remind { message } => self.reminders.push((message.kind, message.count)),
                Effect::RetryAfter { .. } => left.push(effect),
            }
        }
        left
    }

    fn accept(&mut self, action: AlertAction) {
        self.version += 1;
        let entry = Entry { version: Version(self.version), at: WallTime(self.seconds * 1_000) };
        Alert::apply(&mut self.records, entry, action, &ClusterState::default()).unwrap();
        self.on(Event::StateChanged { agreed: Box::new(self.records.clone()) });
        self.on(Event::ProposalDone);
    }

    /// Observes these problems every 5 s for `seconds`.
    fn observe(&mut self, seconds: u64, problems: &[Problem]) {
        for _ in 0..seconds / 5 {
            self.seconds += 5;
            self.on(Event::Observed { problems: problems.to_vec(), causes: self.causes.clone() });
        }
    }

    fn answer(&mut self, integration: Integration, message: u64, error: Option<DeliveryError>) -> Vec<Effect> {
        self.on(Event::Delivered { integration, message: Version(message), error })
    }

    /// Delivers everything, and returns what was sent since the last call: kind, count and codes.
    fn arrived(&mut self) -> Vec<(AlertKind, u32, Vec<String>)> {
        let mut arrived = Vec::new();
        while !self.sent.is_empty() {
            for (integration, id, message) in std::mem::take(&mut self.sent) {
                self.answer(integration, id, None);
                let codes = message.items.iter().map(|item| item.problem.code.clone()).collect();
                arrived.push((message.kind, message.count, codes));
            }
        }
        arrived
    }
}

fn failed(is_final: bool) -> DeliveryError {
    DeliveryError { is_final, ..DeliveryError::temporary("it answered with 500") }
}

#[test]
fn flapping_problem_alerts_once_and_resolves_once() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let down = problem("DOWN", Severity::Degraded);
    // A brief glitch triggers no alert.
    leader.observe(20, std::slice::from_ref(&down));
    leader.observe(600, &[]);
    assert_eq!(leader.arrived(), []);
    for _ in 0..20 {
        leader.observe(15, std::slice::from_ref(&down));
        assert!(!leader.notifier.is_clearing(&down));
        leader.observe(60, &[]);
        assert!(leader.notifier.is_clearing(&down));
    }
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["DOWN".into()])]);
    let open = &leader.records.open["DOWN relay DOWN"];
    assert_eq!(open.notified.map(|(_, by)| by), Some(NodeId(1)));
    leader.observe(230, &[]);
    assert_eq!(leader.arrived(), [], "the problem may still recur");
    leader.observe(30, &[]);
    assert_eq!(leader.arrived(), [(AlertKind::End, 1, vec!["DOWN".into()])]);
    assert_eq!(leader.records, AlertRecords::default(), "the records should be empty");
}

#[test]
fn notifies_when_severity_rises_but_not_when_it_falls() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    leader.observe(60, &[problem("X", Severity::AtRisk)]);
    assert_eq!(leader.arrived().len(), 1);
    leader.observe(20, &[problem("X", Severity::Failing)]);
    assert_eq!(leader.arrived(), [], "the severity has not been high for long enough");
    leader.observe(20, &[problem("X", Severity::Failing)]);
    let (_, _, worse) = leader.sent.last().unwrap().clone();
    assert_eq!((worse.items[0].was, worse.severity()), (Some(Severity::AtRisk), Some(Severity::Failing)));
    assert_eq!(leader.arrived().len(), 1);
    leader.observe(600, &[problem("X", Severity::AtRisk)]);
    leader.observe(600, &[problem("X", Severity::Failing)]);
    assert_eq!(leader.arrived(), []);
}

#[test]
fn notifies_only_at_or_above_the_severity_threshold() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    leader.notifier.policy.severity = Severity::Degraded;
    leader.observe(60, &[problem("A", Severity::AtRisk), problem("B", Severity::Degraded)]);
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["B".into()])]);
}

#[test]
fn simultaneous_problems_are_grouped_into_one_alert_worst_first() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let mut many: Vec<Problem> = (10..50).map(|number| problem(&format!("P{number}"), Severity::AtRisk)).collect();
    leader.observe(10, &many);
    // This problem started later and is the most severe.
    many.push(problem("WORST", Severity::Failing));
    leader.observe(25, &many);
    let arrived = leader.arrived();
    assert_eq!(arrived.len(), 1, "{arrived:?}");
    let (kind, count, codes) = &arrived[0];
    assert_eq!((*kind, *count, codes.len(), codes[0].as_str()), (AlertKind::Begin, 41, 10, "WORST"));
    leader.observe(60, &many);
    assert_eq!(leader.arrived(), []);
    leader.observe(310, &[]);
    assert_eq!(leader.arrived()[0].1, 41, "all problems should resolve in one alert");
}

#[test]
fn leader_change_neither_duplicates_nor_loses_alerts() {
    let mut first = Fixture::new(&[Integration::Webhook]);
    let old = problem("OLD", Severity::Degraded);
    let new = problem("NEW", Severity::Degraded);
    first.observe(60, std::slice::from_ref(&old));
    assert_eq!(first.arrived().len(), 1);
    let both = [old.clone(), new];
    first.observe(60, &both);
    let (_, waiting, _) = first.sent.last().unwrap().clone();
    // The leader dies before that message arrives, or before it records the delivery.
    let mut second = first.next();
    let (_, again, message) = second.sent.last().unwrap().clone();
    assert_eq!(
        (again, message.items[0].problem.code.as_str()),
        (waiting, "NEW"),
        "the resent alert should keep its ID"
    );
    assert_eq!(second.arrived().len(), 1);
    second.observe(200, &both);
    assert_eq!(second.arrived(), [], "no alert should be duplicated");
    // The next leader reports the resolution once it has been observing for long enough.
    let mut third = second.next();
    third.observe(295, std::slice::from_ref(&old));
    assert_eq!(third.arrived(), []);
    third.observe(10, &[old]);
    assert_eq!(third.arrived(), [(AlertKind::End, 1, vec!["NEW".into()])]);
}

#[test]
fn new_leader_counts_the_time_since_the_known_start_of_a_problem() {
    for (age_seconds, due_seconds) in [(0, 300), (200, 100), (3_000, 20)] {
        let mut leader = Fixture::new(&[Integration::Webhook]);
        leader.notifier.policy.begins_after = Duration::from_mins(5);
        leader.wall_start = WallTime(3_600_000);
        // The first observation is 5 s after the election.
        let since = WallTime(3_605_000 - age_seconds * 1_000);
        let problems = [Problem { since, ..problem("OLD", Severity::Degraded) }];
        leader.observe(due_seconds, &problems);
        assert_eq!(leader.arrived(), [], "{age_seconds}");
        leader.observe(5, &problems);
        assert_eq!(leader.arrived().len(), 1, "{age_seconds}");
    }
}

#[test]
fn failed_deliveries_are_retried_oldest_first_per_integration() {
    let mut leader = Fixture::new(&[Integration::Webhook, Integration::Mail]);
    leader.observe(35, &[problem("A", Severity::Degraded)]);
    leader.observe(40, &[problem("A", Severity::Degraded), problem("B", Severity::Degraded)]);
    let numbers =
        |leader: &Fixture| leader.sent.iter().map(|(integration, id, _)| (*integration, *id)).collect::<Vec<_>>();
    assert_eq!(
        numbers(&leader),
        [(Integration::Webhook, 1), (Integration::Mail, 1)],
        "only one request may be in flight"
    );
    leader.sent.clear();
    leader.answer(Integration::Mail, 1, None);
    assert_eq!(numbers(&leader), [(Integration::Mail, 2)], "the mail should not wait for the webhook");
    leader.sent.clear();
    let mut waits = Vec::new();
    for _ in 0..8 {
        let retry = leader.answer(Integration::Webhook, 1, Some(failed(false)));
        let [Effect::RetryAfter { integration: Integration::Webhook, after_ms }] = retry[..] else {
            panic!("{retry:?}")
        };
        waits.push(after_ms);
        assert_eq!(numbers(&leader), [], "the retry should wait for its timer");
        leader.on(Event::RetryTimer { integration: Integration::Webhook });
        assert_eq!(numbers(&leader), [(Integration::Webhook, 1)]);
        leader.sent.clear();
    }
    assert!(waits[0] <= 5_000 && waits[7] >= 150_000 && waits[7] <= 300_000, "{waits:?}");
    leader.answer(Integration::Webhook, 1, None);
    assert_eq!(numbers(&leader), [(Integration::Webhook, 2)]);
    assert!(!leader.records.outbox.contains_key(&Version(1)) && leader.records.outbox.contains_key(&Version(2)));
}

#[test]
fn the_loss_of_an_alert_is_reported_in_the_next_one() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    leader.observe(35, &[problem("A", Severity::Degraded)]);
    for attempt in 1..=ATTEMPTS_MAX {
        assert!(leader.records.outbox.contains_key(&Version(1)), "{attempt}");
        leader.answer(Integration::Webhook, 1, Some(failed(false)));
        leader.on(Event::RetryTimer { integration: Integration::Webhook });
    }
    assert_eq!((leader.records.outbox.len(), leader.records.lost), (0, 1));
    assert_eq!(leader.records.open["A relay A"].notified, None, "the alert was never delivered");
    leader.sent.clear();
    let refused = [problem("A", Severity::Degraded), problem("B", Severity::Degraded)];
    leader.observe(40, &refused);
    let (_, id, message) = leader.sent.pop().unwrap();
    assert_eq!((message.lost, leader.records.lost), (1, 0));
    // A message that the receiver rejects permanently is sent only once.
    assert_eq!(leader.answer(Integration::Webhook, id, Some(failed(true))), []);
    assert_eq!(leader.records.lost, 2);
    // If no delivery succeeds, the oldest messages are dropped.
    let mut seen = refused.to_vec();
    for number in 0..=OUTBOX_MAX {
        seen.push(problem(&format!("N{number}"), Severity::Degraded));
        leader.observe(40, &seen);
    }
    assert_eq!(leader.records.outbox.len(), OUTBOX_MAX);
    let lost: u32 = leader.records.outbox.values().map(|message| message.lost).sum();
    assert_eq!(lost + leader.records.lost, 3, "a dropped alert's loss count should carry over");
}

#[test]
fn a_heartbeat_is_sent_every_minute_and_sooner_after_a_failure() {
    let mut leader = Fixture::new(&[Integration::Heartbeat]);
    leader.observe(300, &[problem("A", Severity::Failing)]);
    assert_eq!((leader.heartbeats, leader.records.open.len()), (5, 0), "a heartbeat integration gets no alerts");
    let done = |error: Option<&str>, is_refused| Event::HeartbeatDone { error: error.map(str::to_owned), is_refused };
    for event in
        [done(Some("no answer"), false), done(Some("no answer"), false), done(None, false), done(Some("429"), true)]
    {
        leader.on(event);
        leader.observe(5, &[]);
        assert_eq!(leader.heartbeats, 6, "only one retry, and none after a rejection");
    }
    leader.on(Event::LeadershipChanged { term: None });
    leader.observe(300, &[]);
    assert_eq!(leader.heartbeats, 6, "only the leader sends heartbeats");
}

#[test]
fn sends_reminders_for_open_and_recently_resolved_alerts() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    leader.observe(180, &[problem("A", Severity::Degraded), problem("B", Severity::Degraded)]);
    assert_eq!(leader.reminders, [(AlertKind::Begin, 2); 3]);
    leader.observe(900, &[]);
    assert_eq!(leader.reminders[..8], [(AlertKind::Begin, 2); 8], "reminders should continue until resolved");
    assert_eq!(leader.reminders[8..], [(AlertKind::End, 2); 5], "resolutions should repeat for five minutes");
}

#[test]
fn reminder_includes_all_resolved_alerts_except_those_that_recurred() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let many: Vec<Problem> = (10..50).map(|number| problem(&format!("P{number}"), Severity::AtRisk)).collect();
    leader.observe(60, &many);
    leader.observe(305, &[]);
    assert_eq!(leader.reminders.last(), Some(&(AlertKind::End, 40)));
    leader.observe(45, &many[..1]);
    assert!(leader.reminders.ends_with(&[(AlertKind::Begin, 1), (AlertKind::End, 39)]), "{:?}", leader.reminders);
}

#[test]
fn partial_delivery_is_retried_without_delaying_later_messages() {
    let partial = |is_final| Some(DeliveryError { is_partial: true, ..failed(is_final) });
    let mut leader = Fixture::new(&[Integration::Mail]);
    leader.observe(35, &[problem("A", Severity::Degraded)]);
    leader.observe(40, &[problem("A", Severity::Degraded), problem("B", Severity::Degraded)]);
    assert_eq!(leader.answer(Integration::Mail, 1, partial(false)).len(), 1, "the delivery should be retried");
    assert_eq!(leader.sent.last().unwrap().1, 2, "the retry must not delay the next message");
    assert_eq!(leader.answer(Integration::Mail, 2, partial(true)), [], "a permanent rejection is not retried");
    for _ in 1..PARTIAL_ATTEMPTS_MAX {
        leader.sent.clear();
        leader.on(Event::RetryTimer { integration: Integration::Mail });
        assert_eq!(leader.sent.last().unwrap().1, 1);
        leader.answer(Integration::Mail, 1, partial(false));
    }
    assert_eq!((leader.records.outbox.len(), leader.records.lost), (0, 0));
    assert!(leader.records.open.values().all(|open| open.notified.is_some()));
    assert!(
        leader.notifier.deliveries.queues().all(|(_, queue)| queue.error.is_some()),
        "the status should show the rejection"
    );
}

#[test]
fn successful_reminder_clears_a_partial_delivery_error() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let fails = |leader: &Fixture| leader.notifier.deliveries.queues().any(|(_, queue)| queue.error.is_some());
    leader.observe(35, &[problem("A", Severity::Degraded)]);
    leader.answer(Integration::Webhook, 1, Some(DeliveryError { is_partial: true, ..failed(true) }));
    assert!(fails(&leader));
    leader.on(Event::Reminded);
    assert!(!fails(&leader));
}

impl Fixture {
    fn explain(&mut self, consequence: &Problem, cause: Option<&Problem>) {
        self.causes.insert(consequence.key(), cause.map(Problem::key));
    }
}

#[test]
fn cause_alerts_once_even_if_its_consequence_starts_earlier_and_ends_later() {
    for seconds in [1, 30] {
        let mut leader = Fixture::new(&[Integration::Webhook]);
        leader.notifier.policy.begins_after = Duration::from_secs(seconds);
        leader.notifier.policy.ends_after = Duration::from_secs(seconds);
        let both = [problem("LINK", Severity::Failing), problem("NODE", Severity::Degraded)];
        let [link, node] = &both;
        leader.explain(link, None);
        leader.observe(15, &both[..1]);
        leader.explain(link, Some(node));
        leader.observe(120, &both);
        assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["NODE".into()])], "{seconds}");
        let alert = &leader.records.open[&node.key()].problem;
        assert_eq!((alert.severity, alert.consequences.worst[0].code.as_str()), (Severity::Failing, "LINK"));

        // The next leader dates the cause from when it first observed it.
        let mut leader = Fixture { causes: leader.causes.clone(), ..leader.next() };
        leader.notifier.policy.begins_after = Duration::from_secs(seconds);
        leader.observe(120, &[link.clone(), Problem { since: WallTime(900_000), ..node.clone() }]);
        leader.explain(link, None);
        leader.observe(15, &both[..1]);
        leader.observe(400, &[]);
        assert_eq!(leader.arrived(), [(AlertKind::End, 1, vec!["NODE".into()])], "{seconds}");
    }
}

#[test]
fn alert_stays_open_while_a_consequence_replaces_it() {
    let few = problem("FEW", Severity::AtRisk);
    let node = problem("NODE", Severity::Degraded);
    let one = Problem { code: "ONE".into(), ..few.clone() };
    let mut leader = Fixture::new(&[Integration::Webhook]);
    leader.observe(60, std::slice::from_ref(&few));
    assert_eq!(leader.arrived().len(), 1);
    leader.explain(&one, Some(&node));
    leader.observe(600, &[one, node]);
    leader.observe(600, &[few]);
    assert_eq!(leader.arrived(), [AlertKind::Begin, AlertKind::End].map(|kind| (kind, 1, vec!["NODE".to_owned()])));
}

#[test]
fn outage_is_reported_even_if_the_alert_for_its_cause_was_already_sent() {
    let node = problem("NODE", Severity::Degraded);
    let link = |number| Problem { subject: format!("link l{number}"), ..problem("LINK_DOWN", Severity::Failing) };
    let shop = Problem { since: WallTime(65_000), ..problem("WORKLOAD_DOWN", Severity::Failing) };
    // Without an earlier outage, the severity of the alert rises. Twenty outages are more than an alert lists.
    for (earlier_outages, expected) in [(0, "NODE"), (1, "WORKLOAD_DOWN"), (20, "WORKLOAD_DOWN")] {
        let mut leader = Fixture::new(&[Integration::Webhook]);
        let mut all: Vec<Problem> = (0..earlier_outages).map(link).collect();
        for outage in all.iter().chain([&shop]) {
            leader.explain(outage, Some(&node));
        }
        all.push(node.clone());
        leader.observe(40, &all);
        assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["NODE".into()])], "{earlier_outages}");
        leader.observe(20, &all);
        all.push(shop.clone());
        leader.observe(600, &all);
        assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec![expected.into()])], "{earlier_outages}");
    }
}

#[test]
fn outage_is_reported_if_it_is_detected_after_an_alert_with_many_minor_consequences() {
    let node = problem("NODE", Severity::Degraded);
    let risk = |number| Problem { subject: format!("workload w{number}"), ..problem("VOTERS", Severity::AtRisk) };
    let mut all: Vec<Problem> = (0..20).map(risk).collect();
    all.push(problem("LINK_DOWN", Severity::Failing));
    // It starts together with the others.
    let shop = problem("ADDRESS_FAILING", Severity::Failing);
    let mut leader = Fixture::new(&[Integration::Webhook]);
    for consequence in all.iter().chain([&shop]) {
        leader.explain(consequence, Some(&node));
    }
    all.push(node);
    leader.observe(50, &all);
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["NODE".into()])]);
    all.push(shop);
    leader.observe(60, &all);
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["ADDRESS_FAILING".into()])]);
}

#[test]
fn workload_is_named_even_if_the_alert_for_its_cause_is_full_of_outages() {
    let node = problem("NODE", Severity::Degraded);
    let link = |number| Problem { subject: format!("link l{number}"), ..problem("LINK_DOWN", Severity::Failing) };
    for (code, is_detected_late) in [("ADDRESS_FAILING", true), ("ADDRESS_FAILING", false), ("WORKLOAD_DOWN", false)] {
        // It starts together with the others.
        let shop = Problem { subject: "workload shop".into(), ..problem(code, Severity::Failing) };
        let mut all: Vec<Problem> = (0..20).map(link).chain([shop]).collect();
        let mut leader = Fixture::new(&[Integration::Webhook]);
        for consequence in &all {
            leader.explain(consequence, Some(&node));
        }
        all.insert(0, node.clone());
        leader.observe(40, &all[..all.len() - usize::from(is_detected_late)]);
        assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["NODE".into()])], "{code}");
        leader.observe(600, &all);
        let alerts = leader.records.open.values().map(|open| &open.problem);
        let listed = leader.records.open[&node.key()].problem.consequences.worst.iter().map(|listed| &listed.subject);
        let named = alerts.map(|problem| &problem.subject).chain(listed).filter(|subject| *subject == "workload shop");
        assert_eq!(named.count(), 1, "{code}, detected late: {is_detected_late}");
    }
}

#[test]
fn cleared_alert_stays_cleared_while_its_subject_has_another_problem() {
    let address = problem("ADDRESS", Severity::Failing);
    let down = Problem { code: "DOWN".into(), ..address.clone() };
    let node = problem("NODE", Severity::Degraded);
    for has_new_leader in [false, true] {
        let mut leader = Fixture::new(&[Integration::Webhook]);
        leader.observe(60, std::slice::from_ref(&address));
        leader.observe(60, &[]);
        if has_new_leader {
            leader = leader.next();
        }
        leader.explain(&down, Some(&node));
        leader.observe(60, &[down.clone(), node.clone()]);
        assert!(leader.notifier.is_clearing(&address) && !leader.notifier.is_clearing(&node));
        leader.observe(5, std::slice::from_ref(&address));
        assert!(!leader.notifier.is_clearing(&address), "the problem has returned");
    }
}

#[test]
fn consequence_alerts_separately_if_it_starts_apart_from_or_outlasts_its_cause() {
    let at = |code, minutes: u64| Problem { since: WallTime(minutes * 60_000), ..problem(code, Severity::Degraded) };
    let all = [at("BEFORE", 1), at("LATER", 60), at("WITH", 11), at("NODE", 10)];
    let mut leader = Fixture::new(&[Integration::Webhook]);
    for other in &all[..3] {
        leader.explain(other, Some(&all[3]));
    }
    leader.observe(60, &all);
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 3, vec!["BEFORE".into(), "NODE".into(), "LATER".into()])]);
    leader.observe(60, &all[..3]);
    assert_eq!(leader.arrived(), [(AlertKind::Begin, 1, vec!["WITH".into()])]);
}

/// Critical problems fabricated by one node.
fn invented(numbers: core::ops::Range<usize>) -> Vec<Problem> {
    numbers.map(|number| problem(&format!("X{number}"), Severity::Failing).reported_by("evil")).collect()
}

#[test]
fn node_flooding_problems_does_not_hide_those_of_other_nodes() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let real = problem("DISK_FULL", Severity::AtRisk).reported_by("web");
    let mut all = invented(0..300);
    all.push(real.clone());
    leader.observe(40, &all);
    let arrived = leader.arrived();
    let (kind, count, codes) = &arrived[0];
    assert_eq!((*kind, *count, codes.len()), (AlertKind::Begin, 6, 6), "expected five flood problems and the real one");
    assert!(codes.contains(&"DISK_FULL".to_owned()), "{codes:?}");
    assert_eq!(leader.notifier.omitted(), [(Some("evil".to_owned()), 295)].into());
    // New ones every minute, for hours, do not change that.
    for round in 1..300 {
        all = invented(300 * round..300 * round + 16);
        all.push(real.clone());
        leader.observe(60, &all);
        let evil_alerts = leader.records.open.values().filter(|open| open.problem.reporter() == Some("evil")).count();
        assert!(evil_alerts <= OPEN_PER_NODE_MAX && leader.records.open.contains_key(&real.key()), "{evil_alerts}");
    }
}

#[test]
fn node_over_its_alert_limit_keeps_the_most_severe() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let web_problem = |code: &str, severity| problem(code, severity).reported_by("web");
    let mut all: Vec<Problem> = (0..9).map(|number| web_problem(&format!("P{number}"), Severity::AtRisk)).collect();
    leader.observe(60, &all);
    assert_eq!(leader.arrived()[0].1, 5);
    all.push(web_problem("WORST", Severity::Failing));
    leader.observe(120, &all);
    assert_eq!(
        leader.arrived(),
        [(AlertKind::Begin, 1, vec!["WORST".into()])],
        "the other problems must not be resent"
    );
    assert_eq!((leader.records.open.len(), leader.notifier.omitted()), (5, [(Some("web".to_owned()), 5)].into()));
}

#[test]
fn node_cannot_evict_other_nodes_alerts_from_a_full_outbox() {
    let mut leader = Fixture::new(&[Integration::Webhook]);
    let real = problem("DISK_FULL", Severity::AtRisk).reported_by("web");
    leader.observe(40, std::slice::from_ref(&real));
    for round in 0..200 {
        let mut all = invented(round..round + 1);
        all.push(real.clone());
        leader.observe(60, &all);
    }
    assert_eq!(leader.records.outbox.len(), OUTBOX_MAX);
    assert!(leader.records.lost + leader.records.outbox.values().map(|sent| sent.lost).sum::<u32>() > 100);
    let first = leader.records.outbox.values().next().unwrap();
    assert_eq!(first.items[0].problem, real, "the real alert should still be first in the outbox");
}

#[test]
fn records_stay_within_their_bounds() {
    let mut records = AlertRecords::default();
    let entry = |version| Entry { version: Version(version), at: WallTime(version) };
    let many = |count: usize| (0..count).map(|number| problem(&format!("P{number}"), Severity::AtRisk)).collect();
    let state = ClusterState { version: Version(9), ..ClusterState::default() };
    let mut apply = |version, action| Alert::apply(&mut records, entry(version), action, &state).unwrap();
    let changed = crate::capability::Applied::Changed { audit: None };
    assert_eq!(apply(1, AlertAction::Begin { problems: many(500) }), changed);
    assert_eq!(apply(2, AlertAction::Begin { problems: many(500) }), crate::capability::Applied::Unchanged);
    let long = Problem { message: "x".repeat(10_000), ..problem("LONG", Severity::Failing) };
    assert_eq!(apply(3, AlertAction::Begin { problems: vec![long.clone()] }), crate::capability::Applied::Unchanged);
    assert_eq!(apply(4, AlertAction::End { keys: vec!["P1 relay P1".into()] }), changed);
    assert_eq!(apply(5, AlertAction::Begin { problems: vec![long.cleaned()] }), changed);
    let worst = problem("WORST", Severity::Failing);
    assert_eq!(
        apply(6, AlertAction::Begin { problems: vec![worst.clone()] }),
        changed,
        "minor problems must not hide a severe one"
    );
    assert!(records.open.contains_key(&worst.key()));
    assert_eq!(records.open.len(), crate::alert::limits::OPEN_MAX);
    Alert::check(&records, &state).unwrap();
}
