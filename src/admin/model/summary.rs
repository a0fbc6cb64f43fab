//! The names and states that any user of the machine may see without a credential.
//!
//! Every field here is public. Do not add a type from another model, because its future fields would become public too.
//! Do not add messages, reasons, settings or command lines, because they may contain passwords.

use postroad_actors::{
    problem::{Problem, Severity},
    workload::status::{WorkloadState, WorkloadStatus},
};
use postroad_cluster::id::{Name, Role};
use postroad_core::time::WallTime;
use serde::Serialize;

use super::{
    answers::Condition,
    links::Links,
    overview::{NodeCard, Overview},
};

/// The nouns of a problem's subject that are followed by a name. Other subjects contain an address or a path.
const NAMED_SUBJECTS: [&str; 5] = ["balancer", "link", "node", "relay", "workload"];

/// The summary. A field that also exists in [`Overview`] has the same name there, so a script can read either.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) cluster: String,
    pub(crate) node: String,
    pub(crate) now: WallTime,
    pub(crate) severity: Severity,
    pub(crate) problems: Vec<ProblemSummary>,
    pub(crate) cards: Vec<NodeSummary>,
    /// `None` if no control node responded.
    pub(crate) workloads: Option<Vec<WorkloadSummary>>,
    /// The number of links.
    pub(crate) links: usize,
    /// The first page of links, worst first, or `None` if their nodes did not respond.
    pub(crate) link_states: Option<Vec<LinkSummary>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ProblemSummary {
    pub(crate) severity: Severity,
    pub(crate) code: String,
    /// A noun and a name, such as `workload shop`.
    pub(crate) subject: Option<String>,
    pub(crate) since: WallTime,
}

#[derive(Debug, Serialize)]
pub(crate) struct NodeSummary {
    pub(crate) name: String,
    pub(crate) roles: Vec<Role>,
    pub(crate) severity: Severity,
    pub(crate) reachable: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct WorkloadSummary {
    pub(crate) name: Name,
    pub(crate) state: WorkloadState,
    /// The nodes that run a replica.
    pub(crate) nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct LinkSummary {
    pub(crate) name: String,
    pub(crate) state: Condition,
}

impl Summary {
    pub(crate) fn new(overview: &Overview, workloads: Option<&[WorkloadStatus]>, links: Option<&Links>) -> Self {
        Self {
            cluster: overview.cluster.clone(),
            node: overview.node.clone(),
            now: overview.now,
            severity: overview.severity,
            problems: overview.problems.iter().map(problem).collect(),
            cards: overview.cards.iter().map(node).collect(),
            workloads: workloads.map(|workloads| workloads.iter().map(workload).collect()),
            links: links.map_or(overview.links, |links| links.excerpt.total),
            link_states: links.map(|links| {
                links.links.iter().map(|link| LinkSummary { name: link.name.clone(), state: link.state }).collect()
            }),
        }
    }
}

fn problem(problem: &Problem) -> ProblemSummary {
    let is_named = NAMED_SUBJECTS.contains(&problem.noun()) && problem.name().parse::<Name>().is_ok();
    let subject = is_named.then(|| format!("{} {}", problem.noun(), problem.name()));
    ProblemSummary { severity: problem.severity, code: problem.code.clone(), subject, since: problem.since }
}

fn node(card: &NodeCard) -> NodeSummary {
    NodeSummary {
        name: card.name.clone(),
        roles: card.roles.clone(),
        severity: card.severity,
        reachable: !card.silent(),
    }
}

fn workload(status: &WorkloadStatus) -> WorkloadSummary {
    let nodes = status.replicas.iter().map(|replica| replica.node.clone()).collect();
    WorkloadSummary { name: status.name.clone(), state: status.state, nodes }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_problem_keeps_only_its_code_and_the_name_of_its_subject() {
        for (subject, expected) in [
            ("workload shop", Some("workload shop")),
            ("link db on web-1", Some("link db")),
            ("address https://example.org/hunter2", None),
            ("workload /srv/hunter2", None),
            ("secret hunter2", None),
        ] {
            let [code, subject, message, hint] = ["CODE", subject, "hunter2", "hunter2"].map(str::to_owned);
            let full =
                Problem { severity: Severity::Failing, code, subject, since: WallTime(7), message, hint, local: false };
            let public = json!({ "severity": "failing", "code": "CODE", "subject": expected, "since": 7 });
            assert_eq!(json!(problem(&full)), public);
        }
    }
}
