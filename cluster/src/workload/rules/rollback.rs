//! Decides what a manual rollback runs. It keeps the workload's current secrets, because an earlier value has usually
//! been revoked. Only a rollback that undoes nothing but the rotation itself restores the earlier value.

use postroad_core::level::Level;

use super::{container, data, deploy, refusals::unknown, revise};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::Name,
    refusal::Refusal,
    workload::{
        record::{WorkloadRecord, WorkloadRecords},
        revision::{History, Revision, Template},
    },
};

/// The first format level at which a manual rollback keeps the current secrets.
const KEEPS_SECRETS_LEVEL: Level = Level(6);

impl WorkloadRecords {
    /// Returns what a manual rollback to a revision runs, or `None` if there is no such revision.
    #[must_use]
    pub fn rollback_template(
        &self,
        known: &WorkloadRecord,
        number: u32,
        cluster: &dyn ClusterInfo,
    ) -> Option<Template> {
        let history = known.history();
        let mut template = history.revision(number)?.template.clone();
        if cluster.check_level(KEEPS_SECRETS_LEVEL).is_err() || undoes_rotation(&history, number) {
            return Some(template);
        }
        for used in &mut template.program.secrets {
            let current = known.spec.program.secrets.iter().filter(|current| current.name == used.name);
            // A secret that the workload no longer uses may have been rotated too.
            let newest = self.secrets.newest(&used.name).ok().map(|(version, _)| version);
            used.version = used.version.max(current.filter_map(|current| current.version).max().or(newest));
        }
        Some(template)
    }

    /// The target of a manual rollback that names no revision. It skips a revision that, with the current secrets,
    /// is what the workload already runs.
    #[must_use]
    pub fn default_rollback(&self, known: &WorkloadRecord, cluster: &dyn ClusterInfo) -> Option<u32> {
        let history = known.history();
        let first = history.rollback_target()?;
        let current = Template::of(&known.spec);
        let is_useful = |revision: &&Revision| {
            self.rollback_template(known, revision.number, cluster)
                .is_some_and(|template| template == revision.template || current.needs_rollout_to(&template))
        };
        let mut earlier = history.revisions.iter().rev().filter(|revision| revision.number <= first);
        earlier.find(|revision| revision.proven.is_some() && is_useful(revision)).map(|revision| revision.number)
    }
}

/// Whether only new values of secrets led from a revision to the current revision.
fn undoes_rotation(history: &History, number: u32) -> bool {
    let Some(current) = history.revision(history.current) else { return false };
    let is_same_program = |revision: &&Revision| differs_only_in_values(&revision.template, &current.template);
    // A rollback from another program may end at a revision that a rotation created. Repeating that command, as a client
    // does if the response is lost, must not go on to undo the rotation.
    let left = history.rollout().filter(|rollout| rollout.is_manual_rollback).map(|rollout| rollout.revision);
    if left.is_some_and(|left| !history.revision(left).is_some_and(|revision| is_same_program(&revision))) {
        return false;
    }
    let previous = |revision: &&Revision| history.revision(revision.previous?).filter(is_same_program);
    let mut rotations = core::iter::successors(Some(current), previous).take(history.revisions.len());
    rotations.any(|revision| revision.number == number)
}

fn differs_only_in_values(one: &Template, other: &Template) -> bool {
    let [one, other] = [one, other].map(|template| {
        let mut template = template.clone();
        for used in &mut template.program.secrets {
            used.version = None;
        }
        template
    });
    !one.needs_rollout_to(&other)
}

/// Applies a manual rollback. If the target has never run with the current secrets, that combination becomes a new
/// revision, which has a trial and is rolled back if it fails.
pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    number: u32,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    let history = known.history();
    let target = history.revision(number).filter(|revision| revision.proven.is_some());
    let changed = target.zip(records.rollback_template(known, number, cluster));
    let Some((target, template)) = changed.filter(|(target, template)| target.template != *template) else {
        return deploy::roll_back_to(records, entry, name, number, cluster);
    };
    let runs_the_same = |revision: &Revision| !revision.template.needs_rollout_to(&template);
    if history.revision(history.current).is_some_and(runs_the_same) {
        let current = history.current;
        return if history.is_proven(current) {
            deploy::roll_back_to(records, entry, name, current, cluster)
        } else {
            Ok(Applied::Unchanged)
        };
    }
    let is_usable = |revision: &&Revision| revision.proven.is_some() && data::spec::has_data_of(known, revision.number);
    if let Some(proven) = history.revisions.iter().rev().filter(is_usable).find(|revision| runs_the_same(revision)) {
        let proven = proven.number;
        return deploy::roll_back_to(records, entry, name, proven, cluster);
    }

    let check_origin = target.check_origin.clone();
    let mut spec = template.within(&known.spec);
    records.secrets.pin(&mut spec.program.secrets)?;
    container::check_definition(records, name, &spec.program)?;
    data::spec::check_rollback(name, known, number)?;
    // Like any rollback, this one does not run the `--before-rollout` command, which would be the old migration.
    let command = core::mem::take(&mut spec.before_rollout);
    revise(records, entry, name, spec, cluster).map_err(|refusal| deploy::incompatible(name, number, refusal))?;
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    known.spec.before_rollout = command;
    let current = known.history.current;
    if let Some(revision) = known.history.revisions.iter_mut().find(|revision| revision.number == current) {
        revision.check_origin = check_origin;
    }
    Ok(Applied::audited(format!(
        "workload {name} is to roll back to revision {number} with its current secrets, as revision {current}"
    )))
}
