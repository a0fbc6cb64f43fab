//! Rules for setting secrets, rolling them out to workloads, and pruning unused versions. Container definitions are
//! retained and pruned in the same way.

use std::collections::BTreeSet;

use postroad_core::collect::Collect;

use super::revise;
use crate::{
    capability::{Applied, ClusterInfo, Entry, holds},
    id::{Name, Version},
    printable::some,
    refusal::{Refusal, code},
    workload::{
        record::{ProgramSpec, WorkloadRecord, WorkloadRecords},
        secret::{
            self, SecretAction, SecretUse, SecretVersion,
            limits::{BYTES_OF_ALL_MAX, OVERHEAD_BYTES, SECRETS_MAX, VERSIONS_FOR_HISTORY, VERSIONS_MAX},
        },
    },
};

pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    action: SecretAction,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    // If any workload rejects the new value, no workload gets it.
    let mut changed = records.clone();
    let audit = match action {
        SecretAction::Set { name, sealed, is_text } => {
            // Be idempotent, because a client resends the command if the response is lost.
            if records.sealed().any(|known| known.key == sealed.key) {
                return Ok(Applied::Unchanged);
            }
            secret::check_size(&name, sealed.ciphertext.0.len().saturating_sub(OVERHEAD_BYTES))?;
            let version = SecretVersion { sealed, set: entry.at, is_text };
            changed.secrets.0.entry(name.clone()).or_default().insert(entry.version, version);
            let updated = roll_out(&mut changed, entry, &name, cluster)?;
            evict_excess(&mut changed)?;
            let rollouts = if updated.is_empty() { String::new() } else { format!(", for {}", some(updated)) };
            format!("secret {name} set{rollouts}")
        }
        SecretAction::Reapply { name, version } => {
            if records.secrets.newest(&name)?.0 != version {
                let found = format!("secret {name} was changed concurrently");
                return Err(Refusal::new(code::VERSION_CHANGED, found, "Run the command again"));
            }
            let updated = roll_out(&mut changed, entry, &name, cluster)?;
            if updated.is_empty() {
                return Ok(Applied::Unchanged);
            }
            format!("secret {name} is rolled out again, for {}", some(updated))
        }
        SecretAction::Remove { name } => {
            check_unused(records, &name)?;
            changed.secrets.0.remove(&name);
            format!("secret {name} removed")
        }
    };
    *records = changed;
    Ok(Applied::audited(audit))
}

/// Gives the newest version of a secret to each workload that uses an older one, and returns their names.
fn roll_out(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    cluster: &dyn ClusterInfo,
) -> Result<Vec<String>, Refusal> {
    let newest = Some(records.secrets.newest(name)?.0);
    let is_behind = |used: &SecretUse| used.name == *name && used.version != newest;
    let behind = records.workloads.iter().filter(|(_, record)| record.spec.program.secrets.iter().any(is_behind));
    let behind: Vec<_> = behind.map(|(workload, record)| (workload.clone(), record.spec.clone())).collect();
    let mut updated = Vec::new();
    for (workload, mut spec) in behind {
        for used in spec.program.secrets.iter_mut().filter(|used| used.name == *name) {
            used.version = newest;
        }
        let pinned = records.secrets.pin(&mut spec.program.secrets);
        pinned.and_then(|()| revise(records, entry, &workload, spec, cluster)).map_err(|mut refusal| {
            refusal.message = format!("workload {workload} cannot use this value: {}", refusal.message);
            refusal
        })?;
        updated.push(workload.to_string());
    }
    Ok(updated)
}

fn check_unused(records: &WorkloadRecords, name: &Name) -> Result<(), Refusal> {
    records.secrets.newest(name)?;
    let users = records.workloads.iter().filter(|(_, record)| in_use(record).any(|used| used.name == *name));
    let users: Vec<(&Name, &WorkloadRecord)> = users.collect();
    let Some((first, record)) = users.first() else { return Ok(()) };
    let hint = if record.spec.program.secrets.iter().any(|used| used.name == *name) {
        format!("Remove it from each workload first: postroad workload set {first} --no-secret {name}")
    } else {
        format!("Wait until no replica needs the earlier revision: postroad workload wait {first}")
    };
    let found = format!("the secret {name} is used by {}", some(users.iter().map(|(workload, _)| workload.as_str())));
    Err(Refusal::new(code::SECRET_IN_USE, found, hint))
}

fn in_use(record: &WorkloadRecord) -> impl Iterator<Item = &SecretUse> {
    programs_in_use(record).flat_map(|program| &program.secrets)
}

/// The programs that a replica of the workload may start with, now or in an automatic rollback.
fn programs_in_use(record: &WorkloadRecord) -> impl Iterator<Item = &ProgramSpec> {
    let numbers: BTreeSet<u32> = record.revisions_in_use().chain(record.history.last_proven()).collect_set();
    let revisions = record.history.revisions.iter().filter(move |revision| numbers.contains(&revision.number));
    revisions.map(|revision| &revision.template.program)
}

/// The definitions that a replica of the workload may start with, now or in an automatic rollback.
fn definitions_in_use(record: &WorkloadRecord) -> impl Iterator<Item = Version> {
    programs_in_use(record).filter_map(ProgramSpec::definition)
}

/// Which secrets and definitions are kept in addition to those in use. Each variant keeps more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Retention {
    InUse,
    BackedUp,
    History,
}

/// The programs of the revisions that belong to backups.
fn backed_up_programs(records: &WorkloadRecords) -> impl Iterator<Item = &ProgramSpec> {
    records.workloads.values().flat_map(|record| {
        let numbers = record.backups.pinned_revisions().into_iter();
        numbers.filter_map(|number| Some(&record.history.revision(number)?.template.program))
    })
}

fn forget_definitions(records: &mut WorkloadRecords, retention: Retention) {
    if records.definitions.is_empty() {
        return;
    }
    let mut kept: BTreeSet<Version> = records.workloads.values().flat_map(definitions_in_use).collect_set();
    if retention >= Retention::BackedUp {
        kept.extend(backed_up_programs(records).filter_map(ProgramSpec::definition));
    }
    if retention == Retention::History {
        let revisions = records.workloads.values().flat_map(|record| &record.history.revisions);
        kept.extend(revisions.filter_map(|revision| revision.template.program.definition()));
    }
    records.definitions.retain(|at, _| kept.contains(at));
}

/// Prunes the earlier versions that are no longer needed.
pub(crate) fn forget_unused(records: &mut WorkloadRecords) {
    forget_beyond(records, Retention::History);
}

/// Prunes the definitions and secret versions that `retention` does not cover. A secret's newest version is always
/// kept. `Retention::History` keeps an older version only if a revision refers to it and it is among the newest few.
fn forget_beyond(records: &mut WorkloadRecords, retention: Retention) {
    forget_definitions(records, retention);
    if records.secrets.0.values().all(|versions| versions.len() == 1) {
        return;
    }
    let for_history = if retention == Retention::History { VERSIONS_FOR_HISTORY } else { 0 };
    let mut needed: BTreeSet<Version> =
        records.workloads.values().flat_map(in_use).filter_map(|secret| secret.version).collect_set();
    if retention >= Retention::BackedUp {
        needed.extend(backed_up_programs(records).flat_map(|program| &program.secrets).filter_map(|used| used.version));
    }
    let revisions = records.workloads.values().flat_map(|record| &record.history.revisions);
    let named: BTreeSet<Version> =
        revisions.flat_map(|revision| &revision.template.program.secrets).filter_map(|used| used.version).collect_set();
    for versions in records.secrets.0.values_mut() {
        let mut newer = versions.len();
        versions.retain(|version, _| {
            newer -= 1;
            newer == 0 || needed.contains(version) || newer < for_history && named.contains(version)
        });
    }
}

/// Brings the secrets and definitions within their limits to make space for a new value. First evicts the versions that
/// only a revision history refers to, and then the versions that only a backup needs.
pub(super) fn evict_excess(records: &mut WorkloadRecords) -> Result<(), Refusal> {
    forget_unused(records);
    for retention in [Retention::BackedUp, Retention::InUse] {
        if check_bounds(records).is_err() {
            forget_beyond(records, retention);
        }
    }
    check_bounds(records)
}

fn check_bounds(records: &WorkloadRecords) -> Result<(), Refusal> {
    let bytes = records.sealed().map(|sealed| sealed.ciphertext.0.len()).sum();
    for (found, limit, what) in [
        (records.secrets.0.len(), SECRETS_MAX, "secrets"),
        (records.sealed().count(), VERSIONS_MAX, "versions of secrets and definitions"),
        (bytes, BYTES_OF_ALL_MAX, "bytes of secrets and definitions"),
    ] {
        if found > limit {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("the cluster would have {found} {what}, but the limit is {limit}"),
                "Remove unused secrets: postroad secret list",
            ));
        }
    }
    Ok(())
}

/// Checks that the secrets are within their limits, and that every version in use is stored.
pub(super) fn check(records: &WorkloadRecords) -> Result<(), String> {
    check_bounds(records).map_err(|refusal| refusal.to_string())?;
    for (name, record) in &records.workloads {
        let is_kept = in_use(record).all(|used| records.secrets.of(used).is_some());
        holds(is_kept, || format!("{name} uses a secret version that is no longer stored"))?;
        let is_defined = definitions_in_use(record).all(|at| records.definitions.contains_key(&at));
        holds(is_defined, || format!("{name} uses a definition that is no longer stored"))?;
    }
    Ok(())
}
