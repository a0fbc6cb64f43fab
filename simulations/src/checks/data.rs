//! Checks that a workload's data is never lost silently. What the nodes have committed and reported is compared with
//! the files that the hosts actually have, and with the files that they would have after a power cut.
//!
//! | Property        | What must hold                                                                              |
//! |-----------------|---------------------------------------------------------------------------------------------|
//! | `data-owner`    | At most one replica runs, and only on the newest owner.                                     |
//! | `data-start`    | The replica starts on the files that it left, or on the copy named by a recorded promotion. |
//! | `data-restore`  | After a restore is ordered, it starts on the restore point or on the previous files.        |
//! | `data-moment`   | Each copy equals the files at one point in time, which is no earlier than its host reports. |
//! | `data-listed`   | Each copy that a host lists can be restored, and yields the files of its restore point.     |
//! | `data-backup`   | Each retained backup equals the files at one point in time.                                 |
//! | `data-standby`  | A copy that a standby has reported survives a power cut, and so does the term.              |
//! | `data-term`     | No standby accepts a copy from a term that it has rejected.                                 |
//! | `data-accident` | After one accident on the owner, an earlier restore point can still be restored.            |
//! | `data-set-back` | A rolled-back owner overwrites no standby until the operator accepts its files.             |
//! | `data-kept`     | Only a discard or a restore changes the files of an owner or a replaced owner.              |
//! | `data-pause`    | Each freeze has a deadline within the pause that the workload allows.                       |
//! | `data-room`     | The copier does not fill the owner's disk.                                                  |

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{
    id::{Name, NodeId},
    workload::data::{DataRole, Generation, Origin, Ownership},
};
use postroad_copier::{Finished, Record};
use postroad_core::time::Clock as _;
use tokio::time::Instant;

use super::listed::ListedCheck;
use crate::{
    data::{Image, Start},
    owners,
    world::{World, host},
};

/// How much a host may understate the age of its copy. Messages take time, and the thaw comes after the copy's point in
/// time.
const AGE_SLACK: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct DataCheck {
    /// Every owner that any node has known about, by the term in which it became the owner.
    owners: BTreeMap<u64, (NodeId, Origin)>,
    /// The name of each node that was ever a member.
    names: BTreeMap<NodeId, Name>,
    /// The owners up to this term have had their first start, and must not lose any more data.
    started_in: Option<u64>,
    starts: usize,
    freezes: usize,
    hosts: BTreeMap<usize, Observed>,
    copies: BTreeMap<Generation, Image>,
    pub listed: ListedCheck,
    accident: Option<Accident>,
    /// The hosts whose copies were damaged or discarded.
    damaged: BTreeSet<usize>,
    discarded: BTreeSet<usize>,
    /// Whether any wall clock was changed, which makes ages meaningless.
    pub has_wrong_clocks: bool,
    found: Vec<(&'static str, String)>,
}

/// An accident on the owner, from which the operator has not recovered yet.
#[derive(Clone, Copy, Debug)]
struct Accident {
    at: Instant,
    /// The term in which that host became the owner.
    since: u64,
    standby: usize,
    is_set_back: bool,
}

#[derive(Debug, Default)]
struct Observed {
    changes: u64,
    /// What the copier's directory held when the host's copies were last restored.
    copier_files: Vec<u64>,
    /// The highest term and generation that the host has reported as a standby.
    reported: (u64, Option<Generation>),
    /// The copy with which the host would take over, and when the live files last matched it.
    copy: Option<(Generation, Instant)>,
}

impl DataCheck {
    /// Records that the operator asked to delete a host's data.
    pub fn allow_discard(&mut self, world: &World, index: usize) {
        world.data.allow_discard(host(index));
        self.discarded.insert(index);
        self.accident = None;
    }

    /// Records that the owner's files are being damaged. If the standby has a copy, an earlier restore point must
    /// survive.
    pub fn note_accident(&mut self, world: &World, is_set_back: bool) {
        let Some(ownership) = owners::ownership(world) else { return };
        let Some(standby) = ownership.standby.and_then(|node| world.index_of(node)) else { return };
        if self.copy_of(standby).is_some() && !self.discarded.contains(&standby) {
            self.accident = Some(Accident { at: Instant::now(), since: ownership.since, standby, is_set_back });
        }
    }

    /// Records that a host's files were changed externally, so it may have lost its record or may reject its copy.
    pub fn excuse(&mut self, index: usize) {
        self.damaged.insert(index);
    }

    #[must_use]
    pub fn is_excused(&self, index: usize) -> bool {
        self.damaged.contains(&index)
    }

    /// Returns when the program's files last matched the host's copy.
    #[must_use]
    pub fn copy_of(&self, index: usize) -> Option<Instant> {
        self.hosts.get(&index)?.copy.map(|(_, moment)| moment)
    }

    /// Returns the violations since the last call, each with the name of its property.
    pub async fn look(&mut self, world: &World) -> Vec<(&'static str, String)> {
        let known = self.owners.keys().next_back().copied().unwrap_or_default();
        self.follow_owners(world);
        let reports = owners::reports(world);
        for index in 0..world.hosts.len() {
            self.check_listed(world, index).await;
            let seen = self.hosts.entry(index).or_default();
            let before = (seen.changes, seen.reported);
            seen.changes = world.data.changes(host(index));
            if let Some(report) = reports.get(&index).filter(|report| report.role == Some(DataRole::Standby)) {
                seen.reported = seen.reported.max((report.term, report.copy.map(|copy| copy.generation)));
            }
            if before != (seen.changes, seen.reported) {
                self.check_host(world, index).await;
            }
        }
        self.check_accident();
        for start in world.data.starts(self.starts) {
            self.starts += 1;
            self.judge(world, &start, known);
        }
        if let (Some(place), Some((since, (owner, _)))) = (world.data.place(), self.owners.last_key_value())
            && world.index_of(*owner).map(host) != Some(place)
        {
            self.found.push((
                "data-owner",
                format!("the workload runs on {place:?}, but {owner} has been the owner since term {since}"),
            ));
        }
        let freezes = world.data.freezes().split_off(self.freezes);
        self.freezes += freezes.len();
        if let Some(longest) = freezes.into_iter().max()
            && owners::record(world).is_some_and(|record| longest > record.spec.data.max_pause())
        {
            self.found.push(("data-pause", format!("a freeze may last {longest:?}, which exceeds the maximum pause")));
        }
        let doubles = world.replicas.doubles().into_iter().chain(world.engines.doubles());
        self.found.extend(doubles.map(|double| ("data-owner", double)).chain(world.data.take_findings()));
        std::mem::take(&mut self.found)
    }

    /// Collects the known owners. A node may know more than the control nodes that are currently up.
    fn follow_owners(&mut self, world: &World) {
        for member in world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref()) {
            for (node, record) in &member.state().nodes {
                self.names.entry(*node).or_insert_with(|| record.name.clone());
            }
        }
        let snapshots = world.hosts.iter().filter_map(|host| host.node.as_ref()?.context().snapshot());
        let views = snapshots
            .filter_map(|snapshot| Some(snapshot.content.workloads.data.get(&owners::name())?.ownership.clone()));
        for Ownership { owner, since, origin, .. } in views.chain(owners::ownership(world)) {
            let (first, _) = self.owners.entry(since).or_insert((owner, origin));
            // The replacement of a lost host has the same name and term, but a higher node ID.
            if self.names.get(first).is_some_and(|name| self.names.get(&owner) == Some(name)) {
                *first = owner.max(*first);
            } else if *first != owner {
                self.found.push(("data-owner", format!("both {first} and {owner} became the owner in term {since}")));
            }
        }
        self.started_in = self.started_in.or_else(|| self.owners.keys().next().copied());
    }

    async fn check_listed(&mut self, world: &World, index: usize) {
        let copier_files = world.data.copier_files(host(index));
        let seen = self.hosts.entry(index).or_default();
        if seen.copier_files == copier_files {
            return;
        }
        seen.copier_files = copier_files;
        let faults = self.listed.look(&world.data, host(index)).await;
        if !self.damaged.contains(&index) {
            self.found.extend(faults.into_iter().map(|fault| ("data-listed", fault)));
        }
    }

    fn check_accident(&mut self) {
        let Some(Accident { at, since, standby, is_set_back }) = self.accident else { return };
        let later: Vec<Origin> = self.owners.range(since + 1..).map(|(_, (_, origin))| *origin).collect();
        // A promotion continues from an earlier restore point. A move to a third host accepts files that no standby
        // checked.
        let is_promoted = later.iter().any(|origin| matches!(origin, Origin::Promoted(_)));
        let is_moved = later.iter().any(|origin| matches!(origin, Origin::Moved(_)));
        if is_promoted || (is_set_back && is_moved) {
            self.accident = None;
        } else if is_set_back && later.is_empty() && self.copy_of(standby).is_some_and(|moment| moment > at) {
            self.found.push(("data-set-back", "the standby copied the files that were rolled back".to_owned()));
            self.accident = None;
        } else if !self.listed.has_copy_from_before(at) {
            self.found.push(("data-accident", "no restore point from before the accident is usable".to_owned()));
            self.accident = None;
        }
    }

    async fn check_host(&mut self, world: &World, index: usize) {
        let name = &world.hosts[index].name;
        let is_damaged = self.damaged.contains(&index);
        let seen = self.hosts.entry(index).or_default();
        let (term, reported) = seen.reported;
        let before = seen.copy.take();
        let (record, image) = match world.data.after_power_cut(host(index)).await {
            Ok(Some(recovered)) => recovered,
            Ok(None) if term == 0 => return,
            _ if is_damaged => return,
            Ok(None) => return self.found.push(("data-standby", format!("{name} would forget term {term}"))),
            Err(error) => return self.found.push(("data-standby", format!("{name} would not take over: {error}"))),
        };
        let Record { term: recorded, role, copy, .. } = record;
        let generation = copy.map(|copy| copy.generation);
        // A standby that became the owner for a restore gives up its copy when the restore starts to write.
        let is_restoring = self
            .owners
            .last_key_value()
            .is_some_and(|(_, (owner, origin))| *origin == Origin::Own && world.index_of(*owner) == Some(index));
        let is_excused = is_damaged || generation.is_none() && (is_restoring || self.discarded.contains(&index));
        if role == postroad_copier::Role::Standby {
            let generation = generation.map(|copy| Generation { term: copy.term, counter: copy.counter });
            if (recorded < term || generation < reported) && !is_excused {
                let what = format!("{name} reported {reported:?} in term {term}, but would recover {record:?}");
                self.found.push(("data-standby", what));
            }
            if generation > reported && generation.is_some_and(|copy| copy.term < term) && !is_damaged {
                self.found.push(("data-term", format!("{name} has taken {generation:?} in term {term}")));
            }
        }
        let (Some(Finished { generation, taken, .. }), Some(image)) = (copy, image) else { return };
        let generation = Generation { term: generation.term, counter: generation.counter };
        if self.listed.files(host(index), taken).is_some_and(|restored| *restored != image) {
            self.found.push(("data-listed", format!("a restore of {generation:?} on {name} produces different files")));
        }
        if before.is_some_and(|(known, _)| known == generation) && self.copies.get(&generation) == Some(&image) {
            seen.copy = before;
            return;
        }
        // A promoted owner may send before its first start. The copy that it received is then the current state.
        let mut unstarted = self.owners.iter().filter(|(since, _)| Some(**since) > self.started_in);
        let is_present = unstarted
            .any(|(_, (_, origin))| matches!(origin, Origin::Promoted(of) if self.copies.get(of) == Some(&image)));
        match world.data.moment_of(&image).map(|moment| if is_present { Instant::now() } else { moment }) {
            Ok(moment) => {
                let age = moment.elapsed();
                let reported_age = world.hosts[index].clock.wall().since(taken);
                if age > reported_age + AGE_SLACK && !self.has_wrong_clocks {
                    self.found.push((
                        "data-moment",
                        format!("{generation:?} on {name} is {age:?} old, but its reported age is {reported_age:?}"),
                    ));
                }
                seen.copy = Some((generation, moment));
            }
            Err(reason) => {
                self.found.push((
                    "data-moment",
                    format!("{generation:?} on {name} does not match any point in time: {reason}"),
                ));
            }
        }
        self.copies.insert(generation, image);
    }

    /// Validates a start of the program. `known` is the newest owner's term at the last check, before the start.
    fn judge(&mut self, world: &World, start: &Start, known: u64) {
        let is_own = |owner: &NodeId| world.index_of(*owner).map(host) == Some(start.host);
        let since = self.owners.range(known..).find(|(_, (owner, _))| is_own(owner)).map(|(since, _)| *since);
        if since.is_none() && known > 0 {
            self.found.push((
                "data-owner",
                format!("the workload started on {:?}, which is not an owner; owners: {:?}", start.host, self.owners),
            ));
        }
        let explains = |origin: &Origin| match origin {
            // The operator has accepted whatever is there.
            Origin::Own | Origin::PromotedIncomplete(_) => true,
            Origin::Moved(_) => false,
            Origin::Promoted(generation) => self.copies.get(generation) == Some(&start.files),
        };
        let mut fresh = self.owners.iter().filter(|(since, _)| Some(**since) > self.started_in);
        let is_explained = fresh.any(|(_, (_, origin))| explains(origin));
        match &start.loss {
            Some(loss) if !is_explained => {
                self.found.push((
                    "data-start",
                    format!("the workload started with unexpected files on {:?}: {loss}", start.host),
                ));
            }
            Some(_) => self.started_in = self.owners.keys().next_back().copied(),
            None => self.started_in = self.started_in.max(since),
        }
    }

    /// Fails if a host reports a copy that could not be restored at the last check. Reports may lag slightly.
    fn check_reported_copies(&self, world: &World, ownership: &Ownership) -> Result<(), String> {
        let reports = owners::archivist_reports(world);
        for index in ownership.receivers().chain([ownership.owner]).filter_map(|node| world.index_of(node)) {
            for copy in reports.get(&index).into_iter().flat_map(|report| &report.copies) {
                if self.listed.files(host(index), copy.taken).is_none() {
                    return Err(format!("{} reports {copy:?}, which cannot be restored", world.hosts[index].name));
                }
            }
        }
        Ok(())
    }

    /// Checks that the workload runs on its owner, that the standby has a copy taken after `since`, and that both can
    /// restore what they report.
    ///
    /// # Errors
    /// Describes what is still missing.
    pub fn has_settled(&self, world: &World, since: Instant) -> Result<(), String> {
        let ownership = owners::ownership(world).ok_or("the data has no owner")?;
        let copy = ownership.standby.and_then(|standby| self.copy_of(world.index_of(standby)?));
        let place = world.data.place();
        let owner = world.index_of(ownership.owner).map(host);
        if place == owner && ownership.change.is_none() && copy.is_some_and(|moment| moment >= since) {
            return self.check_reported_copies(world, &ownership);
        }
        let age = copy.map(|moment| moment.elapsed());
        let reports = owners::reports(world);
        Err(format!("the data is in use on {place:?} with a copy of age {age:?}: {ownership:?}, {reports:?}"))
    }
}
