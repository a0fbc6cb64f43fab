//! Tracks which cluster wrote each snapshot. Several clusters may share a location, for example during a restore
//! rehearsal.

use core::{fmt, str::FromStr};
use std::collections::BTreeMap;

use postroad_core::{collect::StableSort as _, time::WallTime};
use serde::{Deserialize, Serialize};

use super::history::{Snapshot, in_order};

/// The maximum number of consecutive restores across which a cluster inherits snapshots.
const ANCESTORS_MAX: usize = 16;

/// The number of fingerprint digits that identify an authority.
const AUTHORITY_DIGITS: usize = 16;

/// Identifies a cluster. A restored cluster has the same authority as the original, but gets a new id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId {
    authority: String,
    /// When the cluster was restored, or the Unix epoch for the original cluster.
    restored: WallTime,
}

/// Determines which snapshots a cluster treats as its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// When this cluster was restored, or the Unix epoch for the original cluster.
    pub restored: WallTime,
    /// When this cluster reached format level 5. Until then, it wrote snapshots without a cluster id.
    pub untagged_until: Option<WallTime>,
    /// The clusters that this cluster was restored from, oldest first.
    pub ancestors: Vec<Ancestor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// When the ancestor was restored. `None` represents the snapshots without a cluster id.
    pub restored: Option<WallTime>,
    /// The ancestor's snapshots are inherited up to this time.
    pub until: WallTime,
}

/// A cluster's view of a repository that other clusters may also write to.
#[derive(Clone, Debug)]
pub struct Writer {
    pub id: ClusterId,
    pub lineage: Lineage,
}

impl ClusterId {
    /// Creates an id from the hexadecimal fingerprint of the cluster's authority and the time of its restore.
    #[must_use]
    pub fn new(fingerprint: &str, restored: WallTime) -> Self {
        Self { authority: fingerprint.chars().take(AUTHORITY_DIGITS).collect(), restored }
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.authority, self.restored.0)
    }
}

impl FromStr for ClusterId {
    type Err = core::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (authority, restored) = text.split_once('-').unwrap_or((text, ""));
        Ok(Self::new(authority, WallTime(restored.parse()?)))
    }
}

impl Lineage {
    /// The lineage of a cluster that reaches level 5 at `now`. `restored` is the time of its latest restore.
    pub(crate) fn of_upgraded(now: WallTime, restored: Option<WallTime>) -> Self {
        // If the cluster was restored from an old backup, the cluster that made that backup may have reached level 5
        // later and tagged its snapshots. Inherit those snapshots too, up to the time of the restore.
        let original = restored.map(|until| Ancestor { restored: Some(WallTime(0)), until });
        Self {
            restored: restored.unwrap_or_default(),
            untagged_until: Some(now),
            ancestors: original.into_iter().collect(),
        }
    }

    /// Updates the lineage for a cluster that is restored at `now`.
    pub(crate) fn branch(&mut self, now: WallTime) {
        if let Some(until) = self.untagged_until.take() {
            self.ancestors.push(Ancestor { restored: None, until });
        }
        self.ancestors.push(Ancestor { restored: Some(self.restored), until: now });
        self.ancestors.drain(..self.ancestors.len().saturating_sub(ANCESTORS_MAX));
        self.restored = now;
    }
}

impl Writer {
    /// Whether this cluster wrote the snapshot. Retention never removes other clusters' snapshots, because those
    /// clusters may still be running.
    #[must_use]
    pub fn has_written(&self, snapshot: &Snapshot) -> bool {
        match &snapshot.cluster {
            Some(cluster) => *cluster == self.id,
            None => self.lineage.untagged_until.is_some_and(|until| snapshot.taken <= until),
        }
    }

    fn has_inherited(&self, snapshot: &Snapshot) -> bool {
        if snapshot.cluster.as_ref().is_some_and(|cluster| cluster.authority != self.id.authority) {
            return false;
        }
        let restored = snapshot.cluster.as_ref().map(|cluster| cluster.restored);
        self.lineage.ancestors.iter().any(|ancestor| ancestor.restored == restored && snapshot.taken <= ancestor.until)
    }

    /// Sorts the snapshots oldest first, and marks those from other clusters as foreign. If this cluster has no
    /// snapshots of its own, none are marked, so it can use all of them.
    #[must_use]
    pub fn arrange(&self, snapshots: Vec<Snapshot>, now: WallTime) -> Vec<Snapshot> {
        let (own, others): (Vec<_>, Vec<_>) =
            snapshots.into_iter().partition(|snapshot| self.has_written(snapshot) || self.has_inherited(snapshot));
        let is_foreign = !own.is_empty();
        let mut arranged = in_order(own, now);
        for series in by_cluster(others).into_values() {
            arranged.extend(in_order(series, now).into_iter().map(|snapshot| Snapshot { is_foreign, ..snapshot }));
        }
        arranged.stable_sort_by_key(|snapshot| snapshot.taken);
        arranged
    }
}

fn by_cluster(snapshots: Vec<Snapshot>) -> BTreeMap<Option<ClusterId>, Vec<Snapshot>> {
    let mut series: BTreeMap<_, Vec<Snapshot>> = BTreeMap::new();
    for snapshot in snapshots {
        series.entry(snapshot.cluster.clone()).or_default().push(snapshot);
    }
    series
}

/// Selects the snapshot of the cluster state that `recover` uses to restore the cluster with this authority.
///
/// A restored cluster supersedes its predecessor only if the predecessor made no backup after the restore. Otherwise
/// both were running at the same time, and the restore was a rehearsal.
#[must_use]
pub fn latest_for_recovery(snapshots: Vec<Snapshot>, fingerprint: &str, now: WallTime) -> Option<Snapshot> {
    let original = ClusterId::new(fingerprint, WallTime(0));
    let mut chosen: Option<Snapshot> = None;
    // The untagged snapshots come first, and then each cluster in the order of the restores.
    for (cluster, series) in by_cluster(snapshots) {
        let succeeds = match &cluster {
            None => true,
            Some(cluster) if cluster.authority != original.authority => false,
            Some(cluster) => {
                *cluster == original
                    || chosen.as_ref().is_none_or(|last| last.cluster.is_none() || last.taken <= cluster.restored)
            }
        };
        if succeeds {
            chosen = in_order(series, now).pop();
        }
    }
    chosen
}

/// Returns the last snapshot of each authority that may have replaced the authority with this fingerprint. `last` is
/// the result of [`latest_for_recovery`].
///
/// A new authority always starts with a restore, after the cluster with the old authority has stopped making backups.
#[doc(hidden)]
#[must_use]
pub fn possible_successors(snapshots: &[Snapshot], fingerprint: &str, last: &Snapshot, now: WallTime) -> Vec<Snapshot> {
    let own = ClusterId::new(fingerprint, WallTime(0));
    let mut first_restores: BTreeMap<&str, WallTime> = BTreeMap::new();
    for cluster in snapshots.iter().filter_map(|snapshot| snapshot.cluster.as_ref()) {
        let first = first_restores.entry(cluster.authority.as_str()).or_insert(cluster.restored);
        *first = cluster.restored.min(*first);
    }
    first_restores.retain(|authority, restored| *authority != own.authority && last.taken <= *restored);
    first_restores.keys().filter_map(|authority| latest_for_recovery(snapshots.to_vec(), authority, now)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime(1_000);

    /// Creates a snapshot whose id is its time. An empty `cluster` represents a snapshot from release 0.4.0.
    fn snapshot(cluster: &str, taken: u64) -> Snapshot {
        Snapshot { id: taken.to_string(), taken: WallTime(taken), cluster: cluster.parse().ok(), ..Snapshot::default() }
    }

    /// The production cluster `aa` was upgraded at 15. There were two rehearsals: a restore at 25, and a new cluster
    /// `bb`.
    fn shared_repository() -> Vec<Snapshot> {
        [("", 10), ("aa-0", 20), ("aa-25", 30), ("aa-0", 40), ("aa-25", 50), ("bb-0", 60)]
            .map(|(cluster, taken)| snapshot(cluster, taken))
            .into()
    }

    fn writer(authority: &str, mut lineage: Lineage, restores: &[u64]) -> Writer {
        for restored in restores {
            lineage.branch(WallTime(*restored));
        }
        Writer { id: ClusterId::new(authority, lineage.restored), lineage }
    }

    #[test]
    fn each_cluster_uses_its_own_and_inherited_snapshots_and_expires_only_its_own() {
        let upgraded = || Lineage::of_upgraded(WallTime(15), None);
        for (what, writer, used, written) in [
            ("production", writer("aa", upgraded(), &[]), "10 20 40", "10 20 40"),
            ("the restored rehearsal", writer("aa", upgraded(), &[25]), "10 20 30 50", "30 50"),
            ("production after a recovery", writer("aa", upgraded(), &[70]), "10 20 40", ""),
            ("the same after another", writer("aa", upgraded(), &[70, 80]), "10 20 40", ""),
            ("the new cluster", writer("bb", Lineage::default(), &[]), "60", "60"),
            ("a cluster without snapshots", writer("cc", Lineage::default(), &[]), "10 20 30 40 50 60", ""),
        ] {
            let arranged = writer.arrange(shared_repository(), NOW);
            let ids = |wanted: &dyn Fn(&Snapshot) -> bool| {
                let matching = arranged.iter().filter(|snapshot| wanted(snapshot));
                matching.map(|snapshot| snapshot.id.as_str()).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(ids(&|snapshot| !snapshot.is_foreign), used, "{what}");
            assert_eq!(ids(&|snapshot| writer.has_written(snapshot)), written, "{what}");
        }
    }

    #[test]
    fn recovery_follows_production_and_not_a_rehearsal() {
        let chosen = |snapshots: Vec<Snapshot>, authority: &str| {
            latest_for_recovery(snapshots, authority, NOW).map(|last| last.id)
        };
        assert_eq!(chosen(shared_repository(), "aa").as_deref(), Some("40"));
        assert_eq!(chosen(shared_repository(), "bb").as_deref(), Some("60"));
        assert_eq!(chosen(shared_repository(), "cc").as_deref(), Some("10"));
        let mut recovered = shared_repository();
        recovered.extend([snapshot("aa-70", 75), snapshot("aa-25", 80)]);
        assert_eq!(chosen(recovered, "aa").as_deref(), Some("75"));
        assert_eq!(chosen(vec![snapshot("bb-0", 60)], "aa"), None);
    }

    #[test]
    fn only_an_authority_that_started_after_the_last_backup_may_have_replaced_ours() {
        for (what, later, expected) in [
            ("a new authority", &[("cc-45", 50), ("cc-45", 70)][..], "70"),
            ("a new authority, and then a recovery", &[("cc-45", 50), ("cc-55", 70)], "70"),
            ("a rehearsal that production outlived", &[("cc-35", 70)], ""),
            ("a restore with the same authority", &[("aa-45", 50)], ""),
            ("an unrelated cluster that was restored", &[("bb-65", 70)], ""),
        ] {
            let mut snapshots = shared_repository();
            snapshots.extend(later.iter().map(|(cluster, taken)| snapshot(cluster, *taken)));
            let found = possible_successors(&snapshots, "aa", &snapshot("aa-0", 40), NOW);
            let ids: Vec<&str> = found.iter().map(|snapshot| snapshot.id.as_str()).collect();
            assert_eq!(ids.join(" "), expected, "{what}");
        }
    }
}
