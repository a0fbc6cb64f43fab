//! Exports the cluster state from `status` as metrics. Alerting rules need to know which problems a node has, not just
//! how many.

use std::collections::{BTreeMap, BTreeSet};

use postroad_actors::{
    problem::Problem,
    status::{CanLose, Status},
    workload::status::{WorkloadState, WorkloadStatus},
};
use postroad_api::status::workload::CopyStatus;
use postroad_cluster::{
    id::{Name, NodeId},
    workload::rollout::RolloutState,
};
use postroad_host::output::metrics::Text;

/// The parts of a node's status that are exported as metrics.
#[derive(Debug, Default)]
pub struct Summary {
    pub problems: Vec<Problem>,
    pub can_lose: CanLose,
    pub relay_names: BTreeMap<NodeId, String>,
    /// The open flows of this node, by link.
    pub link_flows: BTreeMap<String, u64>,
    /// Only available on control nodes.
    pub leadership: Option<Leadership>,
    /// Only available on control nodes that can reach the leader.
    pub replicas: BTreeMap<Name, ReplicaCounts>,
    /// Each workload's current revision and the state of its latest rollout. Only available on control nodes.
    pub revisions: BTreeMap<Name, (u32, Option<RolloutState>)>,
    /// The copy on each workload's standby. Only available on control nodes that can reach the leader.
    pub copies: BTreeMap<Name, CopyStatus>,
    /// The age of each workload's last backup in seconds. The cluster's own backup has an empty name. Only available on
    /// control nodes.
    #[doc(hidden)]
    pub backup_ages: BTreeMap<String, u64>,
}

/// A control node's role in the current Raft term.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    pub is_leader: bool,
    pub term: u64,
}

/// A workload's replica counts across the cluster.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaCounts {
    pub running: usize,
    pub healthy: usize,
    pub wanted: u32,
}

impl ReplicaCounts {
    fn from_status(workload: &WorkloadStatus) -> Option<Self> {
        let wanted = match workload.state {
            WorkloadState::Running | WorkloadState::Degraded | WorkloadState::Down => workload.wanted,
            WorkloadState::Stopping | WorkloadState::Stopped => 0,
            // Exporting zero would report an outage that nobody observed.
            WorkloadState::Unknown => return None,
        };
        Some(Self { running: workload.replicas.len(), healthy: workload.serving().count(), wanted })
    }
}

impl From<&Status> for Summary {
    fn from(status: &Status) -> Self {
        let leadership = status
            .control
            .as_ref()
            .map(|control| Leadership { is_leader: control.leader == Some(status.node.id), term: control.term });
        Self {
            problems: status.problems.clone(),
            can_lose: status.can_lose,
            relay_names: status.relays.list.iter().map(|relay| (relay.id, relay.name.clone())).collect(),
            link_flows: status.links.iter().map(|link| (link.name.clone(), link.flows)).collect(),
            leadership,
            backup_ages: backup_ages(status),
            copies: status
                .workloads
                .iter()
                .filter_map(|workload| Some((workload.name.clone(), workload.data.as_ref()?.copy?)))
                .collect(),
            replicas: status
                .workloads
                .iter()
                .filter_map(|workload| Some((workload.name.clone(), ReplicaCounts::from_status(workload)?)))
                .collect(),
            revisions: status
                .workloads
                .iter()
                .filter_map(|workload| {
                    Some((
                        workload.name.clone(),
                        (workload.revision?, workload.rollout.as_ref().map(|rollout| rollout.state)),
                    ))
                })
                .collect(),
        }
    }
}

fn backup_ages(status: &Status) -> BTreeMap<String, u64> {
    let mut ages = BTreeMap::new();
    if let Some(last) = status.backups.as_ref().and_then(|backups| backups.cluster.last.as_ref()) {
        ages.insert(String::new(), last.age_seconds);
    }
    for workload in &status.workloads {
        if let Some(last) = workload.backup.as_ref().and_then(|backup| backup.last.as_ref()) {
            ages.insert(workload.name.to_string(), last.age_seconds);
        }
    }
    ages
}

impl Summary {
    /// Renders the metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let mut text = Text::default();
        self.write_problems(&mut text);
        let help = "How many more voting control nodes or independent relays may fail without an interruption.";
        let mut family = text.family("postroad_tolerated_failures", "gauge", help);
        family.value(&[("role", "relay")], self.can_lose.relays);
        if let Some(controls) = self.can_lose.controls {
            family.value(&[("role", "control")], controls);
        }
        if let Some(Leadership { is_leader, term }) = self.leadership {
            text.gauge("postroad_control_leader", "Whether this control node is the leader.", u8::from(is_leader));
            text.gauge("postroad_control_term", "The Raft term, which increases with each election.", term);
        }
        let mut family = text.family("postroad_relay_info", "gauge", "The name of each relay that the node knows.");
        for (relay, name) in &self.relay_names {
            family.value(&[("relay", &relay.to_string()), ("name", name)], 1);
        }
        let mut family = text.family("postroad_link_flows", "gauge", "Open flows of a link at this node.");
        for (link, flows) in &self.link_flows {
            family.value(&[("link", link)], flows);
        }
        self.write_replicas(&mut text);
        self.write_revisions(&mut text);
        self.write_copies(&mut text);
        self.write_backups(&mut text);
        text.0
    }

    fn write_problems(&self, text: &mut Text) {
        // Deduplicate, because two problems may differ only in their message, and a scrape must not repeat a series.
        let series: BTreeSet<_> = self
            .problems
            .iter()
            .map(|problem| (&problem.code, &problem.subject, problem.severity, problem.local))
            .collect();
        let help = "A problem reported by `postroad status`. The series exists for as long as the problem lasts.";
        let mut family = text.family("postroad_problem", "gauge", help);
        for (code, subject, severity, is_local) in series {
            let scope = if is_local { "node" } else { "cluster" };
            family.value(&[("code", code), ("subject", subject), ("severity", severity.as_str()), ("scope", scope)], 1);
        }
    }

    fn write_replicas(&self, text: &mut Text) {
        let help = "Running replicas of a workload across the cluster. Control nodes only.";
        let mut family = text.family("postroad_workload_replicas", "gauge", help);
        for (workload, counts) in &self.replicas {
            family.value(&[("workload", workload.as_str())], counts.running);
        }
        let help = "Replicas of a workload that are healthy and receive connections. Control nodes only.";
        let mut family = text.family("postroad_workload_replicas_healthy", "gauge", help);
        for (workload, counts) in &self.replicas {
            family.value(&[("workload", workload.as_str())], counts.healthy);
        }
        let help = "Desired number of replicas of a workload, or 0 if it is stopped. Control nodes only.";
        let mut family = text.family("postroad_workload_replicas_wanted", "gauge", help);
        for (workload, counts) in &self.replicas {
            family.value(&[("workload", workload.as_str())], counts.wanted);
        }
    }

    fn write_copies(&self, text: &mut Text) {
        let help = "Age of the copy on a workload's standby. Absent if there is no copy. Control nodes only.";
        let mut family = text.family("postroad_workload_copy_age_seconds", "gauge", help);
        for (workload, copy) in &self.copies {
            family.value(&[("workload", workload.as_str())], copy.age_seconds);
        }
        let help = "How long the workload's replica was paused to take the standby's copy. Control nodes only.";
        let mut family = text.family("postroad_workload_copy_pause_seconds", "gauge", help);
        for (workload, copy) in &self.copies {
            family.value(&[("workload", workload.as_str())], f64::from(copy.pause_ms) / 1_000.0);
        }
    }

    fn write_backups(&self, text: &mut Text) {
        let help = "Age of a workload's last backup, or of the cluster's last backup if the workload label is empty. \
                    Absent before the first backup. Control nodes only.";
        let mut family = text.family("postroad_backup_age_seconds", "gauge", help);
        for (workload, seconds) in &self.backup_ages {
            family.value(&[("workload", workload.as_str())], seconds);
        }
    }

    fn write_revisions(&self, text: &mut Text) {
        let help = "A workload's current revision number, which decreases on rollback. Control nodes only.";
        let mut family = text.family("postroad_workload_revision", "gauge", help);
        for (workload, (revision, _)) in &self.revisions {
            family.value(&[("workload", workload.as_str())], revision);
        }
        let help = "The state of a workload's latest rollout. Only the current state has a series. Control nodes only.";
        let mut family = text.family("postroad_workload_rollout", "gauge", help);
        for (workload, state) in self.revisions.iter().filter_map(|(workload, (_, state))| Some((workload, (*state)?)))
        {
            family.value(&[("workload", workload.as_str()), ("state", state.as_str())], 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_actors::problem::Severity;
    use postroad_core::time::WallTime;

    use super::*;

    #[test]
    fn problems_that_differ_only_in_their_message_are_one_series() {
        let problem = |message: &str| Problem {
            severity: Severity::Failing,
            code: "LINK_DOWN".to_owned(),
            subject: "link db".to_owned(),
            since: WallTime(0),
            message: message.to_owned(),
            hint: String::new(),
            local: false,
        };
        let text = Summary { problems: vec![problem("one"), problem("another")], ..Summary::default() }.text();
        let series: Vec<&str> = text.lines().filter(|line| line.starts_with("postroad_problem{")).collect();
        let expected = r#"postroad_problem{code="LINK_DOWN",subject="link db",severity="failing",scope="cluster"} 1"#;
        assert_eq!(series, [expected]);
    }
}
