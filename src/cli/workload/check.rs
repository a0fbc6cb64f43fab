//! `postroad workload check`: which failures a workload would survive, and what prevents it from surviving more.

use postroad_actors::workload::status::{WorkloadState, WorkloadStatus};
use postroad_admin::api::types::Workload;
use postroad_cluster::{refusal::Kind, workload::lease::Terms};
use postroad_host::output::{
    format,
    result::{Output, Style},
};
use serde::Serialize;
use serde_json::json;

/// Something that is missing, with its stable code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    code: &'static str,
    message: String,
    hint: String,
}

/// What no policy helps with (AV-55).
const NOT_COVERED: &str =
    "not checked: its data, the databases that it uses, and the nodes through which it is reached";

/// Every obstacle, and how long a takeover lasts (AV-4, AV-54). With an obstacle the exit status is not 0.
pub(super) fn output(workload: &Workload, style: Style) -> Output {
    let found = workload.status.as_ref().map(|status| findings(workload, status)).unwrap_or_default();
    let mut lines = vec![style.heading(&workload.name)];
    lines.extend(promises(workload).into_iter().map(|promise| format!("  {promise}")));
    lines.push(format!("  {NOT_COVERED}"));
    for Finding { code, message, hint } in &found {
        lines.push(format!("  {} {message} ({code})\n    {hint}", style.warning("!")));
    }
    if found.is_empty() {
        lines.push(format!("  {} no problem was found", style.good("✓")));
    }
    let exit = (!found.is_empty()).then_some(Kind::Failed);
    Output { exit, ..Output::new(json!({ "promises": promises(workload), "found": found }), lines.join("\n")) }
}

/// What its clients notice of an accident.
pub(super) fn promises(workload: &Workload) -> Vec<String> {
    let policy = &workload.spec.policy;
    if workload.spec.is_unmoved() {
        return vec![format!(
            "it has no failover: it runs only on {}, and stops if that node fails",
            workload.spec.on.join(", ")
        )];
    }
    if policy.available_mode {
        return vec![
            format!(
                "if its node dies, a control node starts it on another node after {} s",
                policy.replace_after_seconds
            ),
            "a change starts the new replica before it stops the old one, if another node is free".to_owned(),
            "a node that is cut off keeps running its replica alongside the new one, so both may write".to_owned(),
        ];
    }
    if !policy.has_lease() {
        return vec![format!(
            "if a node dies, the other replicas keep serving, and a control node starts a replacement after {} s",
            policy.replace_after_seconds
        )];
    }
    let terms: Terms = workload.spec.failover.terms();
    let silence = terms.usable().saturating_sub(terms.ending());
    let has_spare = workload.status.as_ref().is_none_or(|status| status.spares().next().is_some());
    vec![
        if has_spare {
            // Candidates look each second, and the promises to the dead node have to end first.
            format!("if its node dies, another node starts it within {} s", terms.duration.as_secs() + 1)
        } else {
            "if its node dies now, it stays down until that node is back".to_owned()
        },
        format!(
            "a node stops its replica after {} without reaching a majority of the workload's relays",
            format::duration(silence)
        ),
    ]
}

fn findings(workload: &Workload, status: &WorkloadStatus) -> Vec<Finding> {
    let (name, mut found) = (&workload.name, Vec::new());
    let mut add = |code, message: String, hint: String| found.push(Finding { code, message, hint });
    let look = || format!("See more: postroad workload show {name}");
    if !matches!(status.state, WorkloadState::Running | WorkloadState::Stopped) {
        let reason = status.reason.clone().unwrap_or_default();
        add("AVAILABILITY_NOT_REACHED", format!("it is {}: {reason}", status.state.as_str()), look());
    }
    for candidate in &status.candidates {
        if let Some(obstacle) = &candidate.obstacle {
            add("AVAILABILITY_NODE_UNFIT", format!("{} cannot run it: {obstacle}", candidate.node), look());
        }
    }
    for voter in &status.voters {
        if let Some(obstacle) = &voter.obstacle {
            add("AVAILABILITY_FEW_RELAYS", format!("relay {} does not vote on it: {obstacle}", voter.relay), look());
        }
    }
    if status.next.is_none() && status.state != WorkloadState::Stopped && !workload.spec.is_unmoved() {
        let hint = if workload.spec.on.is_empty() {
            "Let another host run workloads: set run = \"on\" under [workload] in its postroad.toml".to_owned()
        } else {
            format!(
                "Allow another node: postroad workload set {name} --on NODE; or, if it must stay on its host, turn \
                 off failover: postroad workload disable {name}"
            )
        };
        add("AVAILABILITY_NO_SPARE", "no other node could run it now".to_owned(), hint);
    }
    for (node, left) in &status.single_points {
        let hint = if status.voters.is_empty() {
            "Run three reachable control nodes, each on its own host: postroad token create --role control"
        } else {
            "Run three reachable relays, each on its own host: postroad token create --role relay"
        };
        let message = format!("nothing would take over a replica on {node} if its host died: {left}");
        add("AVAILABILITY_SINGLE_POINT", message, hint.to_owned());
    }
    for replica in &status.replicas {
        if let Some(gap) = &replica.gap {
            let hint = "Run its node as root, on a host with cgroup v2".to_owned();
            add("AVAILABILITY_WEAK_HOST", format!("on {} {gap}", replica.node), hint);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::policy::Policy;
    use postroad_core::time::WallTime;

    use super::*;
    use postroad_admin::api::types::WorkloadSpec;

    // AV-3, AV-4: every obstacle is listed with its code, among them that no second node is there.
    #[test]
    fn av4_every_obstacle_has_a_code() {
        let status = json!({
            "name": "api", "state": "down", "wanted": 1, "failover": "fast", "copies": [],
            "candidates": [{ "node": "web-1", "obstacle": "it is unreachable" }],
            "voters": [{ "relay": "fra-1", "obstacle": "it is unreachable" }],
            "single_points": [["web-1", "1 of 3 relays would be left"]],
        });
        let workload = json!({ "name": "api", "spec": {}, "made": WallTime(0), "changed": 1, "status": status });
        let checked = output(&serde_json::from_value(workload).unwrap(), Style::default());
        assert_eq!(checked.exit, Some(Kind::Failed));
        for code in ["_NOT_REACHED", "_NODE_UNFIT", "_FEW_RELAYS", "_NO_SPARE", "_SINGLE_POINT"] {
            assert!(checked.human.contains(&format!("(AVAILABILITY{code})")), "{}", checked.human);
        }
    }

    // AV-15, AV-53, AV-54, AV-55: it says what is promised, and what is not.
    #[test]
    fn av54_the_bounds_follow_from_the_terms() {
        let mut workload = Workload {
            name: "api".parse().unwrap(),
            spec: WorkloadSpec::default(),
            made: WallTime(0),
            changed: 1,
            status: None,
            rollouts: Vec::new(),
            as_of: 1,
            entry: None,
        };
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("starts it within 9 s") && text.contains("stops its replica after 3 s"), "{text}");
        workload.spec.policy.replicas = 3;
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("starts a replacement after 15 s"), "{text}");
        workload.spec.policy = Policy::AVAILABLE;
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("so both may write"), "{text}");
        assert!(text.contains("a control node starts it") && text.contains(NOT_COVERED), "{text}");
        workload.spec.on = vec!["web-1".to_owned()];
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("no failover: it runs only on web-1"), "{text}");
    }
}
