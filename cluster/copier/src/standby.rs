//! Inspects a standby's files, and checks that they still match its copy.

use std::sync::Arc;

use crate::{
    error::Error,
    index::Index,
    operation::{Hash, ObservedStamp, Operation},
    record::{Finished, State},
    roots,
    scan::{Scan, ScanPlan, StampRules, describe},
    walk::{Activity, Walk},
    work::{Disk, Shared, Work},
};

/// A standby's generation, verified against its files. Two values are equal if nothing touched the files between the
/// two checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedCopy {
    pub copy: Finished,
    pub(crate) fingerprint: Hash,
}

pub(crate) struct Inspected {
    /// The index of the current files.
    pub(crate) index: Shared<Index>,
    pub(crate) digests: Vec<Hash>,
    pub(crate) fingerprint: Hash,
    /// How many files differed although their stamps had not changed.
    pub(crate) undetected_changes: u64,
}

/// Reads the files whose stamps have changed, or all of them, and records whether the copy is damaged.
pub(crate) async fn inspect(work: &Work<'_>, state: &mut State, is_thorough: bool) -> Result<Inspected, Error> {
    let index = Shared::<Index>::default();
    let known = state.roots.clone();
    let reread_since = if is_thorough { i64::MIN } else { i64::MAX };
    // No workload runs on a standby, so even a recent stamp can be trusted.
    let rules = StampRules { activity: Activity::Quiescent, reread_since, trusts: |_, _| Some(i64::MAX) };
    let planned = work.on(&index, move |index, disk| {
        let vacant = roots::vacant(disk, &known)?;
        *index = Index::load(disk)?;
        let mut walk = Walk::all(disk, Activity::Quiescent)?;
        walk.found.retain(|found| !vacant.contains(&found.key.root));
        Ok((walk.fingerprint(), ScanPlan::new(disk, index, walk, rules)?, vacant))
    });
    let (fingerprint, plan, vacant) = planned.await?;
    let is_unchanged = plan.is_unchanged;
    let mut scan = Scan::new(work, &index, plan, Arc::default());
    while scan.next().await?.is_some() {}
    let undetected_changes = scan.undetected_changes;
    drop(scan);
    let digests = work.on(&index, move |index, disk| {
        if !is_unchanged {
            // Sync first, because the data that was read may only be in the page cache and the index must not outlive
            // it.
            (0..disk.files.roots().len()).filter(|root| !vacant.contains(root)).try_for_each(|root| disk.sync(root))?;
            index.store_if_space(disk)?;
        }
        Ok(index.digests(disk.files.roots().len()))
    });
    let digests = digests.await?;
    let differs = |(name, digest)| state.digests.get(name).is_some_and(|recorded| recorded != digest);
    let is_damaged = work.roots().iter().zip(&digests).any(differs);
    state.change(work, |state| state.is_damaged = is_damaged).await?;
    Ok(Inspected { index, digests, fingerprint, undetected_changes })
}

/// Returns the digest of a root that has no blocks. This distinguishes a root that is empty in the copy from a root
/// that was emptied later.
pub(crate) fn digest_of_empty_root(disk: &Disk, root: usize) -> Result<Hash, Error> {
    let mut index = Index::default();
    for found in Walk::scan_roots(disk, root..root + 1, Activity::Quiescent)?.found {
        let (item, _) = disk.at("read", found.key.place(), |_| describe(disk, &found))?;
        index.apply(&Operation::Put(found.key.clone(), Box::new(item), ObservedStamp::default()));
    }
    Ok(index.digests(root + 1)[root])
}
