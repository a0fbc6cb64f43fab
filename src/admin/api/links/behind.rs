//! Finds the nodes of a link on which a change will not take effect yet, so that the command can warn about them.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::control::status::NodeSummary;
use postroad_cluster::{
    command::LinkSpec,
    id::NodeId,
    limits::{REPORT_STALE, SNAPSHOT_LAG_MAX},
    state::ClusterState,
};
use postroad_core::time::WallTime;

use crate::api::ApiState;

/// How many nodes are listed individually. More than this suggests a common cause.
const NAMED_MAX: usize = 10;

impl ApiState {
    /// Returns a warning for each end of these links that is not applying changes. `state` is from before the change.
    pub(super) async fn nodes_behind(&self, state: &ClusterState, links: &[&LinkSpec]) -> Vec<String> {
        let ends = links.iter().flat_map(|link| link.consumers.keys().chain([&link.target]));
        let ends: BTreeSet<NodeId> = ends.copied().collect();
        let status = self.recent_status().await;
        let nodes = status.nodes.iter().filter(|node| ends.contains(&node.id));
        let mut warnings: Vec<String> = nodes.filter_map(|node| warning(state, node, status.now)).collect();
        if warnings.len() > NAMED_MAX {
            let more = warnings.split_off(NAMED_MAX).len();
            warnings.push(format!("the change has not taken effect on {more} more nodes yet; see postroad status"));
        }
        warnings
    }
}

fn warning(state: &ClusterState, node: &NodeSummary, now: WallTime) -> Option<String> {
    let name = &node.name;
    let silence = node.heard_ms.map(Duration::from_millis);
    if let Some(level) = node.level.filter(|level| *level < state.level) {
        return Some(format!(
            "node {name} supports format level {level}, but the cluster is at level {}; the change will take effect \
             there once it runs {}",
            state.level,
            state.level.releases()
        ));
    }
    // A newly elected leader has not heard from any node yet, which does not mean that the node is down.
    if silence? > REPORT_STALE {
        return Some(format!(
            "node {name} is not reporting to the control nodes; the change will take effect there when it reconnects"
        ));
    }
    // The audit log shows how long a newer version has existed, so there is no need to track the node over time.
    let held = node.snapshot.filter(|held| *held < state.version.0)?;
    let outdated = state.audit.iter().find(|line| line.version.0 > held).map_or(state.time, |line| line.at);
    (now.before(silence?).since(outdated) >= SNAPSHOT_LAG_MAX).then(|| {
        format!(
            "the change will not take effect on node {name}, because it is not applying snapshots; run postroad \
             status on {name}"
        )
    })
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{id::Version, state::AuditEntry};
    use postroad_core::level::Level;

    use super::*;

    #[test]
    fn warns_about_outdated_unreachable_or_stuck_node_but_not_brief_lag() {
        let line =
            |version, at| AuditEntry { version: Version(version), at: WallTime(at), by: NodeId(1), what: "x".into() };
        let audit = vec![line(5, 10_000), line(8, 59_000)];
        let state =
            ClusterState { level: Level(2), version: Version(8), time: WallTime(59_000), audit, ..Default::default() };
        for (level, snapshot, heard_ms, expected) in [
            (Some(2), Some(8), Some(900), None),
            (Some(2), Some(5), Some(900), None),
            (None, None, None, None),
            (Some(1), Some(8), Some(900), Some("web supports format level 1")),
            (Some(2), None, Some(16_000), Some("web is not reporting")),
            (Some(2), Some(4), Some(900), Some("web, because it is not applying snapshots")),
        ] {
            let id = NodeId(2);
            let name = "web".parse().unwrap();
            let level = level.map(Level);
            let node =
                NodeSummary { id, name, flows: None, snapshot, heard_ms, release: None, level, disks: Vec::new() };
            let message = warning(&state, &node, WallTime(60_000));
            assert_eq!(message.is_some(), expected.is_some(), "{node:?}: {message:?}");
            assert!(message.unwrap_or_default().contains(expected.unwrap_or_default()), "{node:?}");
        }
    }
}
