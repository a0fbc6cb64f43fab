//! Simulates a workload with data on complete nodes. Every wait also checks all properties in `checks::data`.

use std::time::Duration;

use postroad_cluster::{
    command::Action,
    id::{NodeId, Role},
    workload::{
        WorkloadAction,
        archivist::view::{ArchivistReport, KeptKind},
        data::{ChangeStep, DataOrder, DataReport, DataRole, Ownership, TroubleKind},
        record::{WorkloadRecord, WorkloadSpec},
    },
};
use postroad_core::time::WallTime;
use postroad_simulations::{
    checks::data::DataCheck,
    data::{Harm, Image},
    network::PathCondition,
    owners::{self, name},
    world::{HostPlan, World, host},
};
use tokio::time::{Instant, sleep};

use crate::{
    support::{ms, seconds},
    workload::{AMS, FRA, PAR, change, cut},
};

mod accidents;
pub(crate) mod backups;
mod copier;
mod copies;
mod deleted_copies;
mod moments;
mod moves;
mod promotions;
mod recoveries;
mod restores;
mod standby;
mod switched_off;

/// The workload hosts, which come after the three relays.
const A: usize = 3;
const B: usize = 4;
const C: usize = 5;

/// How often a wait checks the properties.
const CHECK_INTERVAL: Duration = ms(500);

struct Shop {
    world: World,
    check: DataCheck,
    looked: Instant,
}

/// A kind of temporary host outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Crash,
    Cut,
}

impl Shop {
    /// A cluster without the workload. The first relay is a control node, and the other two have this role.
    async fn empty(seed: u64, relays: Role) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        for (name, role) in [("ams", Role::Control), ("fra", relays), ("par", relays)] {
            world.add(HostPlan { name, role });
        }
        for name in ["a", "b", "c"] {
            let index = world.add(HostPlan { name, role: Role::Node });
            world.run_containers(index);
        }
        world.init_cluster(AMS).await.unwrap();
        for index in FRA..=C {
            world.join(index).await.unwrap();
            if index <= PAR && relays == Role::Control {
                world.promote(index).await.unwrap();
            }
        }
        Self { world, check: DataCheck::default(), looked: Instant::now() }
    }

    /// A process that runs on `a`, with a copy on `b`. Its node list also includes `c`.
    async fn new(seed: u64) -> Self {
        Self::with(seed, Role::Relay, |_| {}).await
    }

    async fn with(seed: u64, relays: Role, edit: impl FnOnce(&mut WorkloadSpec)) -> Self {
        let mut shop = Self::empty(seed, relays).await;
        let mut spec = owners::spec(&shop.world, &[A, B, C], false);
        edit(&mut spec);
        owners::add(&shop.world, spec).await.unwrap();
        // The first copy may be made before the first write.
        shop.until("the workload runs", 30, |shop| shop.runs_on(A)).await;
        shop.stays("the workload keeps writing", 3, |shop| shop.runs_on(A)).await;
        shop.settles(A, B).await;
        shop.stays("the workload writes data after the last copy", 2, |shop| shop.runs_on(A)).await;
        shop
    }

    /// A process that may run only on `a`.
    async fn on_one_host(seed: u64) -> Self {
        let mut shop = Self::empty(seed, Role::Relay).await;
        owners::add(&shop.world, owners::spec(&shop.world, &[A], false)).await.unwrap();
        shop.until("the workload runs", 30, |shop| shop.runs_on(A)).await;
        shop.stays("the workload keeps writing", 3, |shop| shop.runs_on(A)).await;
        shop
    }

    fn id(&self, index: usize) -> NodeId {
        self.world.hosts[index].id.unwrap()
    }

    fn record(&self) -> WorkloadRecord {
        owners::record(&self.world).expect("the workload exists")
    }

    fn ownership(&self) -> Ownership {
        owners::ownership(&self.world).expect("the data has an owner")
    }

    fn step(&self) -> Option<ChangeStep> {
        self.ownership().change.map(|change| change.step)
    }

    fn report(&self, index: usize) -> DataReport {
        owners::reports(&self.world).remove(&index).unwrap_or_default()
    }

    fn archivist(&self, index: usize) -> ArchivistReport {
        owners::archivist_reports(&self.world).remove(&index).unwrap_or_default()
    }

    /// Returns the oldest copy of this kind that a host reports, and the files that restoring it would yield.
    fn reported_copy(&self, index: usize, kind: KeptKind) -> Option<(WallTime, Image)> {
        let copy = self.archivist(index).copies.into_iter().find(|copy| copy.kind == kind)?;
        Some((copy.taken, self.check.listed.files(host(index), copy.taken)?.clone()))
    }

    async fn await_copy(&mut self, index: usize, kind: KeptKind) -> (WallTime, Image) {
        self.until(&format!("host {index} reports {kind:?}"), 60, |shop| shop.reported_copy(index, kind).is_some())
            .await;
        self.reported_copy(index, kind).expect("the copy should still be reported")
    }

    fn trouble(&self, index: usize) -> Option<TroubleKind> {
        self.report(index).trouble.map(|trouble| trouble.kind)
    }

    fn runs_on(&self, index: usize) -> bool {
        self.world.data.place() == Some(host(index))
    }

    fn starts(&self) -> usize {
        self.world.data.starts(0).len()
    }

    /// Counts the starts that found different files than the previous run left.
    fn losses(&self) -> usize {
        self.world.data.starts(0).iter().filter(|start| start.loss.is_some()).count()
    }

    fn describe(&self) -> String {
        let place = self.world.data.place();
        let record = owners::record(&self.world);
        let agreed = record.map(|record| (record.ownership, record.lease));
        let age = self.world.age();
        format!(
            "seed {} at {age:?}: it runs on {place:?}\n{agreed:?}\n{:?}",
            self.world.seed,
            owners::reports(&self.world)
        )
    }

    async fn look(&mut self) {
        let findings = self.check.look(&self.world).await;
        assert!(findings.is_empty(), "{findings:?}\n{}", self.describe());
        self.looked = Instant::now();
    }

    async fn poll(&mut self, what: &str, limit: Duration, every: Duration, is: impl Fn(&Self) -> bool) -> Duration {
        let began = Instant::now();
        while !is(self) {
            assert!(began.elapsed() < limit, "timed out after {limit:?}: {what}\n{}", self.describe());
            sleep(every).await;
            if self.looked.elapsed() >= CHECK_INTERVAL {
                self.look().await;
            }
        }
        self.look().await;
        began.elapsed()
    }

    async fn until(&mut self, what: &str, limit: u64, is: impl Fn(&Self) -> bool) -> Duration {
        self.poll(what, seconds(limit), ms(100), is).await
    }

    /// Polls much more often, to catch a state that lasts for only a few messages.
    async fn catch(&mut self, what: &str, limit: u64, is: impl Fn(&Self) -> bool) -> Duration {
        self.poll(what, seconds(limit), ms(2), is).await
    }

    /// Asserts that a condition stays true for this many seconds.
    async fn stays(&mut self, what: &str, lasts: u64, is: impl Fn(&Self) -> bool) {
        let end = Instant::now() + seconds(lasts);
        self.until(what, lasts + 1, |shop| !is(shop) || Instant::now() >= end).await;
        assert!(is(self), "condition stopped holding: {what}\n{}", self.describe());
    }

    /// Waits until the workload runs on its owner, and the standby has reported a copy that was made after this call.
    async fn settles_anywhere(&mut self) {
        let since = Instant::now();
        self.until("the workload runs and has a fresh copy", 120, |shop| {
            shop.check.has_settled(&shop.world, since).is_ok()
        })
        .await;
        let is_reported = |shop: &Self| {
            let standby = shop.ownership().standby.and_then(|node| shop.world.index_of(node));
            standby.is_some_and(|index| shop.report(index).copy.is_some())
        };
        self.until("the standby reports its copy", 20, is_reported).await;
    }

    async fn settles(&mut self, owner: usize, standby: usize) {
        let wanted = (self.id(owner), Some(self.id(standby)));
        let is_agreed = |shop: &Self| {
            owners::ownership(&shop.world).is_some_and(|ownership| (ownership.owner, ownership.standby) == wanted)
        };
        self.until(&format!("host {owner} is the owner and host {standby} is the standby"), 120, is_agreed).await;
        self.settles_anywhere().await;
        assert!(is_agreed(self), "{}", self.describe());
    }

    async fn set(&self, edit: impl FnOnce(&mut WorkloadSpec)) {
        let mut known = owners::record(&self.world).unwrap();
        edit(&mut known.spec);
        let spec = Box::new(known.spec);
        let changed = Some(known.changed);
        change(&self.world, WorkloadAction::Put { name: name(), spec, changed }).await;
    }

    async fn propose(&self, action: Action) {
        self.world.propose(action).await.unwrap_or_else(|refusal| panic!("{refusal}\n{}", self.describe()));
    }

    async fn order(&self, order: DataOrder) {
        self.propose(owners::ordering(order)).await;
    }

    async fn begin_move(&self, to: usize) {
        self.propose(owners::moving(self.id(to))).await;
    }

    /// Waits until the owner has been unreachable for long enough, as the command does, and then orders the promotion.
    async fn begin_promotion(&mut self, to: usize) {
        self.stays("the owner does not change", 20, |shop| shop.step().is_none()).await;
        self.order(DataOrder::Promote(self.id(to))).await;
    }

    async fn promote(&mut self, to: usize) {
        self.begin_promotion(to).await;
        self.until("the workload runs on the promoted host", 90, |shop| shop.runs_on(to)).await;
    }

    /// Waits for the current change to finish. If it was aborted, returns the reason.
    async fn failure(&mut self) -> Option<String> {
        self.until("the change ends", 180, |shop| shop.step().is_none()).await;
        self.ownership().outcome.expect("a change has ended").failure
    }

    async fn discard(&mut self, index: usize) {
        self.until("the owner has recorded its role", 10, |shop| shop.ownership().is_recorded).await;
        self.check.allow_discard(&self.world, index);
        self.order(DataOrder::Discard(self.id(index))).await;
        self.until("the data is discarded", 30, |shop| shop.ownership().discarding.is_empty()).await;
    }

    async fn steps_down(&mut self, index: usize) {
        self.until("the old owner steps down", 60, |shop| shop.report(index).role == Some(DataRole::Replaced)).await;
    }

    fn harm(&mut self, index: usize, harm: Harm) {
        self.check.excuse(index);
        self.world.data.harm(host(index), harm);
    }

    fn begin_outage(&mut self, index: usize, outage: Outage) {
        match outage {
            Outage::Crash => self.world.crash(index),
            Outage::Cut => self.cut_off(index, true),
        }
    }

    /// Causes an outage during a change. If it hits the leader, the other control nodes notice only after an election.
    async fn interrupt(&mut self, index: usize, outage: Outage) {
        self.begin_outage(index, outage);
        self.stays("time passes", 5, |_| true).await;
    }

    async fn end_outage(&mut self, index: usize, outage: Outage) {
        match outage {
            Outage::Crash => self.world.start(index).await.unwrap(),
            Outage::Cut => self.cut_off(index, false),
        }
    }

    fn cut_off(&self, index: usize, is_cut: bool) {
        let others: Vec<usize> = (0..self.world.hosts.len()).filter(|other| *other != index).collect();
        cut(&self.world, index, &others, is_cut);
    }
}
