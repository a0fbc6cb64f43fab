//! Records the latest failure of each workload on this node, with the last lines that the failed replica wrote.

mod streak;

use std::{cmp::Reverse, collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    id::{Name, Version},
    printable::shortened,
    workload::{
        limits::END_BYTES_MAX,
        record::ProgramSpec,
        report::{OUTPUT_LINES_MAX, ReplicaFailure},
        view::WorkloadView,
    },
};
use postroad_core::{
    collect::{Collect, StableSort},
    time::MonotonicTime,
};
use postroad_runtime::locks::lock;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;

use self::streak::FailureStreak;
use super::{
    replicas::{Replicas, RunningReplica},
    secrets,
};
use crate::context::NodeContext;

/// The maximum number of failures in one report that include their output. This keeps the report small on a node where
/// everything fails. Revisions on trial come first, followed by the newest failures.
pub(super) const OUTPUTS_MAX: usize = 16;

/// The replacement text for a redacted secret.
const REDACTED: &str = "[secret]";

/// In a multi-line secret, a shorter line such as a brace reveals nothing, and is not redacted.
const SECRET_LINE_BYTES_MIN: usize = 4;

#[derive(Default)]
pub(super) struct Failures(Mutex<BTreeMap<Name, FailureHistory>>);

/// The failure history of one workload. A worker passes it to the next worker, which may run another release.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FailureHistory {
    #[serde(serialize_with = "with_output")]
    latest: Option<ReplicaFailure>,
    /// The number of consecutive strict replicas that failed soon after starting.
    in_a_row: u32,
    streak: FailureStreak,
    /// Where the output of the current replica starts.
    output_from: Option<u64>,
}

/// Serializes a failure for the next worker, including the output that its regular JSON form omits.
#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn with_output<S: Serializer>(latest: &Option<ReplicaFailure>, serializer: S) -> Result<S::Ok, S::Error> {
    let to_json = |failure: &ReplicaFailure| {
        let ReplicaFailure { version, at, reason, output, count } = failure;
        json!({ "version": version, "at": at, "reason": reason, "output": output, "count": count })
    };
    latest.as_ref().map(to_json).serialize(serializer)
}

/// The strings to redact from a replica's output, longest first. `None` if its secrets cannot be decrypted.
fn hidden(node: &NodeContext, program: &ProgramSpec) -> Option<Vec<String>> {
    let mut texts = Vec::new();
    for secret in secrets::open(node, program).ok()? {
        let value = String::from_utf8_lossy(&secret.value);
        let should_redact =
            |line: &&str| !line.is_empty() && (line.len() >= SECRET_LINE_BYTES_MIN || *line == value.trim());
        texts.extend(value.lines().map(str::trim).filter(should_redact).map(str::to_owned));
    }
    texts.stable_sort_by_key(|text| Reverse(text.len()));
    Some(texts)
}

fn redact(text: &str, hidden: &[String]) -> String {
    hidden.iter().fold(text.to_owned(), |text, secret| text.replace(secret, REDACTED))
}

/// Redacts a program's secrets from its output. Returns no lines if the secrets cannot be decrypted.
pub(super) fn redact_secrets(node: &NodeContext, program: &ProgramSpec, lines: &[String]) -> Vec<String> {
    hidden(node, program).map_or_default(|hidden| lines.iter().map(|line| redact(line, &hidden)).collect())
}

impl Failures {
    pub(super) fn get(&self, workload: &Name) -> FailureHistory {
        lock(&self.0).get(workload).cloned().unwrap_or_default()
    }

    pub(super) fn inherit(&self, workload: &Name, known: FailureHistory) {
        lock(&self.0).insert(workload.clone(), known);
    }

    /// Records the output position before a replica starts, so that its failure does not show lines from earlier
    /// replicas.
    pub(super) async fn mark_output(&self, replicas: &Replicas, workload: &Name) {
        let from = replicas.output_soon(workload, None).await.map(|part| part.position);
        lock(&self.0).entry(workload.clone()).or_default().output_from = from;
    }

    /// Records a failure. Its output is read first, because the leader decides on a rollout at the first report of the
    /// failure, and that report must include the output.
    pub(super) async fn note(
        &self,
        node: &NodeContext,
        replicas: &Replicas,
        workload: &Name,
        replica: &RunningReplica,
        reason: String,
    ) {
        let at = node.wall();
        let version = replica.version;
        let reason = shortened(&reason, END_BYTES_MAX);
        let output = self.read_output(node, replicas, workload, replica).await;
        let mut all = lock(&self.0);
        let known = all.entry(workload.clone()).or_default();
        // Keep the newer version's failure if a deployment's previous replica fails after its successor.
        if known.latest.as_ref().is_some_and(|latest| latest.version > version) {
            return;
        }
        let before = known.latest.as_ref().filter(|latest| latest.version == version).map_or(0, |latest| latest.count);
        known.latest = Some(ReplicaFailure { version, at, reason, output, count: before.saturating_add(1) }.bounded());
        if before == 0 {
            known.in_a_row = 0;
            known.streak = FailureStreak::default();
        }
        known.streak.record(node.now(), at.since(replica.since));
    }

    /// The last lines of the current replica, with its secrets redacted.
    async fn read_output(
        &self,
        node: &NodeContext,
        replicas: &Replicas,
        workload: &Name,
        replica: &RunningReplica,
    ) -> Vec<String> {
        let from = lock(&self.0).get(workload).and_then(|known| known.output_from);
        let mut part = replicas.output_soon(workload, None).await.unwrap_or_default();
        if from.is_some() {
            // Read from where this replica's output starts. If that chunk ends before the newest chunk, the replica has
            // written so much that the newest chunk contains only its lines.
            let own = replicas.output_soon(workload, from).await;
            part = own.filter(|own| own.position >= part.position).unwrap_or(part);
        }
        let last = &part.lines[part.lines.len().saturating_sub(OUTPUT_LINES_MAX)..];
        redact_secrets(node, &replica.program, last)
    }

    /// The lines that led to the current version's latest failure, or else the last lines of its replica.
    pub(super) async fn last_output(&self, node: &NodeContext, replicas: &Replicas, workload: &Name) -> Vec<String> {
        let failure = self.get(workload).latest.unwrap_or_default();
        match replicas.get(workload) {
            Some(replica) if failure.output.is_empty() || failure.version < replica.version => {
                let output = self.read_output(node, replicas, workload, &replica).await;
                ReplicaFailure { output, ..failure }.bounded().output
            }
            _ => failure.output,
        }
    }

    /// Counts a failed replica, and returns how many consecutive replicas failed soon after starting.
    pub(super) fn count_in_a_row(&self, workload: &Name, was_steady: bool) -> u32 {
        let mut all = lock(&self.0);
        let known = all.entry(workload.clone()).or_default();
        known.in_a_row = if was_steady { 0 } else { known.in_a_row.saturating_add(1) };
        known.in_a_row
    }

    /// The workloads that are in a crash loop on this node, each with the number of failures in the loop.
    pub(super) fn crash_loops(&self, now: MonotonicTime) -> BTreeMap<Name, u32> {
        let all = lock(&self.0);
        let failed = all.iter().filter(|(_, known)| known.latest.is_some());
        failed.filter_map(|(workload, known)| Some((workload.clone(), known.streak.crash_loop(now)?))).collect_map()
    }

    /// The failures of the versions that this node should run. Failures of earlier versions are discarded.
    pub(super) fn reports(&self, view: &WorkloadView) -> BTreeMap<Name, ReplicaFailure> {
        let wanted: BTreeMap<&Name, (Version, bool)> = view
            .replicas()
            .map(|(name, replica)| (name, (replica.version, replica.prove_after_seconds.is_some())))
            .collect_map();
        let mut all = lock(&self.0);
        all.retain(|workload, _| wanted.contains_key(workload));
        let mut failures = Vec::new();
        for (workload, known) in all.iter_mut() {
            let (version, is_on_trial) = wanted[workload];
            known.latest.take_if(|latest| latest.version < version);
            failures.extend(known.latest.clone().map(|latest| (is_on_trial, workload.clone(), latest)));
        }
        failures.stable_sort_by_key(|(is_on_trial, _, failure)| Reverse((*is_on_trial, failure.at)));
        for (.., failure) in failures.iter_mut().skip(OUTPUTS_MAX) {
            failure.output.clear();
        }
        failures.into_iter().map(|(_, workload, failure)| (workload, failure)).collect_map()
    }
}
