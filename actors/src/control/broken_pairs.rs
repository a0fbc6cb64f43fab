//! Works around pairs of control nodes that cannot reach each other, and reports them in `status`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    control::{
        leader::Leader,
        pairs::{BrokenPair, CutOff, Follower, MissingReports, ONE_WAY_BROKEN_AFTER, Paths},
    },
    id::NodeId,
    limits::REPORT_STALE,
};
use postroad_core::collect::Collect;
use postroad_raft::Consensus;
use postroad_runtime::handle::Handle;

use super::{ControlContext, one_way, status::ControlView};
use crate::{
    addresses,
    component::StatusInput,
    context::NodeContext,
    ports::sleep,
    problem::{Problem, ProblemCollector, Severity, persistent},
};

const CODE: &str = "CONTROL_PATH_BROKEN";

/// How often the leader checks its paths. A follower that is cut off rejects commands in the meantime.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// With fewer control nodes, there is no third node that could take over.
const MEMBERS_MIN: usize = 3;

/// Transfers leadership when this node is cut off from a follower that another voter can reach, or when no
/// follower can connect to this node.
pub(super) async fn move_leadership(context: Arc<ControlContext>, consensus: Consensus, actor: Handle<Leader>) {
    let mut leadership = consensus.leadership();
    let mut applied = consensus.applied();
    let mut cut_off = CutOff::default();
    let mut missing = MissingReports::default();
    loop {
        if leadership.get().leader != Some(context.node.me) || consensus.state().issuers.len() < MEMBERS_MIN {
            cut_off = CutOff::default();
            missing = MissingReports::default();
            applied.get();
            tokio::select! {
                biased;
                alive = leadership.changed() => if !alive { return },
                alive = applied.changed() => if !alive { return },
            }
            continue;
        }
        sleep(&*context.node.clock, CHECK_INTERVAL).await;
        if one_way::should_step_down(&context.node, &consensus, &actor, &mut missing) {
            tracing::warn!("the other control nodes respond, but their reports do not arrive; transferring leadership");
            // The new leader cannot connect to this node either, so the transfer may succeed without being confirmed.
            if let Err(error) = consensus.step_down().await {
                tracing::warn!(%error, "cannot confirm the leadership transfer");
            }
            missing = MissingReports::default();
            continue;
        }
        let Some(successor) = successor(&context.node, &consensus, &actor, &mut cut_off) else { continue };
        tracing::warn!(%successor, "cut off from a running control node; transferring leadership");
        if let Err(error) = consensus.transfer_leadership(successor).await {
            tracing::warn!(%successor, %error, "cannot transfer leadership");
        }
        cut_off = CutOff::default();
    }
}

fn successor(
    node: &NodeContext,
    consensus: &Consensus,
    actor: &Handle<Leader>,
    cut_off: &mut CutOff,
) -> Option<NodeId> {
    let (leader, _) = actor.published()?;
    let raft = consensus.status();
    let now = node.now();
    let mut followers = BTreeMap::new();
    let mut reports = BTreeMap::new();
    for id in raft.voters.keys().chain(raft.learners.keys()) {
        let Some((report, heard)) = leader.reports.get(id).zip(leader.heard.get(id)) else { continue };
        if now.duration_since(*heard) > REPORT_STALE {
            continue;
        }
        reports.insert(*id, &**report);
        if let Some(follower) = raft.followers.get(id) {
            let silence = follower.silent_ms.map_or(Duration::MAX, Duration::from_millis);
            let responds = silence <= node.settings.timeouts.election_max;
            followers.insert(*id, Follower { votes: raft.voters.contains_key(id), responds, heard: *heard });
        }
    }
    cut_off.successor(now, node.me, &followers, &Paths(reports))
}

/// Whether this node has a session with the relay of a control node, which shows that the path to it works.
pub(super) fn is_reachable(node: &NodeContext, control: NodeId) -> bool {
    let session = addresses::session(&node.registry, control).and_then(|session| session.published());
    session.is_some_and(|(session, _)| session.is_up())
}

/// Returns the other control nodes that this node can reach.
pub(super) fn reachable_controls(context: &ControlContext) -> BTreeSet<NodeId> {
    let controls = context.group().map_or_default(|group| group.state().controls());
    let node = &context.node;
    controls.into_keys().filter(|control| *control != node.me && is_reachable(node, *control)).collect_set()
}

/// Returns how many voters may fail. A broken pair needs a third voter, so it counts like one failure.
pub(crate) fn can_lose(control: &ControlView, problems: &[Problem]) -> u64 {
    let has_broken_pair = problems.iter().any(|problem| problem.code == CODE);
    control.can_lose().saturating_sub(u64::from(has_broken_pair))
}

/// Reports each broken pair. Returns the nodes of the pairs that have lasted long enough to be shown.
pub(super) fn report(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>) -> BTreeSet<NodeId> {
    let controls = input.agreed.as_ref().map_or_default(|state| state.controls());
    let reports = controls.keys().filter_map(|id| Some((*id, input.reports.get(id)?)));
    let mut affected = BTreeSet::new();
    for BrokenPair { from, to, is_mutual } in Paths(reports.collect_map()).broken_pairs() {
        let source = input.name(from);
        let target = input.name(to);
        let address = controls.get(&to).map_or("its address", String::as_str);
        let mut kind = persistent(Severity::Degraded, CODE);
        let failure = if is_mutual {
            format!("control nodes {source} and {target} cannot reach each other")
        } else {
            kind = kind.after(ONE_WAY_BROKEN_AFTER);
            format!("control node {source} cannot connect to {target}")
        };
        let message =
            format!("{failure}: both are running, but they depend on another control node to stay in contact");
        let hint = format!(
            "Check the firewalls and routes between {source} and {target} ({address}, UDP and TCP). To see the error: \
             postroad relay show {target}"
        );
        collector.add(kind, format!("control {source} and {target}"), message, hint);
        affected.extend([from, to]);
    }
    if collector.has(CODE) { affected } else { BTreeSet::new() }
}
