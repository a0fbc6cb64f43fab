//! Generates random histories of deploys, backups and accidents, loses hosts, and then runs the decisions of `recover`.
//!
//! | Invariant       | What must hold                                                                        |
//! |-----------------|---------------------------------------------------------------------------------------|
//! | `restorable`    | Every restore point that is offered yields the files of one point in time.            |
//! | `newest-good`   | The newest restore point without an open alert is used, and the start has its files.  |
//! | `runs-afterward`| The workload runs again, with the revision that wrote a backup's data.                |

use std::collections::BTreeMap;

use postroad_actors::control::secrets;
use postroad_api::{
    recovery::{Action, LostHosts, Now, Order, Phase, WorkloadRecovery},
    restore_points::{Objection, RestorePoints},
    status::workload::{
        WorkloadStatus,
        restore::{Moment, MomentKind},
    },
    types::backups::ListedBackup,
};
use postroad_cluster::{
    command::{Action as Command, Outcome},
    id::{NodeId, Role},
    mutation::{RecoveryFault, break_recoveries},
    workload::{
        WorkloadAction,
        archivist::view::KeptKind,
        container::ContainerKind,
        data::DataOrder,
        record::{ProgramSpec, WorkloadSpec},
        restore::{RestoreAction, RestoreOrder, RestoreSource},
        secret::{SecretAction, SecretTarget, SecretUse},
    },
};
use postroad_core::{
    level::Level,
    time::{Clock as _, WallTime},
};
use postroad_simulations::{
    data::{Edit, Image},
    owners::{self, name},
    replicas::SimProgram,
    world::host,
};
use postroad_trust::SecretValue;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::Instant;

use super::{A, AMS, B, Shop, backups::LATE};
use crate::{support::run, workload::change};

/// The name of a violated invariant, and the details.
type Violation = (&'static str, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Deploys(u32),
    Backup,
    /// Time passes, during which a standby receives copies.
    Copies,
    Deletion,
    FullStandby,
    /// The storage loses a pack file, and the next backup's check detects the loss.
    LostPack,
}

#[derive(Clone, Debug)]
struct History {
    seed: u64,
    has_standby: bool,
    events: Vec<Event>,
    lost: Vec<usize>,
    /// Whether the lost hosts are replaced.
    has_new_hosts: bool,
}

impl History {
    fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let has_standby = rng.random_ratio(2, 3);
        let mut events = Vec::new();
        for _ in 0..rng.random_range(2..7) {
            let event = match rng.random_range(0..12) {
                0 => Event::Deploys(12),
                1..=3 => Event::Deploys(rng.random_range(1..3)),
                4..=6 => Event::Backup,
                7 => Event::Copies,
                8 | 9 => Event::Deletion,
                10 if has_standby => Event::FullStandby,
                _ => Event::LostPack,
            };
            if event != Event::Deletion || !events.contains(&event) {
                events.push(event);
            }
        }
        let lost = if has_standby && rng.random_ratio(1, 4) { vec![A, B] } else { vec![A] };
        let needs_new_hosts = !has_standby || lost.len() == 2 || events.contains(&Event::FullStandby);
        Self { seed, has_standby, events, lost, has_new_hosts: needs_new_hosts || rng.random_bool(0.5) }
    }
}

/// What really happened, which the recovery is judged against.
#[derive(Default)]
struct GroundTruth {
    deleted: Option<WallTime>,
    /// The images that were running during each backup.
    images: BTreeMap<WallTime, Vec<String>>,
}

fn images_of(program: &ProgramSpec) -> Vec<String> {
    program
        .containers
        .iter()
        .flat_map(|containers| containers.images.values())
        .map(|image| image.digest.clone())
        .collect()
}

impl Shop {
    fn now(&self) -> WallTime {
        self.world.hosts[AMS].clock.wall()
    }

    fn status(&self) -> WorkloadStatus {
        owners::statuses(&self.world).unwrap().remove(0)
    }

    /// Gives a program new images that exist only on the owner, as `--build` does.
    fn build_images(&self, program: &mut ProgramSpec, version: u32) {
        let built = SimProgram::good(&format!("v{version}"), None).contained(ContainerKind::Compose);
        let containers = program.containers.as_mut().unwrap();
        containers.images = built.containers.unwrap().images;
        containers.pinned_on = Some(self.id(A));
        for image in containers.images.values_mut() {
            image.upstream = None;
        }
        self.world.engines.withdraw(program);
        self.world.engines.build(host(A), program);
    }

    async fn await_rollout(&mut self) {
        let has_ended = |shop: &Self| shop.record().history.rollout().is_some_and(|last| !last.state.is_under_way());
        self.until("the rollout ends", 120, |shop| has_ended(shop) && shop.runs_on(A)).await;
    }

    /// Gives the secret `token` a new value.
    async fn set_secret(&self) {
        let control = self.world.control().expect("a control node runs").control();
        let sealed = secrets::seal(control, &SecretValue::new(b"hush".to_vec())).await.unwrap();
        let action = SecretAction::Set { name: "token".parse().unwrap(), sealed, is_text: true };
        change(&self.world, WorkloadAction::Secret(action)).await;
    }

    async fn with_own_images(seed: u64, on: &[usize]) -> Self {
        let mut shop = Self::empty(seed, Role::Relay).await;
        let mut spec = WorkloadSpec { prove_after_seconds: Some(1), ..owners::spec(&shop.world, on, true) };
        shop.build_images(&mut spec.program, 1);
        shop.set_secret().await;
        spec.program
            .secrets
            .push(SecretUse::newest("token".parse().unwrap(), SecretTarget::Variable("TOKEN".to_owned())));
        owners::add(&shop.world, spec).await.unwrap();
        shop.await_rollout().await;
        if on.len() > 1 {
            shop.settles(A, B).await;
        }
        shop
    }

    /// Waits for the requested backup to succeed or fail.
    async fn await_backup_attempt(&mut self, truth: &mut GroundTruth) {
        self.until("the backup ends", 240, |shop| shop.backup_log().requested.is_none()).await;
        let newest = self.world.data.backups(Some(&name())).pop().expect("a backup was uploaded");
        truth.images.insert(newest.taken, images_of(&self.record().spec.program));
    }

    async fn apply_event(&mut self, event: Event, truth: &mut GroundTruth) {
        match event {
            Event::Deploys(count) => {
                for _ in 0..count {
                    let version = self.record().history.newest + 1;
                    self.set(|spec| self.build_images(&mut spec.program, version)).await;
                    self.await_rollout().await;
                }
            }
            Event::Backup | Event::LostPack => {
                if event == Event::LostPack {
                    self.world.data.lose_pack(Some(&name()));
                }
                self.request_backup().await;
                self.await_backup_attempt(truth).await;
            }
            Event::Copies => self.stays("the workload runs", 25, |shop| shop.runs_on(A)).await,
            Event::Deletion => {
                self.world.data.edit(host(A), &[Edit::RemoveAll]);
                truth.deleted = Some(self.now());
            }
            Event::FullStandby => self.world.data.leave_free(host(B), Some(0)),
        }
    }

    async fn list_backups(&self, index: usize) -> Result<Vec<ListedBackup>, String> {
        let node = self.world.hosts[index].node.as_ref().ok_or("the host is down")?;
        let snapshots = node.components().workload.backup_snapshots(&name()).await.map_err(|error| error.reason)?;
        let mut listed = Vec::new();
        for snapshot in snapshots {
            listed.push(ListedBackup { snapshot: snapshot.id, taken: snapshot.taken, ..ListedBackup::default() });
        }
        Ok(listed)
    }

    fn index_named(&self, node: &str) -> usize {
        self.world.hosts.iter().position(|host| host.name.as_str() == node).expect("the node exists")
    }

    /// The files that a restore point really yields.
    fn files_of(&self, point: &Moment) -> Option<Image> {
        if let Some(node) = &point.node {
            return self.check.listed.files(host(self.index_named(node)), point.taken).cloned();
        }
        let backup = self.world.data.backups(Some(&name())).into_iter().rfind(|backup| backup.taken == point.taken)?;
        (!backup.is_incomplete).then_some(backup.files)
    }

    /// Checks that all offered restore points are restorable, and returns the one that the recovery should use.
    fn expected_point(
        &self,
        listed: &[ListedBackup],
        truth: &GroundTruth,
    ) -> Result<Option<(Moment, Image)>, Violation> {
        let status = self.status();
        let mut points = RestorePoints::of_copies(&status);
        points.add_listed_backups(listed, self.now());
        let has_alert = status.kept_copies.iter().any(|copy| copy.kind == MomentKind::BeforeDeletion)
            || status.backup.as_ref().is_some_and(|backups| backups.held.is_some());
        let mut usable = Vec::new();
        for point in points.all.iter().filter(|point| points.objection(point) != Some(Objection::Damaged)) {
            let files = self.files_of(point).ok_or_else(|| ("restorable", format!("{point:?} is offered")))?;
            usable.push((point.clone(), files));
        }
        let is_good = |point: &Moment| !has_alert || truth.deleted.is_none_or(|deleted| point.taken <= deleted);
        Ok(usable.iter().find(|(point, _)| is_good(point)).or(usable.first()).cloned())
    }

    /// Translates an order as the API does.
    fn command_for(&self, order: &Order) -> Command {
        let node = |name: &str| -> NodeId { self.id(self.index_named(name)) };
        let action = match order {
            Order::Promote { standby, .. } => return owners::ordering(DataOrder::Promote(node(standby))),
            Order::UseRevision(revision) => RestoreAction::UseRevision(*revision),
            Order::ChooseHost(chosen) => RestoreAction::ChooseHost(node(chosen)),
            Order::Restore { point, host: target, takes_over } => {
                let source = match (&point.snapshot, &point.node) {
                    (Some(snapshot), _) => RestoreSource::Backup { snapshot: snapshot.clone() },
                    (None, holder) => RestoreSource::Copy { node: node(holder.as_ref().expect("a copy has a host")) },
                };
                if let Some(files) = self.files_of(point) {
                    self.world.data.allow_restore(host(self.index_named(target)), files);
                }
                let order = RestoreOrder { taken: point.taken, source, directory: None };
                if *takes_over {
                    RestoreAction::BeginOnStandby(node(target), order)
                } else {
                    RestoreAction::Begin(order)
                }
            }
        };
        Command::Capability(WorkloadAction::Restore { name: name(), action }.into())
    }

    /// Drives one phase as `postroad recover` does.
    async fn recover(&mut self, recovery: &mut WorkloadRecovery, lost: &LostHosts, phase: Phase) -> Result<(), String> {
        let started = Instant::now();
        recovery.start_phase();
        loop {
            let now = Now { wall: self.now(), elapsed: started.elapsed() };
            match recovery.advance(&self.status(), lost, phase, now) {
                Action::Done => return Ok(()),
                Action::Failed(reason) => return Err(reason),
                Action::Wait => {}
                Action::ListBackups(node) => recovery.listed(self.list_backups(self.index_named(&node)).await, now),
                Action::Send(order) => match self.world.propose(self.command_for(&order)).await {
                    Ok(Outcome::Done { version }) => recovery.accepted(order, version.0, now),
                    Ok(other) => panic!("{order:?}: {other:?}"),
                    Err(refusal) => recovery.rejected(refusal.to_string(), now),
                },
            }
            self.stays("time passes", 1, |_| true).await;
        }
    }
}

async fn recover_after(history: &History) -> Result<(), Violation> {
    let mut shop = Shop::with_own_images(history.seed, if history.has_standby { &[A, B] } else { &[A] }).await;
    let mut truth = GroundTruth::default();
    shop.set_backups(LATE).await;
    shop.await_backup_attempt(&mut truth).await;
    for event in &history.events {
        shop.apply_event(*event, &mut truth).await;
    }
    shop.set_secret().await;
    shop.await_rollout().await;
    let secrets = shop.record().spec.program.secrets;
    let listed = shop.list_backups(A).await.unwrap();

    for index in &history.lost {
        shop.world.crash(*index);
    }
    shop.world.data.leave_free(host(B), None);
    shop.stays("the hosts become unreachable", 20, |_| true).await;
    let expected = shop.expected_point(&listed, &truth)?;
    let starts = shop.starts();

    shop.declare_off(&history.lost).await;
    let nodes: Vec<String> = history.lost.iter().map(|index| shop.world.hosts[*index].name.to_string()).collect();
    let unreplaced = if history.has_new_hosts { Vec::new() } else { nodes.clone() };
    let lost = LostHosts { nodes, unreplaced, level: Level::NEWEST };
    let mut recovery = WorkloadRecovery::default();
    // As in the command, only the last phase decides the result.
    _ = shop.recover(&mut recovery, &lost, Phase::BeforeNewHosts).await;
    for index in history.lost.iter().filter(|_| history.has_new_hosts) {
        shop.replace(*index).await;
    }
    let result = shop.recover(&mut recovery, &lost, Phase::AfterNewHosts).await;

    let Some((point, files)) = expected else {
        let has_stayed_down = result.is_err() && shop.starts() == starts;
        return if has_stayed_down { Ok(()) } else { Err(("restorable", "it started without any data".to_owned())) };
    };
    let used = recovery.restore_point().map(|used| &used.id);
    if used != Some(&point.id) {
        return Err(("newest-good", format!("{used:?} was used instead of {point:?}: {result:?}")));
    }
    result.map_err(|reason| ("runs-afterward", reason))?;
    let difference = shop.world.data.starts(starts)[0].files.difference(&files);
    if !difference.is_empty() {
        return Err(("newest-good", format!("it started on other files than those of {point:?}: {difference}")));
    }
    let program = shop.record().spec.program;
    if point.kind == MomentKind::Backup && truth.images.get(&point.taken) != Some(&images_of(&program)) {
        return Err(("runs-afterward", format!("{program:?} runs on {point:?}")));
    }
    if program.secrets != secrets {
        return Err(("runs-afterward", "it has returned to an earlier value of its secret".to_owned()));
    }
    Ok(())
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    for history in seeds.map(History::draw) {
        println!("{history:?}");
        run(move || async move { assert_eq!(recover_after(&history).await, Ok(()), "{history:?}") });
    }
}

#[test]
fn random_histories_with_odd_seeds_are_recovered() {
    check_seeds((1..=40).step_by(2));
}

#[test]
fn random_histories_with_even_seeds_are_recovered() {
    check_seeds((2..=40).step_by(2));
}

#[test]
fn each_invariant_finds_an_injected_bug() {
    for (fault, has_standby, events, invariant) in [
        (RecoveryFault::DamageIgnored, true, &[Event::LostPack][..], "restorable"),
        (RecoveryFault::CopyPreferred, true, &[Event::FullStandby, Event::Copies, Event::Backup], "newest-good"),
        (RecoveryFault::RevisionPruned, false, &[Event::Deploys(15)], "runs-afterward"),
    ] {
        for fault in [None, Some(fault)] {
            let history =
                History { seed: 9_600, has_standby, events: events.to_vec(), lost: vec![A], has_new_hosts: true };
            run(move || async move {
                break_recoveries(fault);
                let violation = recover_after(&history).await.err();
                break_recoveries(None);
                assert_eq!(violation.as_ref().map(|(name, _)| *name), fault.map(|_| invariant), "{violation:?}");
            });
        }
    }
}

#[test]
fn a_standby_restores_its_copies_without_the_owner_and_never_starts_on_other_data() {
    for kind in [KeptKind::Earlier, KeptKind::Newest] {
        run(move || async move {
            let mut shop = Shop::new(9_601).await;
            let earlier = shop.await_copy(B, KeptKind::Earlier).await;
            shop.world.crash(A);
            shop.stays("the owner becomes unreachable", 20, |_| true).await;
            let (taken, files) = if kind == KeptKind::Earlier { earlier } else { shop.await_copy(B, kind).await };
            shop.world.data.allow_restore(host(B), files.clone());
            let order = RestoreOrder { taken, source: RestoreSource::Copy { node: shop.id(B) }, directory: None };
            shop.order_restore(RestoreAction::BeginOnStandby(shop.id(B), order)).await;
            shop.until("the workload runs on the standby", 120, |shop| shop.runs_on(B)).await;
            assert_eq!(shop.world.data.starts(1)[0].files.difference(&files), "");

            shop.world.start(A).await.unwrap();
            shop.steps_down(A).await;
            assert_eq!(shop.starts(), 2);
        });
    }
}

#[test]
fn owner_returning_in_time_keeps_its_data_and_aborts_the_restore() {
    run(|| async {
        let mut shop = Shop::new(9_602).await;
        let (taken, _) = shop.await_copy(B, KeptKind::Earlier).await;
        let order = RestoreOrder { taken, source: RestoreSource::Copy { node: shop.id(B) }, directory: None };
        shop.order_restore(RestoreAction::BeginOnStandby(shop.id(B), order)).await;
        assert!(shop.restore_result().await.is_err());
        shop.settles(A, B).await;
        assert_eq!(shop.losses(), 0);
    });
}

#[test]
fn held_copy_survives_cancelling_restore_and_accepting_new_owners_files() {
    run(|| async {
        let mut shop = Shop::new(9_603).await;
        shop.world.data.edit(host(A), &[Edit::RemoveAll]);
        let (taken, files) = shop.await_copy(B, KeptKind::BeforeDeletion).await;
        shop.world.crash(A);
        shop.stays("the owner becomes unreachable", 20, |_| true).await;
        let order = RestoreOrder { taken, source: RestoreSource::Copy { node: shop.id(B) }, directory: None };
        shop.order_restore(RestoreAction::BeginOnStandby(shop.id(B), order)).await;
        shop.catch("the standby becomes the owner", 60, |shop| shop.ownership().owner == shop.id(B)).await;
        shop.order_restore(RestoreAction::Cancel).await;
        shop.promote(B).await;
        shop.stays("the workload keeps writing", 20, |shop| shop.runs_on(B)).await;
        let listed = shop.world.data.restore_listed(host(B)).await.unwrap();
        let held = listed.into_iter().find(|listed| listed.copy.taken == taken).expect("the copy is still held");
        assert_eq!(held.files.unwrap().difference(&files), "");
    });
}
