//! Tests ACME certificate orders on complete nodes, with a failing CA and changing leaders.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    certificate::{
        CertificateAction,
        record::{FailureCause, HostRecord},
    },
    command::Action,
    id::Role,
    state::ClusterState,
};
use postroad_core::recording::RecordingFile;
use postroad_simulations::{
    checks::certificates::CertificateCheck,
    network::PathCondition,
    orders::{AuthorityFault, NAMES, Site},
    recording::play,
    scenario::Scenario,
    world::{HostPlan, World, host, is_control},
};
use tokio::time::sleep;

use crate::support::{run, seconds};

const ORDERER: &str = "node/orderer";
const SHOP: &str = "shop.test";

struct Fleet {
    world: World,
    site: Site,
    check: CertificateCheck,
}

impl Fleet {
    /// Creates three control nodes and two plain nodes, and waits until each name has its certificate.
    async fn new(seed: u64, lifetime: Duration) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        for (index, name) in ["ams", "fra", "par", "nyc", "web"].into_iter().enumerate() {
            world.add(HostPlan { name, role: if is_control(index) { Role::Control } else { Role::Node } });
        }
        let site = Site::new(&mut world, lifetime);
        world.init_cluster(0).await.unwrap();
        for index in 1..world.hosts.len() {
            world.join(index).await.unwrap();
            if is_control(index) {
                world.promote(index).await.unwrap();
            }
        }
        Site::open(&world).await.unwrap();
        let mut fleet = Self { world, site, check: CertificateCheck::default() };
        fleet.until("the first certificates", 20, |fleet| fleet.all_hold(1)).await;
        fleet
    }

    /// Advances second by second until a condition holds. No certificate may ever expire here, whatever the fault.
    async fn until(&mut self, what: &str, limit_seconds: u64, is: impl Fn(&Self) -> bool) {
        for _ in 0..limit_seconds {
            self.site.serve(&self.world);
            assert_eq!(self.check.look(&self.site, false), [], "{what}");
            let now = self.site.authority.now();
            assert!(self.site.held.values().flatten().all(|held| held.expires > now), "{what}: {:?}", self.site.held);
            if is(self) {
                return;
            }
            sleep(seconds(1)).await;
        }
        panic!("timed out after {limit_seconds} s: {what}\n{:#?}", self.state().certificates);
    }

    /// Whether at least `count` certificates were issued for each name, and its nodes have the latest.
    fn all_hold(&self, count: usize) -> bool {
        NAMES.iter().all(|(name, _)| self.holds(name, count))
    }

    fn holds(&self, name: &str, count: usize) -> bool {
        let issued = self.site.authority.issued(name);
        let mut held = self.site.held.iter().filter(|((held_name, _), _)| *held_name == name);
        issued.len() >= count && held.all(|(_, held)| held.map(|held| held.starts) == issued.last().copied())
    }

    fn state(&self) -> Arc<ClusterState> {
        let members = self.world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
        members.map(postroad_raft::Consensus::state).max_by_key(|state| state.version).unwrap()
    }

    fn shop(&self) -> HostRecord {
        self.state().certificates.hosts[SHOP].clone()
    }

    async fn renew(&self, name: &str) {
        let action = CertificateAction::Renew { host: name.to_owned() };
        self.world.propose(Action::Capability(action.into())).await.unwrap();
    }

    async fn shop_is_renewed(&mut self) {
        let count = self.site.authority.issued(SHOP).len() + 1;
        self.renew(SHOP).await;
        self.until("a new certificate", 20, |fleet| fleet.holds(SHOP, count)).await;
    }

    /// Starts a validation that lasts for `takes`, and returns the leader that is waiting for it.
    async fn validating(&mut self, takes: Duration) -> usize {
        self.site.authority.fail(AuthorityFault::SlowValidation, takes);
        self.renew(SHOP).await;
        self.until("a validation", 10, |fleet| fleet.site.authority.is_validating()).await;
        self.world.leader().unwrap()
    }

    fn turns(&self) -> Vec<u64> {
        let nodes = self.world.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.filter_map(|node| node.registry().replayable(ORDERER)).map(|(_, last)| last).collect()
    }
}

#[test]
fn renewals_survive_outage_and_leak_no_key_into_recordings() {
    run(|| async {
        let mut fleet = Fleet::new(701, seconds(80)).await;
        fleet.site.authority.fail(AuthorityFault::Outage, seconds(45));
        fleet.until("a failure", 50, |fleet| fleet.state().certificates.failed_at.0 > 0).await;
        fleet.until("the renewals", 40, |fleet| fleet.all_hold(2)).await;
        let issued = NAMES.map(|(name, _)| fleet.site.authority.issued(name).len());
        assert_eq!((issued, fleet.site.authority.accounts()), ([2, 2], (1, 1)));

        let registry = fleet.world.hosts[fleet.world.leader().unwrap()].node.as_ref().unwrap().registry();
        let (_, last) = registry.replayable(ORDERER).unwrap();
        let file = registry.recording(ORDERER, last).unwrap().unwrap();
        let played = play(&file).unwrap();
        assert_eq!(played.difference, None);
        let journal = serde_json::to_string(&registry.journal(ORDERER, usize::MAX).unwrap()).unwrap();
        let shown = played.lines.concat() + &journal;
        assert!(shown.contains("Store"), "{shown}");
        for key in fleet.site.authority.keys() {
            assert!(!shown.contains(&key) && !file.bytes.contains(&RecordingFile::to_hex(key.as_bytes())));
        }

        // Unrelated log entries do not wake the actors.
        let before = fleet.turns();
        fleet.world.token(Role::Node, seconds(60)).await.unwrap();
        sleep(seconds(10)).await;
        assert_eq!((before.len(), fleet.turns()), (3, before));
    });
}

#[test]
fn each_failure_is_explained_and_the_next_order_succeeds() {
    run(|| async {
        let mut fleet = Fleet::new(702, seconds(86_400)).await;
        for (fault, lasts, cause, words, pause) in [
            (AuthorityFault::Outage, 2, FailureCause::Authority, "was not reached", 5),
            (AuthorityFault::RateLimit, 200, FailureCause::RateLimit, "rateLimited", 199),
            (AuthorityFault::SlowValidation, 95, FailureCause::Authority, "did not end within 90 s", 120),
        ] {
            fleet.site.authority.fail(fault, seconds(lasts));
            fleet.renew(SHOP).await;
            fleet.until(words, 100, |fleet| fleet.shop().failures > 0).await;
            let shop = fleet.shop();
            let failed_at = fleet.state().certificates.failed_at;
            assert!(
                shop.last_error.as_ref().is_some_and(|error| error.0 == cause && error.1.contains(words)),
                "{shop:?}"
            );
            assert_eq!(shop.retry_at.since(failed_at).as_secs(), pause, "{shop:?}");
            fleet.site.authority.fail(fault, Duration::ZERO);
            fleet.shop_is_renewed().await;
        }
        fleet.site.authority.fail(AuthorityFault::BadNonces, seconds(20));
        fleet.shop_is_renewed().await;
    });
}

#[test]
fn replaces_deactivated_or_retired_account_and_retries_order_after_actor_failure() {
    run(|| async {
        let mut fleet = Fleet::new(703, seconds(86_400)).await;
        fleet.site.authority.fail(AuthorityFault::Deactivation, seconds(1));
        fleet.shop_is_renewed().await;
        assert_eq!(fleet.site.authority.accounts(), (1, 2));

        fleet.validating(seconds(5)).await;
        Site::enable(&fleet.world, false).await.unwrap();
        fleet.until("the order is abandoned", 3, |fleet| !fleet.site.authority.is_validating()).await;
        Site::enable(&fleet.world, true).await.unwrap();
        fleet.until("the order is placed again", 20, |fleet| fleet.holds(SHOP, 3)).await;
        assert_eq!(fleet.site.authority.accounts(), (1, 3));

        let leader = fleet.validating(seconds(5)).await;
        assert_eq!(fleet.world.hosts[leader].node.as_ref().unwrap().registry().fail(ORDERER, "a test"), Some(true));
        fleet.until("the restarted actor ends its order", 3, |fleet| fleet.shop().failures == 1).await;
        fleet.shop_is_renewed().await;
    });
}

#[test]
fn certificate_is_renewed_in_time_despite_leader_loss_during_order() {
    run(|| async {
        // Half of this lifetime is just enough for the lease of the lost order and the backoff after it.
        let mut fleet = Fleet::new(704, seconds(540)).await;
        fleet.site.authority.fail(AuthorityFault::SlowValidation, seconds(400));
        fleet.until("a renewal", 280, |fleet| fleet.site.authority.is_validating()).await;
        // The old leader continues its order while the others elect a new leader.
        let leader = fleet.world.leader().unwrap();
        for other in (0..fleet.world.hosts.len()).filter(|other| *other != leader) {
            for (from, to) in [(leader, other), (other, leader)] {
                fleet.world.fabric.set(host(from), host(to), PathCondition { cut: true, ..PathCondition::default() });
            }
        }
        fleet.until("the order is abandoned", 95, |fleet| !fleet.site.authority.is_validating()).await;
        fleet.site.authority.fail(AuthorityFault::SlowValidation, Duration::ZERO);
        fleet.until("the next leader ends the order", 40, |fleet| fleet.state().certificates.failed_at.0 > 0).await;
        fleet.world.fabric.heal();
        fleet.until("the renewals", 140, |fleet| fleet.all_hold(2)).await;
        assert_eq!(fleet.site.authority.accounts(), (1, 1));
    });
}

#[test]
fn random_certificate_orders_keep_invariants_and_are_deterministic() {
    let seeds = std::env::var("ORDER_SEEDS").map_or(1, |count| count.parse().unwrap());
    let drawn = (1..).map(|seed| Scenario { flows: 0, ..Scenario::draw(seed, None) });
    for (number, scenario) in drawn.filter(|scenario| scenario.orders.is_some()).take(seeds).enumerate() {
        let report = postroad_simulations::run::run(&scenario, false);
        assert!(report.is_good(), "{report}");
        if number == 0 {
            assert_eq!(postroad_simulations::run::run(&scenario, false).event_log.hash, report.event_log.hash);
        }
    }
}
