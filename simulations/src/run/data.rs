//! Drives the workload with data in a random run: its moves, losses and accidents, and the operator's responses.

use std::time::Duration;

use postroad_cluster::{
    id::NodeId,
    workload::data::{DataOrder, Ownership, TroubleKind},
};
use tokio::time::Instant;

use super::{Simulation, Step};
use crate::{
    checks::data::DataCheck,
    data::{Edit, Harm, SimData},
    faults::Fault,
    owners::{self, Accident, DataEvent, Loss, Upset},
    world::{World, host},
};

/// The probability that a keeper thaws early.
const EARLY_THAWS: f64 = 0.1;

/// How long a host stays down when it crashes during a move.
const DOWN_FOR: Duration = Duration::from_secs(4);

/// How often a pending accident checks whether its preconditions are met.
const TRY_EVERY: Duration = Duration::from_secs(1);

/// A disk is rolled back once the standby's copy is this much newer than the snapshot. That covers two copies, so the
/// standby notices the rollback even if the owner's first copy is lost in transit.
const ROLLBACK_AGE: Duration = Duration::from_secs(13);

#[derive(Debug)]
pub(super) struct DataRun {
    check: DataCheck,
    /// The owner that is gone, and the operator's deadline for replacing it.
    lost: Option<(usize, Instant)>,
    /// Whether all faults have ended, after which the operator cleans up.
    is_quiet: bool,
    /// The term in which the snapshotted host became the owner, and the time of the snapshot.
    snapshot: Option<(u64, Instant)>,
    /// After an owner was rolled back, whether the operator accepts its files.
    accepts_rollback: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum DataStep {
    Upset { upset: Upset, owner: usize, target: usize },
    Room(usize),
    Accident(Accident),
    Repair(usize),
}

impl Simulation {
    pub(super) async fn add_data(&mut self) -> Result<(), String> {
        let Some(has_containers) = self.scenario.data_in_containers() else { return Ok(()) };
        let spec = owners::spec(&self.world, &owners::hosts(self.scenario.seed), has_containers);
        owners::add(&self.world, spec).await.map_err(|refusal| refusal.to_string())?;
        self.world.data.thaw_early(EARLY_THAWS);
        let mut check = DataCheck::default();
        check.has_wrong_clocks = self.scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::ClockSet { .. }));
        self.data_run = Some(DataRun { check, lost: None, is_quiet: false, snapshot: None, accepts_rollback: None });
        Ok(())
    }

    pub(super) fn begin_data_event(&mut self, number: usize, event: DataEvent) {
        let hosts = owners::hosts(self.scenario.seed);
        let now = Instant::now();
        let owner = owners::ownership(&self.world).and_then(|ownership| self.world.index_of(ownership.owner));
        let (Some(owner), Some(data_run)) = (owner, &mut self.data_run) else { return };
        match event {
            DataEvent::Move { ahead, upset } => {
                let target = hosts[(hosts.iter().position(|index| *index == owner).unwrap_or(0) + ahead % 3) % 3];
                owners::propose(&self.world, owners::moving(self.world.hosts[target].id.expect("the host has joined")));
                if let Some((after_ms, upset)) = upset {
                    self.plan(
                        now + Duration::from_millis(after_ms),
                        Step::Data(DataStep::Upset { upset, owner, target }),
                    );
                }
            }
            DataEvent::Discard { place } => {
                let index = hosts[place % 3];
                // The cluster must reject a discard on the owner, so the check does not allow one there.
                if index != owner {
                    data_run.check.allow_discard(&self.world, index);
                }
                let node = self.world.hosts[index].id.expect("the host has joined");
                owners::propose(&self.world, owners::ordering(DataOrder::Discard(node)));
            }
            DataEvent::FullDisk { place, for_ms } => {
                self.world.data.leave_free(host(hosts[place % 3]), Some(20_000));
                self.plan(now + Duration::from_millis(for_ms), Step::Data(DataStep::Room(hosts[place % 3])));
            }
            DataEvent::Accident(accident) => self.plan(now, Step::Data(DataStep::Accident(accident))),
            DataEvent::Loss { how, for_ms } => {
                let lasts = Duration::from_millis(for_ms);
                data_run.lost = Some((owner, now + lasts));
                self.faulty_until = self.faulty_until.max(now + lasts);
                if how == Loss::Cut {
                    self.faults.begin(number, Fault::Partition { hosts: vec![owner], for_ms }, &self.world);
                    return self.plan(now + lasts, Step::End(number));
                }
                let is_emptied = how == Loss::EmptyDisk && self.world.hosts[owner].node.is_some();
                if is_emptied {
                    data_run.check.excuse(owner);
                }
                self.down(owner, lasts, World::crash);
                if is_emptied {
                    self.world.data.harm(host(owner), Harm::DiskReplaced);
                }
            }
        }
    }

    pub(super) fn continue_data_event(&mut self, step: DataStep) {
        let crashed = match step {
            DataStep::Room(index) => return self.world.data.leave_free(host(index), None),
            DataStep::Repair(index) => return self.world.data.mend(host(index)),
            DataStep::Accident(accident) => {
                if !self.try_inject_accident(accident) {
                    self.plan(Instant::now() + TRY_EVERY, Step::Data(step));
                }
                return;
            }
            DataStep::Upset { upset: Upset::Cancel, .. } => {
                return owners::propose(&self.world, owners::ordering(DataOrder::Cancel));
            }
            DataStep::Upset { upset: Upset::OwnerCrashes, owner, .. } => Some(owner),
            DataStep::Upset { upset: Upset::TargetCrashes, target, .. } => Some(target),
            DataStep::Upset { upset: Upset::LeaderCrashes, .. } => self.world.leader(),
        };
        if let Some(index) = crashed {
            self.crash_briefly(index);
        }
    }

    fn crash_briefly(&mut self, index: usize) {
        self.faulty_until = self.faulty_until.max(Instant::now() + DOWN_FOR);
        self.down(index, DOWN_FOR, World::crash);
    }

    /// Triggers the accident if its preconditions are met, and returns whether it did.
    fn try_inject_accident(&mut self, accident: Accident) -> bool {
        let world = &self.world;
        let Some(data_run) = &mut self.data_run else { return false };
        let Some(ownership) = owners::ownership(world) else { return false };
        let Some(owner) = world.index_of(ownership.owner) else { return false };
        let Some(standby) = ownership.standby.and_then(|node| world.index_of(node)) else { return false };
        let Some(copied) = data_run.check.copy_of(standby) else { return false };
        let is_running = world.data.place() == Some(host(owner)) && world.hosts[owner].node.is_some();
        // A copy relies on nothing writing during its freeze.
        if ownership.change.is_some() || !is_running || world.data.is_frozen(host(owner)) {
            return false;
        }
        match accident {
            Accident::Emptied => {
                data_run.check.note_accident(world, false);
                world.data.edit(host(owner), &[Edit::RemoveAll]);
            }
            Accident::OwnerPruned => {
                data_run.check.note_accident(world, false);
                data_run.check.excuse(owner);
                self.crash_briefly(owner);
                self.world.data.harm(host(owner), Harm::RootReplaced);
            }
            Accident::StandbyPruned => {
                data_run.check.excuse(standby);
                world.data.harm(host(standby), Harm::RootRemoved);
            }
            Accident::SetBack { is_accepted } => {
                let Some((_, taken)) = data_run.snapshot.filter(|(since, _)| *since == ownership.since) else {
                    world.data.take_snapshot(host(owner));
                    data_run.snapshot = Some((ownership.since, Instant::now()));
                    return false;
                };
                if copied < taken + ROLLBACK_AGE {
                    return false;
                }
                data_run.check.note_accident(world, true);
                data_run.accepts_rollback = Some(is_accepted);
                self.crash_briefly(owner);
                self.world.data.set_back(host(owner));
            }
            Accident::FailingCalls { error, after_calls, for_ms } => {
                let kind = SimData::ERRORS[error % SimData::ERRORS.len()];
                world.data.fail_at(host(standby), after_calls, kind, true);
                self.plan(Instant::now() + Duration::from_millis(for_ms), Step::Data(DataStep::Repair(standby)));
            }
        }
        true
    }

    pub(super) async fn check_data(&mut self) {
        let (Some(data_run), world) = (&mut self.data_run, &self.world) else { return };
        for (check, what) in data_run.check.look(world).await {
            self.findings.add(check, what);
        }
        let Some(ownership) = owners::ownership(world).filter(|ownership| ownership.change.is_none()) else { return };
        let (Some(owner), reports) = (world.index_of(ownership.owner), owners::reports(world)) else { return };
        let trouble = reports.get(&owner).and_then(|report| report.trouble.as_ref());
        let has_no_data = trouble.is_some_and(|trouble| trouble.kind == TroubleKind::Lost);
        let is_gone = data_run.lost.is_some_and(|(lost, until)| lost == owner && Instant::now() < until);
        let has_copy =
            |node: &NodeId| world.index_of(*node).is_some_and(|index| data_run.check.copy_of(index).is_some());
        let promotable = ownership.standby.filter(has_copy);
        // Any other owner that is reported as lost or rolled back is a bug, and the run will not converge.
        if let Some(is_accepted) = data_run.accepts_rollback
            && is_reported_rolled_back(world, &ownership)
        {
            let node = if is_accepted { ownership.owner } else { promotable.unwrap_or(ownership.owner) };
            owners::propose(world, owners::ordering(DataOrder::Promote(node)));
        } else if is_gone || has_no_data && data_run.check.is_excused(owner) {
            let accepted = (has_no_data && data_run.is_quiet).then_some(ownership.owner);
            if let Some(node) = promotable.or(accepted) {
                owners::propose(world, owners::ordering(DataOrder::Promote(node)));
            }
        } else if data_run.is_quiet {
            for node in ownership.replaced.keys().filter(|node| !ownership.discarding.contains(node)) {
                data_run.check.allow_discard(world, world.index_of(*node).expect("the host exists"));
                owners::propose(world, owners::ordering(DataOrder::Discard(*node)));
            }
        }
    }

    pub(super) fn end_data_faults(&mut self) {
        let Some(data_run) = &mut self.data_run else { return };
        data_run.lost = None;
        data_run.is_quiet = true;
        self.world.data.thaw_early(0.0);
        for machine in &self.world.hosts {
            self.world.data.leave_free(machine.host, None);
            self.world.data.mend(machine.host);
        }
    }

    pub(super) fn data_has_settled(&self, since: Instant) -> Result<(), String> {
        self.data_run.as_ref().map_or(Ok(()), |data_run| data_run.check.has_settled(&self.world, since))
    }
}

fn is_reported_rolled_back(world: &World, ownership: &Ownership) -> bool {
    let reports = owners::archivist_reports(world);
    let mut receiver_reports = ownership.receivers().filter_map(|node| reports.get(&world.index_of(node)?));
    receiver_reports.any(|report| report.set_back_since == Some(ownership.since))
}
