//! Groups problems into incidents, so that a lost host and its consequences count as one.
//!
//! The leader groups its alerts in a similar way, using the cluster state. This module only needs the list of problems,
//! so it works on a response from any node of any release.

use postroad_actors::problem::{Problem, Severity};
use postroad_api::status::workload::RolloutStatus;
use postroad_cluster::alert::outage;
use postroad_core::collect::StableSort;

/// A problem and its consequences.
#[derive(Clone, Debug)]
pub struct Incident<'a> {
    pub cause: &'a Problem,
    pub consequences: Vec<&'a Problem>,
}

impl<'a> Incident<'a> {
    /// The highest severity among the cause and its consequences.
    pub fn severity(&self) -> Severity {
        self.consequences.iter().map(|problem| problem.severity).fold(self.cause.severity, Severity::max)
    }

    /// Puts the outages among the consequences in front of `cause`, which is the text for the cause.
    pub fn headline(&self, cause: &str) -> String {
        let failing = self.consequences.iter().filter(|problem| problem.severity == Severity::Failing);
        outage::headline(failing.map(|problem| (problem.code.as_str(), problem.subject.as_str())), cause)
    }

    /// The consequences that affect clients, which are never hidden.
    pub fn outages(&self) -> impl Iterator<Item = &'a Problem> {
        self.consequences
            .iter()
            .copied()
            .filter(|problem| problem.severity == Severity::Failing || problem.code == "LINK_DOWN")
    }
}

/// The name in a subject such as `relay fra-1` or `link sql on web-1`.
pub fn name(problem: &Problem) -> &str {
    problem.name()
}

/// Whether the problem reports a lost node.
pub fn is_loss(problem: &Problem) -> bool {
    matches!(problem.code.as_str(), "NODE_SILENT" | "CONTROL_SILENT")
}

/// Groups the problems that need attention into incidents, worst first.
pub fn incidents(problems: &[Problem]) -> Vec<Incident<'_>> {
    let (losses, others): (Vec<&Problem>, Vec<&Problem>) =
        problems.iter().filter(|problem| problem.severity > Severity::Ok).partition(|problem| is_loss(problem));
    let alone = |cause| Incident { cause, consequences: Vec::new() };
    let mut found: Vec<Incident<'_>> = losses.iter().copied().map(alone).collect();
    for problem in others {
        // The problems are sorted worst first, so a cause comes before the milder problems that it explains.
        let loss = losses.iter().position(|loss| is_consequence(problem, name(loss), problems));
        match loss.or_else(|| found.iter().position(|incident| is_explained_by(problem, incident.cause))) {
            Some(at) => found[at].consequences.push(problem),
            None => found.push(alone(problem)),
        }
    }
    // A broken path between control nodes comes before the lost sessions that it causes, although those are older.
    found.stable_sort_by_key(|incident| {
        (std::cmp::Reverse(incident.severity()), incident.cause.code != "CONTROL_PATH_BROKEN")
    });
    found
}

/// Whether a problem is a consequence of losing a node.
fn is_consequence(problem: &Problem, lost: &str, all: &[Problem]) -> bool {
    match problem.code.as_str() {
        "RELAY_UNREACHABLE" | "RELAY_UNSTABLE" | "SESSION_DOWN" | "RELAY_STALE" | "RELAY_REVOCATION_PENDING" => {
            name(problem) == lost
        }
        "RELAYS_ONE" | "RELAYS_ON_CONTROL" | "CIRCUIT_NO_SPARE" | "WORKLOAD_FEW_VOTERS" => {
            all.iter().any(|other| other.noun() == "relay" && other.name() == lost)
        }
        // This problem does not name a node, and the workload's own line reports the same thing.
        "WORKLOAD_NO_SPARE" => true,
        "MEDIA_BALANCER_SILENT" => problem.subject.rsplit_once(" on ").is_some_and(|(_, node)| node == lost),
        "ADDRESS_FAILING" | "LINK_DOWN" | "WORKLOAD_DOWN" | "WORKLOAD_FEW_COPIES" | "WORKLOAD_UNFENCED" => {
            message_names_node(problem, lost)
        }
        _ => false,
    }
}

/// Whether a problem only repeats `cause`, which is not a lost node.
fn is_explained_by(problem: &Problem, cause: &Problem) -> bool {
    match (cause.code.as_str(), problem.code.as_str()) {
        // Without a leader, no node is reported as lost.
        ("CONTROL_NO_LEADER", "SESSION_DOWN" | "RELAY_UNSTABLE") => message_names_node(cause, name(problem)),
        // After a rollback, the failed rollout and the outage concern different revisions.
        ("WORKLOAD_DOWN", "WORKLOAD_ROLLOUT_FAILED") => {
            problem.subject == cause.subject && problem.message.ends_with(RolloutStatus::NO_PROVEN_REVISION)
        }
        _ => false,
    }
}

/// No release has a field for the nodes that a problem involves, so this searches the message for the node's name. It
/// skips the first two words, which name the subject and could match a node's name by coincidence.
fn message_names_node(problem: &Problem, node: &str) -> bool {
    problem.message.split([' ', ',', ':', ';', '(', ')']).skip(2).any(|word| word.trim_end_matches('.') == node)
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;

    use super::*;

    #[test]
    fn lost_host_is_one_incident_and_does_not_hide_others() {
        let problems = [
            (Severity::Failing, "LINK_DOWN", "link fra", "link fra carries nothing: fra-2 has no circuit"),
            (Severity::Degraded, "RELAY_UNREACHABLE", "relay fra", ""),
            (Severity::Degraded, "RELAY_UNREACHABLE", "relay par", ""),
            (Severity::Degraded, "CONTROL_SILENT", "control fra", ""),
            (Severity::Degraded, "SESSION_DOWN", "relay fra on web, db", ""),
            (Severity::Failing, "LINK_DOWN", "link sql", "link sql carries nothing: fra does not report"),
            (Severity::AtRisk, "WORKLOAD_FEW_VOTERS", "workload api", ""),
            (Severity::Degraded, "MEDIA_BALANCER_SILENT", "media balancer on fra", ""),
            (Severity::AtRisk, "CLOCK_WRONG", "node fra", ""),
            (Severity::Ok, "ONE_DOMAIN_CARRIES_ALL", "relays", ""),
        ]
        .map(|(severity, code, subject, message)| {
            let [code, subject, message] = [code, subject, message].map(str::to_owned);
            Problem { severity, code, subject, since: WallTime(0), message, hint: String::new(), local: false }
        });
        let found = incidents(&problems);
        let found = found
            .iter()
            .map(|incident| (incident.cause.subject.as_str(), incident.consequences.len(), incident.outages().count()));
        let expected = [("control fra", 5, 1), ("link fra", 0, 0), ("relay par", 0, 0), ("node fra", 0, 0)];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    /// Returns the subject of each incident's cause, and the number of its consequences.
    fn group(problems: &[(Severity, &str, &str, &str)]) -> Vec<(String, usize)> {
        let mut all = Vec::new();
        for &(severity, code, subject, message) in problems {
            let [code, subject, message] = [code, subject, message].map(str::to_owned);
            all.push(Problem {
                severity,
                code,
                subject,
                since: WallTime(0),
                message,
                hint: String::new(),
                local: false,
            });
        }
        incidents(&all).iter().map(|incident| (incident.cause.subject.clone(), incident.consequences.len())).collect()
    }

    #[test]
    fn lost_quorum_is_one_incident() {
        let message = "the cluster has no leader; ams cannot reach 2 of the 3 voting control nodes: fra, par";
        let found = group(&[
            (Severity::Failing, "CONTROL_NO_LEADER", "control", message),
            (Severity::Degraded, "SESSION_DOWN", "relay fra", ""),
            (Severity::Degraded, "SESSION_DOWN", "relay par", ""),
            (Severity::Degraded, "SESSION_DOWN", "relay lon", ""),
        ]);
        assert_eq!(found, [("control".to_owned(), 2), ("relay lon".to_owned(), 0)]);
    }

    #[test]
    fn failed_first_start_is_one_incident() {
        let first = "revision 1 failed on fra: exit status 1; there is no proven revision to roll back to";
        let found = group(&[
            (Severity::Failing, "WORKLOAD_DOWN", "workload api", ""),
            (Severity::Failing, "WORKLOAD_DOWN", "workload shop", ""),
            (Severity::Degraded, "WORKLOAD_ROLLOUT_FAILED", "workload api", first),
            (Severity::Degraded, "WORKLOAD_ROLLOUT_FAILED", "workload shop", "rolled back to revision 1"),
        ]);
        let expected = [("workload api", 1), ("workload shop", 0), ("workload shop", 0)];
        assert_eq!(found, expected.map(|(subject, count)| (subject.to_owned(), count)));
    }
}
