//! Adds or changes a workload together with an encrypted container definition and, optionally, an existing container or
//! project to adopt.

use super::{add, adoption, refusals::invalid, secret, set};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, Version},
    refusal::Refusal,
    workload::{
        container::original::Original,
        record::{WorkloadRecords, WorkloadSpec},
        secret::{
            Sealed,
            limits::{OVERHEAD_BYTES, VALUE_BYTES_MAX},
        },
    },
};

/// The data that accompanies a spec in `WorkloadAction::Define`.
pub(crate) struct Definition {
    pub(crate) sealed: Sealed,
    pub(crate) original: Option<Original>,
}

/// Stores a definition, and adds or changes its workload in the same entry. On error, the definition is not stored.
pub(crate) fn define(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: Name,
    mut spec: WorkloadSpec,
    changed: Option<Version>,
    Definition { sealed, original }: Definition,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    // Be idempotent, because a client resends the command if the response is lost.
    if records.sealed().any(|known| known.key == sealed.key) {
        return Ok(Applied::Unchanged);
    }
    let Some(containers) = &mut spec.program.containers else {
        return invalid(format!("{name} has a definition but no containers"), "Specify what to run: --compose FILE");
    };
    if sealed.ciphertext.0.len() > VALUE_BYTES_MAX + OVERHEAD_BYTES {
        let found = format!("the definition of {name} exceeds the limit of {} KiB", VALUE_BYTES_MAX >> 10);
        return invalid(found, "Put large files into the image");
    }
    containers.definition = Some(entry.version);
    let mut next = records.clone();
    next.definitions.insert(entry.version, sealed);
    let applied = match (changed, original) {
        (None, None) => add(&mut next, entry, name, spec, cluster),
        (None, Some(original)) => adoption::adopt(&mut next, entry, &name, spec, original, cluster),
        (Some(changed), None) => set(&mut next, entry, &name, spec, changed, cluster),
        (Some(_), Some(_)) => {
            invalid(format!("{name} already exists, and only a new workload can adopt containers"), "Use another name")
        }
    }?;
    secret::evict_excess(&mut next)?;
    *records = next;
    Ok(applied)
}
