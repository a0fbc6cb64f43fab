//! Tests declaring hosts off. The workload resumes without waiting for those hosts, but still waits for any other host.

use std::collections::BTreeSet;

use postroad_cluster::{
    command::Action,
    id::Role,
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        data::{DataOrder, TroubleKind},
        record::FailoverSpeed,
        restore::RestoreAction,
    },
};
use postroad_simulations::{
    checks::data::DataCheck,
    data::Harm,
    network::PathCondition,
    owners::{self, name},
    world::{HostPlan, World, host},
};
use tokio::time::{Instant, sleep};

use super::{A, B, C, Outage, Shop};
use crate::{
    restore::state,
    support::{run, seconds},
    workload::{AMS, FRA, PAR, change, cut},
};

/// A host that is neither a control node nor a relay.
const LON: usize = 3;

const NAMES: [&str; 4] = ["ams", "fra", "par", "lon"];

impl Shop {
    /// The cluster that `setup` would create from this many hosts. The data is on the first host in `on`, and a copy is
    /// on the second.
    async fn as_set_up(seed: u64, hosts: usize, on: &[usize]) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        for (index, name) in NAMES.into_iter().enumerate().take(hosts) {
            world.add(HostPlan { name, role: if index == LON { Role::Node } else { Role::Control } });
            world.run_containers(index);
        }
        world.init_cluster(AMS).await.unwrap();
        for index in FRA..hosts {
            world.join(index).await.unwrap();
            if index != LON {
                world.promote(index).await.unwrap();
            }
        }
        let mut shop = Self { world, check: DataCheck::default(), looked: Instant::now() };
        owners::add(&shop.world, owners::spec(&shop.world, on, false)).await.unwrap();
        shop.until("the workload runs", 30, |shop| shop.runs_on(on[0])).await;
        shop.stays("the workload keeps writing", 3, |shop| shop.runs_on(on[0])).await;
        shop.settles(on[0], on[1]).await;
        shop
    }

    pub(super) async fn declare_off(&self, hosts: &[usize]) {
        let state = state(&self.world);
        let nodes = hosts.iter().map(|index| state.node_by_name(&self.world.hosts[*index].name).unwrap().0);
        self.propose(Action::NodesOff { nodes: nodes.collect::<BTreeSet<_>>() }).await;
    }

    /// The first control node continues alone, as after `control recover`.
    async fn lose_two_control_nodes(&mut self) {
        for index in [AMS, FRA, PAR] {
            self.world.crash(index);
        }
        self.world.go_on_alone(AMS, &["fra", "par"]).await.unwrap();
        self.world.start(AMS).await.unwrap();
        let group = self.world.hosts[AMS].node.as_ref().unwrap().control().group().unwrap().clone();
        self.until("the node is the leader", 10, |_| group.is_leader()).await;
    }

    /// Replaces a host that was declared off with an empty host.
    pub(super) async fn replace(&mut self, lost: usize) {
        let node = state(&self.world).node_by_name(&self.world.hosts[lost].name).unwrap().0;
        let invitation = self.world.reenrolment(node, None).await.unwrap();
        self.world.hosts[lost].disk.replace();
        self.world.engines.reinstall(host(lost));
        self.harm(lost, Harm::DiskReplaced);
        // The new server has no files from a former owner, so it may receive copies.
        self.world.data.allow_discard(host(lost));
        self.world.reenrol(lost, invitation).await.unwrap();
        self.world.start(lost).await.unwrap();
        if self.world.hosts[lost].role == Role::Control {
            self.world.promote(lost).await.unwrap();
        }
    }
}

#[test]
fn last_of_three_hosts_runs_workload_and_regains_lease_with_new_hosts() {
    for (seed, on) in [(5_601, [AMS, FRA]), (5_602, [FRA, AMS])] {
        run(move || async move {
            let mut shop = Shop::as_set_up(seed, 3, &on).await;
            shop.lose_two_control_nodes().await;
            shop.declare_off(&[FRA, PAR]).await;
            if on[0] != AMS {
                shop.order(DataOrder::Promote(shop.id(AMS))).await;
            }
            shop.until("the workload runs on the survivor", 15, |shop| !shop.record().has_lease() && shop.runs_on(AMS))
                .await;
            assert!(shop.ownership().replaced.is_empty(), "{}", shop.describe());
            shop.set(|spec| spec.data.copy_every_seconds = Some(11)).await;
            let starts = shop.starts();

            // A declared host that boots again is rejected, and runs nothing.
            shop.world.start(FRA).await.unwrap();
            shop.stays("the workload stays on the survivor", 60, |shop| shop.runs_on(AMS)).await;
            shop.world.crash(FRA);

            for lost in [FRA, PAR] {
                shop.replace(lost).await;
            }
            let is_fenced = |shop: &Shop| shop.record().has_lease() && shop.record().unconfirmed().is_none();
            shop.until("the workload has a lease again", 90, is_fenced).await;
            shop.settles(AMS, FRA).await;
            assert_eq!(shop.starts(), starts);
        });
    }
}

#[test]
fn survivor_waits_for_longest_lease_unless_hosts_are_declared_off() {
    run(|| async {
        let mut shop = Shop::as_set_up(5_603, 3, &[AMS, FRA]).await;
        shop.lose_two_control_nodes().await;
        shop.stays("nothing starts", 38, |shop| shop.starts() == 1).await;
        shop.until("the workload runs on the survivor", 20, |shop| shop.runs_on(AMS)).await;
    });
}

/// The owner is in contact with its voters until they fail, and it has not been declared off. It may know of voters
/// that only the lost control nodes had agreed on, so no amount of waiting proves that it has stopped.
#[test]
fn waits_for_partitioned_host_until_it_returns_or_is_declared_off() {
    for seed in 5_610..5_614 {
        run(move || async move {
            let mut shop = Shop::as_set_up(seed, 4, &[LON, AMS]).await;
            shop.set(|spec| spec.failover = FailoverSpeed::Slow).await;
            shop.stays("the longer lease begins", 5 + seed % 4, |shop| shop.runs_on(LON)).await;
            cut(&shop.world, LON, &[AMS], true);
            shop.lose_two_control_nodes().await;
            shop.declare_off(&[FRA, PAR]).await;
            shop.order(DataOrder::Promote(shop.id(AMS))).await;
            assert!(shop.runs_on(LON), "{}", shop.describe());
            shop.stays("the standby waits", 70, |shop| !shop.runs_on(AMS)).await;
            let returns = seed % 2 == 0;
            if returns {
                cut(&shop.world, LON, &[AMS], false);
            } else {
                shop.declare_off(&[LON]).await;
            }
            // An owner that returns in time keeps its data, which is newer than the copy.
            let owner = if returns { LON } else { AMS };
            shop.until("the workload runs again", 90, |shop| shop.runs_on(owner)).await;
        });
    }
}

#[test]
fn replica_without_lease_is_replaced_only_after_its_host_is_declared_off() {
    run(|| async {
        let mut shop = Shop::as_set_up(5_620, 4, &[LON, AMS]).await;
        shop.lose_two_control_nodes().await;
        shop.declare_off(&[FRA, PAR]).await;
        shop.until("the workload runs without a lease", 30, |shop| !shop.record().has_lease() && shop.runs_on(LON))
            .await;
        shop.begin_outage(LON, Outage::Cut);
        shop.stays("the workload runs on the partitioned host", 60, |shop| shop.runs_on(LON)).await;
        let promotion = owners::ordering(DataOrder::Promote(shop.id(AMS)));
        assert_eq!(shop.world.propose(promotion).await.unwrap_err().code, code::DATA_OWNER_UNCERTAIN);
        shop.world.crash(LON);
        shop.declare_off(&[LON]).await;
        shop.order(DataOrder::Promote(shop.id(AMS))).await;
        shop.until("the workload runs on the standby", 15, |shop| shop.runs_on(AMS)).await;
    });
}

#[test]
fn owners_replacement_host_starts_nothing_and_overwrites_no_copy() {
    run(|| async {
        let mut shop = Shop::as_set_up(5_630, 3, &[FRA, AMS]).await;
        shop.interrupt(FRA, Outage::Crash).await;
        shop.declare_off(&[FRA]).await;
        let copy = shop.report(AMS).copy.map(|copy| copy.generation);
        shop.replace(FRA).await;
        shop.until("the data loss is detected", 30, |shop| shop.trouble(FRA) == Some(TroubleKind::Lost)).await;
        shop.stays("nothing starts", 40, |shop| shop.starts() == 1).await;
        assert_eq!(shop.report(AMS).copy.map(|copy| copy.generation), copy);
        shop.promote(AMS).await;
    });
}

#[test]
fn workload_without_standby_waits_for_restore_or_manual_start() {
    run(|| async {
        let mut shop = Shop::on_one_host(5_640).await;
        shop.world.crash(A);
        shop.declare_off(&[A]).await;
        shop.replace(A).await;
        // The check would mistake the start that the operator requests for silent data loss.
        sleep(seconds(30)).await;
        assert_eq!(shop.starts(), 1);
        change(&shop.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Start }).await;
        sleep(seconds(15)).await;
        assert!(shop.runs_on(A), "{}", shop.describe());
    });
}

#[test]
fn empty_node_can_replace_owner_only_after_owner_is_declared_off() {
    run(|| async {
        let mut shop = Shop::new(5_650).await;
        let action = RestoreAction::ChooseHost(shop.id(C));
        let choice = Action::Capability(WorkloadAction::Restore { name: name(), action }.into());
        shop.world.crash(A);
        shop.world.crash(B);
        assert_eq!(shop.world.propose(choice.clone()).await.unwrap_err().code, code::DATA_IN_THE_WAY);
        shop.declare_off(&[A, B]).await;
        shop.propose(choice).await;
        shop.until("the data loss is detected", 30, |shop| shop.trouble(C) == Some(TroubleKind::Lost)).await;
        shop.stays("nothing starts", 30, |shop| shop.starts() == 1).await;
    });
}
