//! Tests the configuration agent and media balancers on complete nodes. No media is sent. The tests tell each balancer
//! what its relay sessions would observe, and ask it where it would place a request.

mod fleet;
mod hostile;

use postroad_cluster::media::{
    balancer::Unplaced,
    limits::MAX_AGE_SECONDS,
    table::{Mode, Table},
};
use postroad_simulations::{
    network::PathCondition,
    world::{CONTROLS, host},
};
use rand::RngExt;

use self::fleet::{FIRST, MediaFleet, name};
use crate::support::{cases, ms, run, seconds};

const HOUR_MS: i64 = 3_600_000;

/// Two operators publish concurrently, each on a random control node. One table in four equals the first table.
fn race(fleet: &mut MediaFleet) {
    for _ in 0..2 {
        let table = Table { hash_fields: fleet.world.rng.random_range(1..=4), ..fleet.table.clone() };
        let control = fleet.world.rng.random_range(0..CONTROLS);
        fleet.publish(control, table);
    }
}

/// Adds slow and lossy paths and clock skew. Some balancers reach no control node, or only the one that lags.
fn disturb(fleet: &mut MediaFleet, lagging: usize) {
    for index in fleet.balancers() {
        let rng = &mut fleet.world.rng;
        fleet.world.hosts[index].clock.set_wall_ahead(rng.random_range(-6..=6) * HOUR_MS);
        for control in 0..CONTROLS {
            let delay = ms(rng.random_range(1..600));
            let bad =
                PathCondition { delay, jitter: delay / 2, loss: 0.05, duplicate: 0.1, ..PathCondition::default() };
            fleet.world.fabric.set(host(control), host(index), bad);
            fleet.world.fabric.set(host(index), host(control), PathCondition { delay: ms(5), ..bad });
        }
        match index % 10 {
            0 => fleet.cut(index, 0..CONTROLS),
            1 => fleet.cut(index, (0..CONTROLS).filter(|control| *control != lagging)),
            _ => {}
        }
    }
}

/// For five seconds, publishes competing tables and cuts the power of balancers, half of the time during a write.
async fn churn(fleet: &mut MediaFleet) {
    for round in 0..4 {
        let balancers = fleet.balancers();
        let index = fleet.world.rng.random_range(balancers);
        if round % 2 == 0 {
            race(fleet);
            fleet.world.hosts[index].disk.stop_at(Some(fleet.world.rng.random_range(1..8)));
            fleet.losing_power = Some(index);
        }
        fleet.pass(ms(1_250)).await;
        fleet.reboot(index).await;
    }
}

// The fleet continuously checks that no balancer returns to an older version, that none uses stale health data, and
// that all balancers with the same version place requests identically.
// CA-10 is covered by six tests: balancers that agree (here); pins; a removal; the bound; subscribe, announce and
// fetch; publish.
#[test]
fn fifty_balancers_never_use_older_version_or_stale_health() {
    for (seed, mode) in [(1, Mode::Proxy), (2, Mode::Redirect), (3, Mode::Redirect)].into_iter().take(cases(2, 3)) {
        run(move || async move {
            let mut fleet = MediaFleet::new(seed, 50, Table { mode, max_age_seconds: 15, ..Table::default() }).await;
            let leader = fleet.leader();
            let lagging = (leader + 1) % CONTROLS;
            disturb(&mut fleet, lagging);
            fleet.world.hosts[lagging].clock.set_wall_ahead(if seed % 2 == 0 { 3 * HOUR_MS } else { -3 * HOUR_MS });
            fleet.cut(lagging, (0..CONTROLS).filter(|other| *other != lagging));
            fleet.set_dead(&["c"]);
            churn(&mut fleet).await;
            fleet.set_dead(&["a", "c"]);
            churn(&mut fleet).await;
            churn(&mut fleet).await;
            fleet.pass(seconds(2)).await;
            assert!((25..=40).contains(&fleet.placing()), "seed {seed}: {} balancers are placing", fleet.placing());

            race(&mut fleet);
            tokio::time::sleep(ms(seed)).await;
            fleet.world.crash(leader);
            fleet.heal();
            disturb(&mut fleet, lagging);
            fleet.set_dead(&["a"]);
            churn(&mut fleet).await;
            churn(&mut fleet).await;

            fleet.world.start(leader).await.unwrap();
            fleet.heal();
            fleet.set_dead(&[]);
            fleet.settle().await;
            assert!(fleet.agent().versions.len() > 8, "seed {seed}: few versions were published");
        });
    }
}

// CA-6
// CA-4 is covered by two tests: the balancer's own status (here); its report and metrics.
#[test]
fn partitioned_balancer_rejects_requests_and_is_reported_as_slowest() {
    run(|| async {
        let mut fleet = MediaFleet::new(4, 3, Table::default()).await;
        fleet.pass(seconds(5)).await;
        let first = fleet.agent().versions.remove(0);
        let before = first.version;
        fleet.cut(FIRST, 0..CONTROLS);
        fleet.publish(0, Table { hash_fields: 1, ..fleet.table.clone() });
        fleet.pass(seconds(17)).await;
        assert_eq!(fleet.placing(), 3);
        fleet.pass(seconds(13)).await;
        assert!(matches!(fleet.place(FIRST), Err(Unplaced::Stale { .. })) && fleet.placing() == 2);

        let status = fleet.status(FIRST);
        let problem = status
            .problems
            .iter()
            .find(|problem| problem.code == "MEDIA_BALANCER_REFUSES")
            .expect("the problem should be reported");
        assert!(problem.message.contains("the limit is 30 s"), "{problem:?}");
        assert!(status.media.is_some_and(|media| media.version == Some(before) && media.age_ms >= Some(30_000)));
        let agent = fleet.agent();
        assert_eq!(agent.balancers.iter().map(|balancer| balancer.is_silent).collect::<Vec<_>>(), [true, false, false]);
        assert_eq!((agent.versions[0].used_by.len(), &agent.versions[0].slowest), (2, &None));
        assert!((5_000..20_000).contains(&(agent.versions[0].at.0 - first.at.0)), "{:?}", agent.versions);

        fleet.heal();
        fleet.settle().await;
        fleet.pass(seconds(8)).await;
        fleet.world.crash(fleet.leader());
        fleet.until("another node is the leader", seconds(10), |fleet| fleet.world.leader().is_some()).await;
        let slowest = fleet.agent().versions.remove(0).slowest.expect("the slowest balancer should be recorded");
        assert!(slowest.balancer == name("lb-0") && (29_000..50_000).contains(&slowest.after_ms), "{slowest:?}");
    });
}

/// Leaders become unreachable at different times between two confirmations.
fn leaders_change(max_age_seconds: u32) {
    run(move || async move {
        let mut fleet = MediaFleet::new(5, 4, Table { max_age_seconds, ..Table::default() }).await;
        let max_age = fleet.table.max_age();
        for round in 0..4 {
            fleet.pass(seconds(12) + max_age * round / 16).await;
            let leader = fleet.leader();
            fleet.world.crash(leader);
            for _ in 0..max_age_seconds * 10 {
                fleet.pass(ms(100)).await;
                assert_eq!(fleet.placing(), 4, "round {round}");
            }
            fleet.world.start(leader).await.unwrap();
        }
        assert_eq!(fleet.agent().versions.len(), 1);
    });
}

#[test]
fn leader_change_rejects_no_requests() {
    leaders_change(Table::default().max_age_seconds);
}

#[test]
fn leader_change_rejects_no_requests_at_lowest_max_age() {
    leaders_change(*MAX_AGE_SECONDS.start());
}

// CA-11 is covered by seven tests: the local view and its report (here); its order; its end; the address of a GOAWAY; a
// killed relay; make before break; the bound on moves.
#[test]
fn locally_detected_relay_loss_applies_immediately_and_reaches_next_snapshot() {
    run(|| async {
        let mut fleet = MediaFleet::new(6, 3, Table::default()).await;
        let relay = fleet.place(FIRST).unwrap();
        let other = FIRST + 2;
        fleet.lost.insert((FIRST, relay.clone()));
        fleet.pass(ms(50)).await;
        let next = fleet.place(FIRST).unwrap();
        assert_ne!(next, relay);
        let is_notified = |fleet: &MediaFleet| fleet.view(other).findings.lost_by.contains_key(&relay);
        fleet.until("the other balancers are notified", seconds(1), is_notified).await;
        assert_eq!(fleet.place(other).as_ref(), Ok(&relay));

        fleet.lost.insert((FIRST + 1, relay));
        fleet
            .until("the third balancer follows the other two", seconds(1), |fleet| {
                fleet.place(other).as_ref() == Ok(&next)
            })
            .await;
        assert!(fleet.status(fleet.leader()).problems.iter().any(|problem| problem.code == "MEDIA_RELAY_DOWN"));
        fleet.lost.clear();
        fleet.settle().await;
    });
}
