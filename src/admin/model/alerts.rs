//! Merges this node's alerts with those reported by other nodes into one cluster-wide list. An operator who looks at
//! one node must be able to see a stuck actor on any other node.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use postroad_actors::problem::{Problem, Severity};
use postroad_api::page::{node_stats::NodeStats, overview::NodeCard};
use postroad_cluster::{
    alert::limits::{MESSAGE_CHARACTERS_MAX, SUBJECT_CHARACTERS_MAX},
    id::NodeId,
    printable::{cleaned, some},
};

use super::{incidents::is_loss, overview::CURRENT_REPORT_MS};

/// The problem that the cluster-wide checks already report for every node.
const CLUSTER_WIDE_CODE: &str = "POLICY_LEASE_ENDING";

/// For how many checks a cluster-wide problem is remembered. Nodes are queried on every sixth check, so this is two
/// rounds.
pub const REMEMBERED_CHECKS: u64 = 12;

/// For how many checks the nodes are queried again after one of them has reported a new problem. This covers the
/// default delay of an alert.
const CONFIRMING_CHECKS: u64 = 6;

/// The problems from recent checks. A node's last response may still contain a resolved problem, which must not open a
/// new alert.
#[derive(Debug, Default)]
pub struct RecentProblems {
    /// The cluster-wide problems, each with its age in checks.
    fleet: Vec<(u64, Problem)>,
    /// The code and subject of each problem that only another node reported in the last check.
    reported: BTreeSet<(String, String)>,
    confirming_checks_left: u64,
}

impl RecentProblems {
    /// Records the result of one check, and returns all remembered problems.
    pub fn note(&mut self, known: &[Problem]) -> Vec<Problem> {
        let fleet = || known.iter().filter(|problem| !problem.local);
        self.fleet.retain_mut(|(age, old)| {
            *age += 1;
            *age <= REMEMBERED_CHECKS
                && !fleet().any(|problem| problem.code == old.code && problem.subject == old.subject)
        });
        self.fleet.extend(fleet().map(|problem| (0, problem.clone())));
        self.fleet.iter().map(|(_, problem)| problem.clone()).collect()
    }

    /// Records the result of [`alerts_of_each`].
    pub(crate) fn note_reported(&mut self, found: &[(Problem, Option<String>)]) {
        let reported = found.iter().filter(|(_, reporter)| reporter.is_some());
        let reported: BTreeSet<_> =
            reported.map(|(problem, _)| (problem.code.clone(), problem.subject.clone())).collect();
        let has_new = !reported.is_subset(&self.reported);
        self.confirming_checks_left =
            if has_new { CONFIRMING_CHECKS } else { self.confirming_checks_left.saturating_sub(1) };
        self.reported = reported;
    }

    /// Whether the next check must query the nodes. Otherwise a single response would count as current until the next
    /// round, which is long enough to open an alert.
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.confirming_checks_left > 0 && !self.reported.is_empty()
    }
}

/// Merges the problems that the node `me` knows with those that other nodes report. The same problem on several nodes
/// becomes one alert, and consequences of a known problem are omitted.
pub fn alerts(mut known: Vec<Problem>, cards: &[NodeCard], me: NodeId) -> Vec<Problem> {
    let fleet: Vec<Problem> = known.iter().filter(|problem| !problem.local).cloned().collect();
    known.retain(|problem| !problem.local || problem.code == CLUSTER_WIDE_CODE || !is_reported(problem, &fleet));
    let reported = reported_problems(&known, cards.iter().filter(|card| card.id != me));
    known.extend(reported);
    known
}

/// The problems of other nodes that belong in `status`: those that make the cluster degraded or failing, and that
/// `known` does not cover. The node `requester` is skipped, because it knows its own problems.
pub(crate) fn serious_problems_of_nodes(known: &[Problem], cards: &[NodeCard], requester: &str) -> Vec<Problem> {
    let is_current = |card: &&NodeCard| card.heard.age_ms.is_some_and(|age| age <= CURRENT_REPORT_MS);
    let others = cards.iter().filter(is_current).filter(|card| card.name != requester);
    let mut problems = reported_problems(known, others);
    // Only the leader decides that a node is lost.
    problems.retain(|problem| problem.severity >= Severity::Degraded && !is_loss(problem));
    for problem in &mut problems {
        problem.local = false;
        problem.code = cleaned(&problem.code, SUBJECT_CHARACTERS_MAX);
        problem.subject = cleaned(&problem.subject, SUBJECT_CHARACTERS_MAX);
        problem.message = cleaned(&problem.message, MESSAGE_CHARACTERS_MAX);
        problem.hint = cleaned(&problem.hint, MESSAGE_CHARACTERS_MAX);
    }
    problems
}

/// The problems that these nodes report about themselves, except for those that `known` covers.
fn reported_problems<'a>(known: &[Problem], cards: impl Iterator<Item = &'a NodeCard>) -> Vec<Problem> {
    let mut found: Vec<(Problem, Vec<&str>)> = Vec::new();
    let mut places: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for card in cards.filter(|card| !card.silent()) {
        let reported = card.heard.stats.iter().flat_map(|stats| &stats.alerts);
        for alert in reported.filter(|alert| !is_reported_for(alert, &card.name, known)) {
            match places.entry((&alert.code, &alert.subject)) {
                Entry::Occupied(at) => {
                    let (first, nodes) = &mut found[*at.get()];
                    first.since = first.since.min(alert.since);
                    nodes.push(&card.name);
                }
                Entry::Vacant(free) => {
                    free.insert(found.len());
                    found.push((alert.clone(), vec![&card.name]));
                }
            }
        }
    }
    found.into_iter().map(|(alert, nodes)| alert_problem(alert, &nodes)).collect()
}

/// The problems to send notifications for: those that the node `me` knows, and those that other nodes report, each with
/// the node's name. Unlike [`alerts`], this does not merge nodes, so a subject does not change when another node gets
/// the same problem. `recent` comes from [`RecentProblems`].
pub fn alerts_of_each(
    mut known: Vec<Problem>,
    recent: &[Problem],
    cards: &[NodeCard],
    me: NodeId,
) -> Vec<(Problem, Option<String>)> {
    let fleet: Vec<Problem> = known.iter().filter(|problem| !problem.local).cloned().collect();
    known.retain(|problem| !problem.local || problem.code == CLUSTER_WIDE_CODE || !is_reported(problem, &fleet));
    let mut found: Vec<(Problem, Option<String>)> = known.into_iter().map(|problem| (problem, None)).collect();
    for card in cards.iter().filter(|card| card.id != me && !card.silent()) {
        let reported = card.heard.stats.iter().flat_map(|stats| &stats.alerts);
        let reported = reported.filter(|alert| !is_reported_for(alert, &card.name, recent));
        found.extend(reported.map(|alert| (alert_problem(alert.clone(), &[&card.name]), Some(card.name.clone()))));
    }
    found
}

/// The severity of a node's own alerts, ignoring consequences of the `known` cluster-wide problems.
pub fn own_severity(stats: Option<&NodeStats>, known: &[Problem]) -> Severity {
    let own = stats.into_iter().flat_map(|stats| &stats.alerts);
    own.filter(|alert| alert.code == CLUSTER_WIDE_CODE || !is_reported(alert, known))
        .map(|alert| alert.severity)
        .max()
        .unwrap_or_default()
}

/// Whether `known` already contains this problem or its cause.
fn is_reported(alert: &Problem, known: &[Problem]) -> bool {
    let by = |problem: &Problem| {
        problem.code == alert.code || (alert.code == "SESSION_DOWN" && problem.code.starts_with("RELAY_"))
    };
    alert.code == CLUSTER_WIDE_CODE
        || known.iter().any(|problem| !problem.local && problem.subject == alert.subject && by(problem))
}

/// Like [`is_reported`], but also matches `known` problems that cover the alert for this particular node.
fn is_reported_for(alert: &Problem, node: &str, known: &[Problem]) -> bool {
    // The control nodes use a single code for everything that a node reports about a balancer.
    let is_same_balancer = |problem: &Problem| {
        problem.code == "BALANCER_ERROR" && alert.code == "BALANCER_NOT_CONFIGURED" && problem.subject == alert.subject
    };
    let covers = |problem: &Problem| !problem.local && (problem.covers(alert, node) || is_same_balancer(problem));
    is_reported(alert, known) || known.iter().any(covers)
}

fn alert_problem(alert: Problem, nodes: &[&str]) -> Problem {
    let Some((first, others)) = nodes.split_first() else { return alert };
    let others = if others.is_empty() { String::new() } else { format!("; also {}", some(others)) };
    // These hints end with a command about an actor, which needs to specify the node.
    let is_about_actor = matches!(alert.code.as_str(), "MAILBOX_GROWS" | "ACTOR_STUCK" | "ACTOR_RESTARTS");
    let on = if is_about_actor { format!(" --on {first}") } else { String::new() };
    let place = format!(" on {}", nodes.join(", "));
    Problem {
        subject: format!("{}{place}", alert.subject.strip_suffix(&place).unwrap_or(&alert.subject)),
        message: format!("{first} reports: {}{others}", alert.message),
        // Attribute the hint to its source, because a compromised node could suggest anything.
        hint: format!("{first} suggests: {}{on}", alert.hint),
        ..alert
    }
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;

    use super::*;
    use crate::model::fleet_checks::tests::card;

    fn alert(code: &str, about: &str, what: &str, since: u64, local: bool) -> Problem {
        Problem {
            severity: Severity::AtRisk,
            code: code.to_owned(),
            subject: about.to_owned(),
            since: WallTime(since),
            message: what.to_owned(),
            hint: format!("See what it does: postroad {about}"),
            local,
        }
    }

    fn node(id: u64, name: &str, alerts: Vec<Problem>) -> NodeCard {
        let mut card = card(name, 0);
        card.id = NodeId(id);
        card.heard.stats.as_mut().unwrap().alerts = alerts;
        card
    }

    #[test]
    fn stale_node_response_does_not_revive_resolved_problem() {
        for (code, subject) in [("LINK_TARGET_UNREACHABLE", "link t3"), ("LINK_LISTEN_FAILED", "link t3 on web")] {
            let cards = [node(2, "web", vec![alert(code, "link t3", "it fails", 1, true)])];
            let mut recent = RecentProblems::default();
            let mut check = |known: Vec<Problem>| {
                let recent = recent.note(&known);
                alerts_of_each(known, &recent, &cards, NodeId(1))
            };
            let fleet_alert = alert(code, subject, "it fails", 1, false);
            assert_eq!(check(vec![fleet_alert.clone()]), [(fleet_alert, None)]);
            for _ in 0..REMEMBERED_CHECKS {
                assert_eq!(check(Vec::new()), [], "{code}");
            }
            assert_eq!(check(Vec::new()).len(), 1, "an alert that the node keeps reporting stays active");
        }
    }

    #[test]
    fn new_problem_of_another_node_is_confirmed_until_its_alert_is_due() {
        let problem = alert("SESSION_DOWN", "relay ams on web", "it is not connected", 1, true);
        let reported = [(problem.clone(), Some("web".to_owned()))];
        let mut recent = RecentProblems::default();
        recent.note_reported(&[(problem, None)]);
        assert!(!recent.needs_confirmation(), "the leader's own problems are always current");
        for _ in 0..CONFIRMING_CHECKS {
            recent.note_reported(&reported);
            assert!(recent.needs_confirmation());
        }
        recent.note_reported(&reported);
        assert!(!recent.needs_confirmation(), "a lasting problem must not keep the fleet busy");

        for (found, expected) in [(&[][..], false), (&reported[..], true), (&[][..], false)] {
            recent.note_reported(found);
            assert_eq!(recent.needs_confirmation(), expected);
        }
    }

    #[test]
    fn status_gets_only_the_current_and_serious_problems_of_other_nodes() {
        let degraded = |code, about| Problem { severity: Severity::Degraded, ..alert(code, about, "a\nb", 1, true) };
        let own = vec![
            degraded("CLOCK_BEHIND", "clock"),
            degraded("SESSION_DOWN", "relay fra"),
            degraded("NODE_SILENT", "node ams"),
            alert("ACTOR_STUCK", "actor node/self", "it is stuck", 1, true),
        ];
        let mut cards = [node(1, "ams", own.clone()), node(2, "web", own.clone()), node(3, "db", own)];
        cards[2].heard.age_ms = Some(CURRENT_REPORT_MS + 1);
        let known = [alert("RELAY_UNREACHABLE", "relay fra", "fra is not reached", 1, false)];
        let found = serious_problems_of_nodes(&known, &cards, "ams");
        let [clock] = &found[..] else { panic!("{found:?}") };
        assert_eq!((clock.subject.as_str(), clock.message.as_str()), ("clock on web", "web reports: a·b"));
        assert!(!clock.local);
    }

    #[test]
    fn problems_of_any_node_are_shown_with_its_name() {
        let stuck =
            alert("ACTOR_STUCK", "actor node/self", "the actor node/self has been in one turn for 9 s", 5, true);
        let later = Problem { since: WallTime(3), ..stuck.clone() };
        let cards = [
            node(1, "ams", vec![stuck.clone()]),
            node(2, "web", vec![stuck.clone(), alert("SESSION_DOWN", "relay fra", "no session", 1, true)]),
            node(3, "db", vec![later, alert("POLICY_LEASE_ENDING", "policy", "it ends", 1, true)]),
        ];
        let known = vec![alert("RELAY_UNREACHABLE", "relay fra", "fra is not reached", 1, false), stuck.clone()];
        let found = alerts(known.clone(), &cards, NodeId(1));
        assert_eq!(found[..2], known, "the local node's alerts should be unchanged");
        let mut more = known.clone();
        more.insert(1, alert("SESSION_DOWN", "relay fra", "no session", 1, true));
        assert_eq!(alerts(more, &cards, NodeId(1)), found, "the missing session is a consequence");
        let [told] = &found[2..] else { panic!("{found:?}") };
        assert_eq!(told.subject, "actor node/self on web, db");
        assert_eq!(told.message, "web reports: the actor node/self has been in one turn for 9 s; also db");
        assert_eq!(
            (told.hint.as_str(), told.since),
            ("web suggests: See what it does: postroad actor node/self --on web", WallTime(3))
        );
        let severity_of = |card: &NodeCard| own_severity(card.heard.stats.as_ref(), &known);
        assert_eq!(cards.each_ref().map(severity_of), [Severity::AtRisk; 3]);
        let only_follows = node(4, "par", vec![alert("SESSION_DOWN", "relay fra", "no session", 1, true)]);
        assert_eq!((severity_of(&only_follows), own_severity(None, &known)), (Severity::Ok, Severity::Ok));
        let each = alerts_of_each(known.clone(), &known, &cards, NodeId(1));
        let subjects: Vec<_> = each.iter().map(|(problem, node)| (problem.subject.as_str(), node.as_deref())).collect();
        let node_alerts = [
            ("relay fra", None),
            ("actor node/self", None),
            ("actor node/self on web", Some("web")),
            ("actor node/self on db", Some("db")),
        ];
        assert_eq!(subjects, node_alerts, "expected one alert per problem and none for consequences");
        let mut unreachable = cards;
        for card in &mut unreachable {
            card.heard.silence = Some("gone".to_owned());
        }
        assert_eq!(
            alerts(known.clone(), &unreachable, NodeId(1)),
            known,
            "an unreachable node's problems may be resolved"
        );
    }
}
