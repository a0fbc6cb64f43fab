//! Plans an update run without starting it: what would happen to each node, and what that would interrupt.

use postroad_core::level::Level;
use serde::{Deserialize, Serialize};

use super::{
    fleet::{Fleet, Kind, Member},
    limits::BATCH_MAX,
    record::{Run, RunState, Target},
};
use crate::{
    archive::ReleaseVersion,
    id::{Name, NodeId},
    printable::some,
    refusal::{Refusal, code},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub version: String,
    /// The format level that the cluster can move to afterwards, if it is higher than the current level.
    pub next_level: Option<Level>,
    /// The number of non-relay nodes that are updated concurrently.
    pub batch: u32,
    /// The nodes in update order.
    pub nodes: Vec<PlannedNode>,
    /// Warnings about how this run would affect the previous run.
    pub warnings: Vec<String>,
    /// Why the run cannot be started.
    pub refusal: Option<Refusal>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedNode {
    pub id: NodeId,
    pub name: Name,
    pub kind: Kind,
    /// The version that it runs, if it reports one.
    pub release: Option<String>,
    pub action: PlannedAction,
    /// Why the node is skipped, or what it would have to wait for.
    pub reason: Option<String>,
    /// What updating the node would interrupt.
    pub interruptions: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlannedAction {
    Replace,
    DrainAndReplace,
    /// The node already runs the release.
    Keep,
    Skip,
}

impl PlannedAction {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Replace => "replace",
            Self::DrainAndReplace => "drain, replace",
            Self::Keep => "keep",
            Self::Skip => "skip",
        }
    }

    #[must_use]
    pub const fn replaces(self) -> bool {
        matches!(self, Self::Replace | Self::DrainAndReplace)
    }
}

// RP-62: the words "not connected" and "updated on reconnect" are stable.
pub(super) const ABSENT: &str =
    "it is not connected, and is updated on reconnect; once the update is over, by postroad update retry";

/// Builds the note for a relay that is updated without a drain.
pub(super) fn undrained_note(reason: &str) -> String {
    format!("connections through its relay pause for a moment, without a drain: {reason}")
}

impl Plan {
    /// Builds the plan for a cluster at `level` whose most recent run is `latest`. The default batch size is a tenth of
    /// the nodes.
    #[must_use]
    pub fn of(target: &Target, fleet: &Fleet, level: Level, latest: Option<&Run>, batch: Option<u32>) -> Self {
        let plan = |(node, member)| planned(target, fleet, node, member);
        let nodes: Vec<PlannedNode> = fleet.in_update_order().into_iter().map(plan).collect();
        let latest = latest.map(|run| Latest::from_run(run, fleet, level));
        let refusal = target.check_level(level).and_then(|()| check(target, fleet, &nodes)).err();
        let is_started = nodes.iter().any(|node| node.action.replaces());
        Self {
            version: target.version.clone(),
            next_level: (target.level > level).then_some(target.level),
            batch: batch.unwrap_or((nodes.len() as u32 / 10).clamp(1, BATCH_MAX)),
            nodes,
            warnings: latest.iter().filter(|_| is_started).flat_map(|latest| latest.warnings(target)).collect(),
            refusal: refusal.or_else(|| latest?.conflict(target)),
        }
    }
}

/// The run that a new run would replace.
struct Latest<'a> {
    run: &'a Run,
    /// A human-readable list of the nodes that it changed and that still run its release.
    changed: String,
    /// Whether a restore would roll those nodes back.
    can_restore: bool,
}

impl<'a> Latest<'a> {
    fn from_run(run: &'a Run, fleet: &Fleet, level: Level) -> Self {
        let changed = run.steps.iter().filter(|(_, step)| step.is_changed);
        let members = changed.filter_map(|(node, _)| fleet.members.get(node));
        let changed =
            some(members.filter(|member| member.runs(&run.target.version)).map(|member| member.name.as_str()));
        let is_over = run.is_confirmed || run.is_restore && run.state == RunState::Finished;
        Self { run, changed, can_restore: !is_over && level == run.level_before }
    }

    /// Returns an error if a run to `target` would leave the changed nodes on a binary that the operator is moving away
    /// from.
    fn conflict(&self, target: &Target) -> Option<Refusal> {
        let earlier = &self.run.target;
        let changed = Some(&self.changed).filter(|names| !names.is_empty())?;
        let version = &earlier.version;
        let is_other_build = target.archives.iter().map(|archive| &archive.description).any(|new| {
            earlier
                .archive_for(&new.architecture)
                .is_some_and(|old| old.description.program_sha256 != new.program_sha256)
        });
        // Nodes distinguish releases only by version. The changed nodes would therefore count as updated, and as proof
        // that the new binary works.
        if *version == target.version && is_other_build {
            let found = format!(
                "the last update installed a different binary that also reports version {version} on {changed}"
            );
            let restore = if self.can_restore { "; or undo that update first: postroad update restore" } else { "" };
            let hint = format!("Give the new binary its own version number{restore}");
            return Some(Refusal::new(code::UPDATE_INVALID, found, hint));
        }
        (self.can_restore && ReleaseVersion::parse(version) > ReleaseVersion::parse(&target.version)).then(|| {
            let found = format!(
                "the last update installed {version} on {changed}, and an update to the older {} would make that \
                 permanent",
                target.version
            );
            let hint = "Undo that update first: postroad update restore; or accept it: postroad update abandon, then \
                        postroad update confirm";
            Refusal::new(code::RELEASE_OLDER, found, hint)
        })
    }

    /// Warnings about replacing this run. There are none if it has finished, or if the new run continues the same
    /// release.
    fn warnings(&self, target: &Target) -> Vec<String> {
        let Self { run, changed, can_restore } = self;
        let version = &run.target.version;
        if run.state == RunState::Finished || *version == target.version && !run.is_restore {
            return Vec::new();
        }
        let replaced = (run.state != RunState::Abandoned)
            .then(|| format!("This update replaces {}, which has not finished", run.title()));
        let lost = (*can_restore && !changed.is_empty())
            .then(|| format!("Once this update starts, {version} can no longer be rolled back on {changed}"));
        replaced.into_iter().chain(lost).collect()
    }
}

fn planned(target: &Target, fleet: &Fleet, id: NodeId, member: &Member) -> PlannedNode {
    let not_to_drain = (member.kind != Kind::Node).then(|| fleet.reason_not_to_drain(id));
    let (action, reason) = match member.rejection_reason(target) {
        _ if member.seen.is_none() => (PlannedAction::Skip, Some(ABSENT.to_owned())),
        _ if member.runs(&target.version) => (PlannedAction::Keep, None),
        Some(obstacle) => (PlannedAction::Skip, Some(obstacle.message)),
        None if not_to_drain == Some(None) => (PlannedAction::DrainAndReplace, fleet.reason_to_hold(id, |_| true)),
        None => (PlannedAction::Replace, fleet.reason_to_hold(id, |_| true)),
    };
    let seen = member.seen.as_ref();
    let reset = seen.map_or(0, |seen| seen.update.flows_without_handover);
    let interruptions = [
        not_to_drain.flatten().map(|reason| undrained_note(&reason)),
        (!fleet.keeps_quorum_without(id))
            .then(|| "commands pause briefly, because there are fewer than three voting control nodes".to_owned()),
        (reset > 0).then(|| format!("connections to nodes on an older release are reset (currently {reset})")),
        member.has_ingress.then(|| "WebSockets and event streams on its HTTP ingress are closed".to_owned()),
        seen.is_some_and(|seen| seen.has_media_balancer).then(|| "its media sessions are told to reconnect".to_owned()),
    ];
    PlannedNode {
        id,
        name: member.name.clone(),
        kind: member.kind,
        release: member.program().map(|program| program.version.clone()),
        action,
        reason,
        interruptions: interruptions.into_iter().flatten().filter(|_| action.replaces()).collect(),
    }
}

/// Returns how many minor versions `version` is behind `target`. Version 2.0 counts as one after any 1.x.
fn minors_behind(version: &str, target: &str) -> u64 {
    let Some(own) = ReleaseVersion::parse(version) else { return 0 };
    let Some(target) = ReleaseVersion::parse(target) else { return 0 };
    match target.major.checked_sub(own.major) {
        None => 0,
        Some(0) => target.minor.saturating_sub(own.minor),
        Some(majors) => majors.saturating_add(target.minor),
    }
}

/// Returns the next minor version after `own` on the upgrade path to `target`.
fn next_minor(own: &ReleaseVersion, target: &str) -> String {
    if ReleaseVersion::parse(target).is_some_and(|target| target.major > own.major) {
        format!("{}.0", own.major.saturating_add(1))
    } else {
        format!("{}.{}", own.major, own.minor.saturating_add(1))
    }
}

fn check(target: &Target, fleet: &Fleet, nodes: &[PlannedNode]) -> Result<(), Refusal> {
    let version = &target.version;
    let outdated = || {
        fleet
            .in_update_order()
            .into_iter()
            .map(|(_, member)| member)
            .filter(|member| member.seen.is_some() && !member.runs(version))
    };
    if !nodes.iter().any(|node| node.action.replaces()) {
        let Some((member, obstacle)) = outdated().find_map(|member| Some((member, member.rejection_reason(target)?)))
        else {
            return Ok(());
        };
        let message = format!("no node can be updated to {version}; {}: {}", member.name, obstacle.message);
        return Err(Refusal { message, ..obstacle });
    }
    let controls = || outdated().filter(|member| member.kind == Kind::Control);
    // RP-44. The next step depends on the oldest control node.
    let releases = controls().filter_map(|control| {
        let runs = &control.program()?.version;
        Some((ReleaseVersion::parse(runs)?, runs, &control.name))
    });
    if let Some((own, runs, name)) = releases.min().filter(|(_, runs, _)| minors_behind(runs, version) > 1) {
        let found = format!("control node {name} runs {runs}, which is two or more minor versions behind {version}");
        let hint = format!(
            "Update to a {}.x release first: postroad update start ARCHIVE. Alternatively, install {version} manually \
             on each control node and reload it: postroad node reload",
            next_minor(&own, version)
        );
        return Err(Refusal::new(code::UPDATE_CONTROL_BEHIND, found, hint));
    }
    for control in controls() {
        let name = &control.name;
        let behind = control.program().map_or(1, |program| minors_behind(&program.version, version));
        // RP-64. Control nodes are updated last, so the run must be able to bring them to the relays' minor version.
        if let Some(Refusal { message, hint, .. }) = control.rejection_reason(target)
            && behind > 0
        {
            let found = format!(
                "{version} requires control nodes on the same minor version, but {name} cannot be updated: {message}"
            );
            return Err(Refusal::new(code::UPDATE_CONTROL_BEHIND, found, hint));
        }
    }
    Ok(())
}
