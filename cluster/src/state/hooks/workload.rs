//! Forced removal and restore hooks for workloads, including which secrets a node could read.

use std::collections::BTreeSet;

use postroad_core::level::Level;

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    capability::{Entry, SideEffect},
    id::{Name, NodeId},
    sealed::Sealed,
    state::ClusterState,
    workload::{
        Workload,
        lease::VoterId,
        record::{ProgramSpec, WorkloadRecord},
        removal,
        view::ReplicaView,
    },
};

impl Hooks for Workload {
    fn stage(&self) -> Stage {
        Stage::Workloads
    }

    fn sealed<'a>(&self, state: &'a ClusterState) -> Vec<&'a Sealed> {
        state.workloads.sealed().chain(state.workloads.sealed_for_backups()).collect()
    }

    fn spreads_keys(&self) -> bool {
        true
    }

    fn note_known_to(&self, state: &ClusterState, node: NodeId, known: &mut ForcedRemoval) {
        let is_control = state.counts_as_control(node);
        // If a workload has no node list, any node can become a candidate by reporting that it runs workloads.
        let may_run = |record: &WorkloadRecord| {
            record.spec.on.is_empty() || record.spec.on.contains(&node) || record.hosts().any(|host| host == node)
        };
        let mut used = BTreeSet::new();
        for (name, record) in state.workloads.workloads.iter().filter(|(_, record)| is_control || may_run(record)) {
            if record.backups.password.is_some() {
                known.backups.insert(name.clone());
            }
            let history = record.history();
            for program in history.revisions.iter().map(|revision| &revision.template.program) {
                used.extend(program.secrets.iter().map(|secret| secret.name.clone()));
                known.definitions.extend(program.definition().map(|_| name.clone()));
            }
        }
        known.has_backup_key = is_control && state.workloads.backups.settings.is_some();
        let stored = state.workloads.secrets.0.keys();
        known.secrets.extend(stored.filter(|name| is_control || used.contains(*name)).cloned());
    }

    fn remove_node_dependents(&self, state: &mut ClusterState, entry: Entry, node: NodeId) -> Vec<SideEffect> {
        removal::remove_node(&mut state.workloads, entry, node)
    }

    fn replace_node(&self, state: &mut ClusterState, lost: NodeId, _name: &Name, successor: NodeId) -> bool {
        removal::replace_node(&mut state.workloads, lost, successor)
    }

    fn resume_from_backup(&self, state: &mut ClusterState, entry: Entry) {
        removal::raise_placement_epochs(&mut state.workloads, entry);
        removal::doubt_owners(&mut state.workloads, entry);
        if state.level >= Level(5) {
            state.workloads.backups.lineage.branch(entry.at);
        }
    }

    fn compare(&self, comparison: &mut Comparison<'_>) {
        compare_leases(comparison);
        let old = comparison.old;
        for (name, replica) in old.workloads.replicas() {
            compare_replica(comparison, name, replica);
        }
    }
}

fn compare_leases(comparison: &mut Comparison<'_>) {
    let Comparison { state, restore, old, .. } = *comparison;
    let view = &old.workloads;
    let records = &state.workloads.workloads;
    let me = comparison.found.node;
    for (name, item) in view.workloads.iter().filter(|(_, item)| item.lease.revision > restore.backup.0) {
        match records.get(name) {
            Some(record) if record.has_lease() => _ = comparison.found.leases.insert(name.clone(), item.lease.clone()),
            Some(_) => comparison.note("workload", name, "was changed to a single replica in strict mode"),
            None => comparison.note("workload", name, "was added"),
        }
    }
    for (name, record) in records.iter().filter(|(_, record)| record.added <= restore.backup) {
        if record.lease.voters.contains(&VoterId::of(me)) && !view.workloads.contains_key(name) {
            comparison.found.unknown_leases.insert(name.clone());
        }
        let should_run =
            record.is_wanted() && record.placements.get(&me).is_some_and(|placement| !placement.is_leaving);
        if should_run && !view.placements.get(name).is_some_and(|placement| placement.is_wanted) {
            let what = format!("was stopped, removed or moved off {}, and runs there again", old.me.name);
            comparison.note("workload", name, &what);
        }
    }
}

fn compare_replica(comparison: &mut Comparison<'_>, name: &Name, replica: &ReplicaView) {
    let program = &replica.program;
    let backup = comparison.restore.backup;
    let images = program.containers.iter().flat_map(|containers| containers.images.values());
    let runs: Vec<String> =
        images.map(|image| image.reference.clone()).chain(program.command.iter().cloned()).collect();
    match comparison.state.workloads.workloads.get(name) {
        None => {
            comparison.note("workload", name, "was added");
            comparison.note("workload", name, &format!("ran: {}", runs.join(" ")));
        }
        Some(record) if replica.version > backup && differs_beyond_values(&record.spec.program, program) => {
            comparison.note("workload", name, &format!("was updated, and ran: {}", runs.join(" ")));
        }
        Some(_) => {}
    }
    for used in program.secrets.iter().filter(|used| used.version.is_some_and(|version| version > backup)) {
        comparison.note("secret", &used.name, "got a new value");
    }
}

/// A changed secret value is reported once for the secret, not as an update of each workload that uses it.
fn differs_beyond_values(one: &ProgramSpec, other: &ProgramSpec) -> bool {
    let [one, other] = [one, other].map(|program| {
        let mut program = program.clone();
        for used in &mut program.secrets {
            used.version = None;
        }
        program
    });
    !one.runs_like(&other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::Version,
        workload::secret::{SecretTarget, SecretUse},
    };

    #[test]
    fn changing_a_secret_value_is_not_a_workload_update() {
        let with = |secret: &str, version| {
            let used = SecretUse::newest(secret.parse().unwrap(), SecretTarget::Variable("PASSWORD".to_owned()));
            ProgramSpec {
                secrets: vec![SecretUse { version: Some(Version(version)), ..used }],
                ..ProgramSpec::default()
            }
        };
        assert!(!differs_beyond_values(&with("db", 1), &with("db", 2)));
        assert!(differs_beyond_values(&with("db", 1), &with("mail", 1)));
    }
}
