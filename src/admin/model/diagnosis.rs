//! The logic of `diagnose`: an ordered list of incident checks, and the recommended steps for their findings (RP-68).
//!
//! The relay checks run first, because a relay fault explains most later findings. The cluster-wide checks then show
//! whether the cluster has recovered. All checks use each node's latest report about itself.

mod relay;
#[cfg(test)]
pub(crate) mod tests;

use postroad_actors::problem::{Problem, Severity};
use postroad_cluster::printable::some;
use postroad_core::collect::StableSort;
use postroad_host::output::format::plural;
use serde::{Deserialize, Serialize};

use self::relay::{CHECKS, Finding, RelayFacts};
use super::{
    incidents::{incidents, name},
    overview::{NodeCard, Overview},
};

/// The maximum number of steps. Any further steps would address consequences of the first.
const STEPS_MAX: usize = 10;

const SAVE_FIRST: &str = "Before you restart anything, save the logs: postroad diagnose --bundle FILE. Run it on the \
                          relay's host too, even if its node is down. There, also keep a private copy of the data \
                          directory as evidence, and never start a node from it";

const AFTERWARDS: &str = "Afterwards, open a new connection, because existing connections can hide a rejection. Then \
                          check again: postroad diagnose";

const ON_CONTROL: &str = "heavy traffic can slow down the control plane, because fewer than two independent relays \
                          are separate from the control nodes. This is acceptable for a small fleet. For a busy \
                          fleet, turn two other nodes into relays: postroad node role NAME relay --advertise HOST:9443";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Ok,
    /// The node that would know is not responding.
    Unknown,
    /// Nothing is broken, but something needs attention.
    Warning,
    Failed,
}

/// The result of one check. A relay check has one result per relay that did not pass, or a single result if all passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub check: String,
    pub relay: Option<String>,
    pub verdict: Verdict,
    pub finding: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub checks: Vec<Check>,
    /// The recommended steps, most severe first. Empty if everything is healthy.
    pub steps: Vec<String>,
}

/// Maps each cluster-wide check to the problem code prefixes that fail it. Any other problem fails `warnings`.
const BY_PROBLEMS: [(&str, &[&str]); 5] = [
    ("reconnects", &["NODE_SILENT", "WORKER_RESTARTS", "CONTROL_UNREACHABLE", "SESSION_DOWN", "SESSIONS_NONE"]),
    ("links", &["LINK_", "REGISTRATION_"]),
    ("database bindings", &["BALANCER_"]),
    ("flows", &["CIRCUIT_", "PACKETS_"]),
    ("assignments", &["REBALANCE_", "RELAY_STALE", "RELAY_REVOCATION_", "RELAYS_NONE"]),
];

/// Runs all checks.
pub fn diagnose(overview: &Overview) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let explained = diagnosis.check_relays(overview);
    let has_relay_steps = !explained.is_empty();
    diagnosis.check_fleet(overview);
    let mut steps: Vec<(Severity, String)> = diagnosis.steps.drain(..).map(|step| (Severity::Degraded, step)).collect();
    let step = |problem: &Problem| format!("{}. {}", problem.message, problem.hint);
    for incident in incidents(&overview.problems) {
        let severity = incident.severity();
        match explained.iter().position(|relay| relay == name(incident.cause)) {
            Some(at) => steps[at].0 = steps[at].0.max(severity),
            None => steps.push((severity, step(incident.cause))),
        }
        steps.extend(incident.outages().map(|problem| (problem.severity, step(problem))));
    }
    steps.stable_sort_by(|one, other| other.0.cmp(&one.0));
    diagnosis.steps = steps.into_iter().take(STEPS_MAX).map(|(_, step)| step).collect();
    if has_relay_steps {
        diagnosis.steps.insert(0, SAVE_FIRST.to_owned());
        diagnosis.steps.push(AFTERWARDS.to_owned());
    }
    diagnosis
}

/// Informational notes that need no action.
#[doc(hidden)]
pub fn notes(overview: &Overview) -> Vec<String> {
    let harmless = overview.problems.iter().filter(|problem| problem.severity == Severity::Ok);
    let mut notes: Vec<String> = harmless.map(|problem| format!("{}. {}", problem.message, problem.hint)).collect();
    let has_three_voters = overview.control.as_ref().is_some_and(|control| control.voters().count() >= 3);
    // RP-61
    if has_three_voters && overview.relays.independent >= 2 && overview.relays.off_control_independent < 2 {
        notes.push(ON_CONTROL.to_owned());
    }
    notes
}

impl Diagnosis {
    fn add(&mut self, check: &str, relay: Option<&str>, verdict: Verdict, finding: String) {
        self.checks.push(Check { check: check.to_owned(), relay: relay.map(str::to_owned), verdict, finding });
    }

    /// Runs the relay checks, and returns the relays that failed any. Only a relay's first failed check produces a
    /// step, because its later failures are consequences.
    fn check_relays(&mut self, overview: &Overview) -> Vec<String> {
        let relays: Vec<RelayFacts<'_>> =
            overview.relays.list.iter().map(|relay| RelayFacts::new(overview, relay)).collect();
        let mut explained = Vec::new();
        for (check, run) in CHECKS {
            let before = self.checks.len();
            for facts in &relays {
                let name = &facts.relay.name;
                match run(facts) {
                    Finding::Ok => {}
                    Finding::Unknown => self.add(check, Some(name), Verdict::Unknown, "it is unreachable".to_owned()),
                    Finding::Failed { found, advice } => {
                        if !explained.contains(name) {
                            explained.push(name.clone());
                            self.steps.push(format!("relay {name}: {found}. {advice}"));
                        }
                        self.add(check, Some(name), Verdict::Failed, found);
                    }
                }
            }
            if self.checks.len() == before {
                self.add(check, None, Verdict::Ok, plural(relays.len() as u64, "relay"));
            }
        }
        explained
    }

    fn check_fleet(&mut self, overview: &Overview) {
        let check_of = |problem: &Problem| {
            let matches_problem = |codes: &[&str]| codes.iter().any(|code| problem.code.starts_with(code));
            BY_PROBLEMS.iter().find(|(_, codes)| matches_problem(codes)).map_or("warnings", |(check, _)| check)
        };
        for check in BY_PROBLEMS.iter().map(|(check, _)| *check).chain(["warnings"]) {
            let problems = || {
                overview.problems.iter().filter(|problem| problem.severity > Severity::Ok && check_of(problem) == check)
            };
            let mut codes: Vec<&str> = problems().map(|problem| problem.code.as_str()).collect();
            codes.dedup();
            let (verdict, finding) =
                match (early_fault(overview, check), problems().map(|problem| problem.severity).max()) {
                    (Some(found), _) => (Verdict::Failed, found),
                    (None, Some(Severity::Degraded | Severity::Failing)) => (Verdict::Failed, some(codes)),
                    (None, Some(_)) => (Verdict::Warning, some(codes)),
                    (None, None) => (Verdict::Ok, String::new()),
                };
            self.add(check, None, verdict, finding);
        }
    }
}

/// Detects a fault that already shows in the nodes' stats, but has not lasted long enough to be reported as a problem.
fn early_fault(overview: &Overview, check: &str) -> Option<String> {
    let (is_affected, what): (fn(&NodeCard) -> bool, _) = match check {
        "reconnects" => (
            |card| card.silent() || card.current().is_some_and(|stats| stats.ways.iter().any(|session| !session.up)),
            "sessions with a relay or a control node are down on",
        ),
        "flows" => (
            |card| {
                let mut circuits = card.current().into_iter().flat_map(|stats| &stats.circuits);
                circuits.any(|circuit| circuit.stranded && circuit.flows > 0)
            },
            "flows are waiting for a relay on",
        ),
        _ => return None,
    };
    let nodes = some(overview.cards.iter().filter(|card| is_affected(card)).map(|card| &card.name));
    (!nodes.is_empty()).then(|| format!("{what} {nodes}"))
}
