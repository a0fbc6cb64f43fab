//! Detects problems that only show up when nodes are compared: clock skew, expiring certificates and leases, all
//! traffic in one failure domain, and relays that keep failing.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::{
    problem::{Problem, Severity},
    relays::status::Relays,
};
use postroad_api::page::overview::NodeCard;
use postroad_cluster::{failure_domain::Independence, id::NodeId, limits::CERTIFICATE_LEFT_MIN, printable::some};
use postroad_core::time::WallTime;
use postroad_host::output::format;

/// Clock skew above this makes ages and leases hard to interpret.
const SKEW_MAX_MS: u64 = 1_000;

/// A lease with less time left than this has not been renewed for a long time.
const LEASE_LEFT_MIN: Duration = Duration::from_hours(1);

/// The minimum number of circuits for reporting that all of them are in one failure domain.
const CIRCUITS_MIN: usize = 2;

/// The relay pool is meant to absorb a single failure. After this many, someone should investigate the relay.
const FAILURES_MIN: u32 = 3;

struct ProblemCollector<'a> {
    found: Vec<Problem>,
    since: &'a dyn Fn(&str) -> WallTime,
}

impl ProblemCollector<'_> {
    fn add(&mut self, severity: Severity, code: &str, subject: String, message: String, next: &str) {
        let since = (self.since)(&format!("{code} {subject}"));
        let code = code.to_owned();
        let hint = next.to_owned();
        self.found.push(Problem { severity, code, subject, since, message, hint, local: false });
    }
}

/// Runs all cluster-wide checks. `since` returns when a problem was first seen.
pub fn lints(cards: &[NodeCard], relays: &Relays, now: WallTime, since: &dyn Fn(&str) -> WallTime) -> Vec<Problem> {
    let mut finder = ProblemCollector { found: Vec::new(), since };
    for card in cards.iter().filter(|card| !card.silent()) {
        clock(&mut finder, card, now);
        check_expiry(&mut finder, card, now);
    }
    one_domain(&mut finder, cards, relays);
    unstable(&mut finder, cards, relays);
    finder.found
}

fn clock(finder: &mut ProblemCollector<'_>, card: &NodeCard, now: WallTime) {
    let difference = card.heard.clock_ahead_ms(now).unwrap_or_default();
    if difference.unsigned_abs() <= SKEW_MAX_MS {
        return;
    }
    let duration = format::duration(Duration::from_millis(difference.unsigned_abs()));
    let word = if difference < 0 { "behind" } else { "ahead of" };
    let what = format!("the clock of {} is {duration} {word} this node's", card.name);
    let next = "Synchronize its host's clock: chrony or systemd-timesyncd";
    finder.add(Severity::AtRisk, "CLOCK_SKEW", format!("node {}", card.name), what, next);
}

fn check_expiry(finder: &mut ProblemCollector<'_>, card: &NodeCard, now: WallTime) {
    let Some(stats) = &card.heard.stats else { return };
    let watch = &stats.watch;
    let left = watch.certificate_expires.since(now);
    if left < CERTIFICATE_LEFT_MIN {
        let failure = watch.certificate_failure.as_deref().map_or_else(String::new, |why| format!(": {why}"));
        let what = format!(
            "the certificate of {} expires in {} and was not renewed{failure}",
            card.name,
            format::duration(left)
        );
        let next =
            "The node must be able to reach a control node that signs certificates. List them: postroad control list";
        finder.add(Severity::AtRisk, "CERTIFICATE_ENDING", format!("node {}", card.name), what, next);
    }
    if let Some(ends) = watch.lease_ends
        && ends.since(now) < LEASE_LEFT_MIN
        && watch.snapshot_issued.is_none_or(|issued| ends.since(now) < ends.since(issued) / 2)
    {
        let left = format::duration(ends.since(now));
        let what = format!("the policy lease of {} expires in {left} and was not renewed", card.name);
        let next = "The node must be able to reach a control node. Run this on that node: postroad status";
        finder.add(Severity::AtRisk, "POLICY_LEASE_ENDING", format!("node {}", card.name), what, next);
    }
}

/// Reports relays that nodes avoid because of repeated failures.
fn unstable(finder: &mut ProblemCollector<'_>, cards: &[NodeCard], relays: &Relays) {
    for relay in &relays.list {
        let failures = |card: &NodeCard| {
            let (_, count) = card.current()?.failing_relays.iter().find(|(failing, _)| *failing == relay.id)?;
            Some(*count).filter(|count| *count >= FAILURES_MIN)
        };
        let Some(most) = cards.iter().filter_map(failures).max() else { continue };
        let nodes = some(cards.iter().filter(|card| failures(card).is_some()).map(|card| &card.name));
        let what = format!(
            "relay {} or the path to it has failed {most} times recently, so it is being avoided by {nodes}",
            relay.name
        );
        let next = "Nodes use it again after at most 5 min without a failure. Check its log and its network";
        finder.add(Severity::AtRisk, "RELAY_UNSTABLE", format!("relay {}", relay.name), what, next);
    }
}

/// Reports if all circuits use relays in one failure domain, even though other relays are ready.
fn one_domain(finder: &mut ProblemCollector<'_>, cards: &[NodeCard], relays: &Relays) {
    let stats = cards.iter().filter_map(NodeCard::current);
    let mut carried: BTreeMap<NodeId, usize> = BTreeMap::new();
    for circuit in stats.flat_map(|stats| &stats.circuits) {
        if let Some(relay) = circuit.relay {
            *carried.entry(relay).or_default() += 1;
        }
    }
    let circuits: usize = carried.values().sum::<usize>() / 2;
    let domain =
        |id: &NodeId| relays.list.iter().find(|relay| relay.id == *id).map(|relay| (&relay.name, &relay.domain));
    let mut used = carried.keys().filter_map(domain);
    let Some((first, place)) = used.next() else { return };
    let together = |domain| matches!(place.independence(domain), Independence::Shares(_));
    let others: Vec<_> = used.collect();
    if circuits < CIRCUITS_MIN || relays.independent < 2 || !others.iter().all(|(_, domain)| together(*domain)) {
        return;
    }
    let names: Vec<&str> =
        [first].into_iter().chain(others.iter().map(|(name, _)| *name)).map(String::as_str).collect();
    let what = format!("all {circuits} circuits go through one failure domain, on {}", names.join(" and "));
    let next = "They fail over automatically if it fails. To spread them, add a nearby relay in another domain. See \
                why: postroad explain";
    finder.add(Severity::Ok, "ONE_DOMAIN_CARRIES_ALL", "relays".to_owned(), what, next);
}

#[cfg(test)]
pub(crate) mod tests {
    use postroad_actors::{
        relays::status::{Flows, Relay},
        status::Renewals,
    };
    use postroad_cluster::{failure_domain::FailureDomain, id::Role, relays::view::RelayView};

    use super::*;
    use crate::model::{
        node_stats::{CircuitStats, NodeStats},
        overview::LastReport,
    };

    const HOUR: u64 = 3_600_000;
    const NOW: WallTime = WallTime(1_000 * HOUR);

    pub(crate) fn card(name: &str, age_ms: u64) -> NodeCard {
        let watch = Renewals {
            certificate_expires: NOW.after(Duration::from_hours(200)),
            certificate_renews: NOW.after(Duration::from_hours(100)),
            certificate_failure: None,
            snapshot: Some(7),
            snapshot_issued: Some(NOW),
            lease_ends: Some(NOW.after(Duration::from_hours(72))),
        };
        let stats = NodeStats {
            id: NodeId(1),
            name: name.to_owned(),
            roles: vec![Role::Node],
            now: WallTime(NOW.0 - age_ms),
            clock: Some(WallTime(NOW.0 - age_ms)),
            version: String::new(),
            level: postroad_core::level::Level::NEWEST,
            severity: Severity::Ok,
            problems: 0,
            actors: 1,
            down: 0,
            restarts: 0,
            depth: 0,
            deepest: None,
            busiest: None,
            turns: Vec::new(),
            flows: Flows::default(),
            ways: Vec::new(),
            circuits: Vec::new(),
            relay: None,
            watch,
            member: None,
            alerts: Vec::new(),
            failing_relays: Vec::new(),
            capacity: None,
            disks: Vec::new(),
        };
        let heard = LastReport { stats: Some(stats), age_ms: Some(age_ms), ..LastReport::default() };
        NodeCard {
            id: NodeId(1),
            name: name.to_owned(),
            roles: vec![Role::Node],
            leads: false,
            heard,
            severity: Severity::Ok,
            workloads: Vec::new(),
            domain: postroad_cluster::failure_domain::FailureDomain::default(),
            drained: false,
        }
    }

    fn messages(cards: &[NodeCard], relays: &Relays) -> Vec<(String, String)> {
        let found = lints(cards, relays, NOW, &|_| NOW);
        assert!(found.iter().all(|problem| !problem.hint.is_empty()), "every problem should have a hint");
        found.into_iter().map(|problem| (problem.code, problem.message)).collect()
    }

    fn changed(change: impl FnOnce(&mut NodeStats)) -> Vec<(String, String)> {
        let mut card = card("web", 1_500);
        change(card.heard.stats.as_mut().unwrap());
        messages(&[card], &Relays::default())
    }

    fn one(found: Vec<(String, String)>) -> (String, String) {
        assert_eq!(found.len(), 1, "{found:?}");
        found.into_iter().next().unwrap()
    }

    #[test]
    fn healthy_and_unreachable_nodes_raise_no_problems() {
        assert_eq!(messages(&[card("web", 0), card("db", 1_999)], &Relays::default()), []);
        let mut unreachable = card("web", 1_500);
        unreachable.heard.stats.as_mut().unwrap().now = WallTime(0);
        unreachable.heard.silence = Some("no answer".to_owned());
        assert_eq!(messages(&[unreachable], &Relays::default()), [], "an unreachable node's clock is unknown");
    }

    #[test]
    fn clock_skew_is_reported_with_direction() {
        let shows = |difference_ms: i64| {
            changed(|stats| stats.clock = stats.clock.map(|at| WallTime(at.0.saturating_add_signed(difference_ms))))
        };
        let (code, what) = one(shows(5_000));
        assert_eq!((code.as_str(), what.as_str()), ("CLOCK_SKEW", "the clock of web is 5 s ahead of this node's"));
        let (_, what) = one(shows(-120_000));
        assert_eq!(what, "the clock of web is 2 min behind this node's");
        assert_eq!(shows(900), [], "round-trip time is not clock skew");
        assert_eq!(changed(|vitals| vitals.now.0 -= 5_000), [], "report age is not clock skew");
        let (_, what) = one(changed(|stats| {
            stats.now.0 += 5_000;
            stats.clock = None;
        }));
        assert_eq!(what, "the clock of web is 5 s ahead of this node's", "reports from older releases should work too");
    }

    #[test]
    fn expiring_certificate_is_reported_with_reason() {
        let (code, what) = one(changed(|stats| {
            stats.watch.certificate_expires = NOW.after(Duration::from_hours(20));
            stats.watch.certificate_failure = Some("n1 refused".to_owned());
        }));
        assert_eq!(code, "CERTIFICATE_ENDING");
        assert_eq!(what, "the certificate of web expires in 20 h and was not renewed: n1 refused");
        assert_eq!(changed(|vitals| vitals.watch.certificate_expires = NOW.after(Duration::from_hours(25))), []);
    }

    #[test]
    fn expiring_lease_is_reported_unless_lease_duration_is_short() {
        let ends = |issued_hours: u64, left_min: u64| {
            changed(|stats| {
                stats.watch.snapshot_issued = Some(NOW.before(Duration::from_hours(issued_hours)));
                stats.watch.lease_ends = Some(NOW.after(Duration::from_mins(left_min)));
            })
        };
        let (code, what) = one(ends(71, 50));
        assert_eq!(
            (code.as_str(), what.as_str()),
            ("POLICY_LEASE_ENDING", "the policy lease of web expires in 50 min and was not renewed")
        );
        assert_eq!(ends(71, 61), []);
        assert_eq!(ends(0, 50), [], "a fresh one-hour lease needs no warning");
    }

    #[test]
    fn flapping_relay_is_reported_even_while_up() {
        let mut fleet = crate::model::diagnosis::tests::fleet();
        for (node, count) in [(3, 4), (4, 2)] {
            fleet.cards[node].heard.stats.as_mut().unwrap().failing_relays = vec![(NodeId(2), count), (NodeId(3), 2)];
        }
        let what = "relay fra or the path to it has failed 4 times recently, so it is being avoided by web";
        assert_eq!(one(messages(&fleet.cards, &fleet.relays)), ("RELAY_UNSTABLE".to_owned(), what.to_owned()));
    }

    #[test]
    fn one_failure_domain_that_carries_everything_is_reported() {
        let relay = |id: u64, name: &str, host: &str| {
            let part = || host.parse().ok();
            let domain = FailureDomain { host: part(), power: part(), network: part(), zone: part() };
            let name = name.parse().unwrap();
            let address = String::new();
            Relay::agreed(
                NodeId(id),
                &RelayView {
                    name,
                    address,
                    domain,
                    local: false,
                    ready: true,
                    draining: false,
                    is_unreachable: false,
                    awaits_promotion: false,
                },
            )
        };
        let list = vec![relay(7, "fra-1", "fra"), relay(8, "fra-2", "fra"), relay(9, "par", "par")];
        let relays = Relays { independent: 2, list, ..Relays::default() };
        let over = |carriers: &[u64]| {
            let carried = |relay: &u64| CircuitStats {
                peer: NodeId(2),
                circuit: *relay,
                relay: Some(NodeId(*relay)),
                choice: String::new(),
                moves: 0,
                move_reason: None,
                stranded: false,
                bytes: 0,
                flows: 1,
                channels: Vec::new(),
            };
            // Both ends of a circuit report it.
            let ends = ["web", "db"].map(|name| {
                let mut card = card(name, 0);
                card.heard.stats.as_mut().unwrap().circuits = carriers.iter().map(carried).collect();
                card
            });
            messages(&ends, &relays)
        };
        let (code, what) = one(over(&[7, 8]));
        assert_eq!(
            (code.as_str(), what.as_str()),
            ("ONE_DOMAIN_CARRIES_ALL", "all 2 circuits go through one failure domain, on fra-1 and fra-2")
        );
        assert_eq!(over(&[7, 9]), [], "the circuits span two domains");
        assert_eq!(over(&[7]), [], "one circuit cannot be spread");
    }
}
