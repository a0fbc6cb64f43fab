//! Tests a control plane outage: what keeps working, what is rejected and how, and how long a policy stays valid.

use std::time::Duration;

use postroad_actors::setup::SetupError;
use postroad_cluster::id::Role;
use postroad_core::time::Clock as _;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};
use tokio::time::Instant;

use crate::support::{AMS, End, Fleet, NEAR_PORT, ended, ms, run, seconds, send, until, within};

// All control nodes are stopped, and then relays are killed and restarted. Open flows continue and new flows of the
// existing link open, even if the only relay left started from its stored policy without the control plane. No host can
// join in the meantime, and the joining host is told why.
#[test]
fn existing_and_new_flows_work_without_control_plane() {
    run(|| async {
        let mut fleet = Fleet::new(9, PathCondition::default(), 2).await;
        let token = fleet.world.token(Role::Node, Duration::from_hours(1)).await.unwrap();
        let late = fleet.world.add(HostPlan { name: "late", role: Role::Node });
        let mut flow = fleet.open().await;
        fleet.crash(AMS);
        within("the flow continues", seconds(2), flow.echo()).await;
        let mut second = fleet.open().await;

        let joining = fleet.world.enrolment(late, token).unwrap();
        let began = Instant::now();
        let refused = joining.await.expect_err("joining requires a control node");
        assert!(began.elapsed() <= seconds(10), "{:?}", began.elapsed());
        assert!(matches!(&refused, SetupError::Join(_)) && refused.code() == "SEEDS_UNREACHABLE", "{refused}");

        let fra = fleet.relays[1];
        let par = fleet.relays[2];
        fleet.crash(fra);
        within("the flow continues", seconds(2), flow.echo()).await;
        fleet.start(fra).await;
        fleet.settled().await;
        fleet.crash(par);
        within("the flow continues", seconds(2), flow.echo()).await;
        within("the flow continues", seconds(2), second.echo()).await;
        assert_eq!(fleet.current_relay(), fra);
        fleet.open().await.echo().await;
        tokio::time::sleep(ms(200)).await;
        assert!(fleet.service(fra).counters.admitted > 0, "the relay should use its stored policy");

        fleet.start(AMS).await;
        fleet.start(par).await;
        fleet.settled().await;
        within("the flow continues", seconds(2), flow.echo()).await;
        within("changes are accepted again", seconds(10), async {
            while fleet.world.link("more", &[fleet.web], NEAR_PORT + 1, fleet.db, 7_000).await.is_err() {
                tokio::time::sleep(ms(200)).await;
            }
        })
        .await;
    });
}

// A control node that has lost quorum, whether leader or follower, rejects changes immediately with a clear error once
// it has been alone for the duration of an election. It accepts them again when the others are back.
#[test]
fn rejects_changes_with_clear_error_without_quorum() {
    for left in [0, 1] {
        run(move || async move {
            let mut world = World::new(28, PathCondition::default(), None);
            for name in ["ams", "ber", "cph"] {
                world.add(HostPlan { name, role: Role::Control });
            }
            world.init_cluster(0).await.unwrap();
            // A sole voter does not need a response from anyone, however long it has been idle.
            tokio::time::sleep(seconds(20)).await;
            for index in [1, 2] {
                world.join(index).await.unwrap();
                world.promote(index).await.unwrap();
            }
            tokio::time::sleep(seconds(20)).await;
            world.link("first", &[0], 5_000, 1, 5_001).await.unwrap();
            let others = [0, 1, 2].into_iter().filter(|other| *other != left);
            others.clone().for_each(|other| world.crash(other));
            tokio::time::sleep(seconds(10)).await;
            assert_rejected_immediately(&world).await;
            world.start(others.clone().next().unwrap()).await.unwrap();
            within("the change is accepted", seconds(20), async {
                while world.link("second", &[0], 5_002, 1, 5_003).await.is_err() {
                    tokio::time::sleep(ms(200)).await;
                }
            })
            .await;
        });
    }
}

async fn assert_rejected_immediately(world: &World) {
    let began = Instant::now();
    let refused = world.link("second", &[0], 5_002, 1, 5_003).await.expect_err("there is no quorum");
    assert!(began.elapsed() <= ms(10), "rejected after {:?}: {refused}", began.elapsed());
    assert!(refused.contains("NO_LEADER"), "{refused}");
    assert!(refused.contains("has had no leader with a quorum for"), "{refused}");
}

// If the first seed address is cut off from the other control nodes, a join continues with the next one, because an
// inability to decide is not a rejection. The seed is contacted both while it still assumes that it has a leader and
// after it knows that it has none.
#[test]
fn join_skips_seed_that_is_cut_off_from_quorum() {
    for cut_for in [ms(100), seconds(20)] {
        run(move || async move {
            let mut world = World::new(12, PathCondition::default(), None);
            for name in ["ams", "ber", "cph"] {
                world.add(HostPlan { name, role: Role::Control });
            }
            let late = world.add(HostPlan { name: "late", role: Role::Node });
            world.init_cluster(0).await.unwrap();
            for index in [1, 2] {
                world.join(index).await.unwrap();
                world.promote(index).await.unwrap();
            }
            tokio::time::sleep(seconds(5)).await;
            let token = world.token(Role::Node, Duration::from_hours(1)).await.unwrap();
            for other in [1, 2] {
                let first = world.hosts[0].host;
                let other = world.hosts[other].host;
                world.fabric.set(first, other, PathCondition { cut: true, ..PathCondition::default() });
                world.fabric.set(other, first, PathCondition { cut: true, ..PathCondition::default() });
            }
            tokio::time::sleep(cut_for).await;
            let joining = world.enrolment(late, token).unwrap();
            let joined = within("the join", seconds(60), joining).await;
            joined.unwrap_or_else(|error| panic!("cut off for {cut_for:?}: {error}"));
        });
    }
}

// If the endpoint's grant arrives before the policy that covers it, the relay waits for the policy instead of
// rejecting.
#[test]
fn relay_waits_for_policy_when_grant_arrives_first() {
    run(|| async {
        let fleet = Fleet::new(32, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        fleet.cut_both(AMS, fra, true);
        let link = fleet.world.link("more", &[fleet.web], NEAR_PORT + 1, fleet.db, 7_000).await.unwrap();
        tokio::time::sleep(seconds(3)).await;
        let fra_id = fleet.id(fra);
        let session = |fleet: &Fleet| {
            let sessions = fleet.status(fleet.db).sessions;
            sessions.into_iter().find(|session| session.relay == fra_id).expect("the session exists")
        };
        assert_eq!(
            (session(&fleet).endpoints, session(&fleet).registered),
            (2, 1),
            "the grant should arrive before the policy"
        );
        assert!(session(&fleet).refused.is_empty(), "the request should wait, not be rejected");
        fleet.cut_both(AMS, fra, false);
        // This is well before the relay would reject a request that has waited for 10 s.
        until("the endpoint is registered", seconds(6), || fleet.service(fra).registrations.contains_key(&link)).await;
        assert_eq!(fleet.service(fra).counters.refused.get("POLICY_MISMATCH"), None);
    });
}

/// Suspends every host for the same duration, which takes no simulation time.
pub(crate) fn pass(fleet: &Fleet, time: Duration) {
    for host in &fleet.world.hosts {
        host.clock.suspend(time);
    }
}

/// Asserts that a new connection to the link is eventually reset.
pub(crate) async fn is_refused(fleet: &Fleet) {
    let mut near = fleet.connect(NEAR_PORT).await;
    send(&mut *near.write, 1, 0, 10).await.unwrap();
    assert_eq!(within("the rejection", seconds(70), ended(&mut *near.read)).await, End::Reset);
}

// The policy lease lasts 72 h without the control plane. The relay restarts from disk after 70 h, still admits after 71
// h and up to the last second, and stops admitting after that. Open flows survive past 73 h. At 80 h the control node
// returns, and nothing has to be restarted.
// RP-25, together with `settings_are_range_checked_and_defaults_are_not_stored`.
#[test]
fn policy_lease_expires_after_72_hours() {
    run(|| async {
        let mut fleet = Fleet::new(18, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let mut flow = fleet.open().await;
        fleet.crash(AMS);
        within("the flow continues", seconds(2), flow.echo()).await;
        let ends = fleet.status(fra).renewals.lease_ends.expect("the relay has a policy");
        let left = |fleet: &Fleet| ends.since(fleet.world.hosts[fra].clock.wall());
        // The clocks of the relay and the control node may differ by a second.
        let min = Duration::from_hours(71);
        let max = Duration::from_hours(72) + seconds(2);
        assert!(left(&fleet) > min && left(&fleet) < max, "{:?}", left(&fleet));

        pass(&fleet, Duration::from_hours(70));
        within("the flow continues", seconds(10), flow.echo()).await;
        fleet.crash(fra);
        fleet.start(fra).await;
        fleet.settled().await;
        within("the flow continues", seconds(5), flow.echo()).await;
        fleet.open().await.echo().await;

        // Advance to 15 s before expiry, and wait for the sessions that the relay dropped as unresponsive.
        pass(&fleet, left(&fleet).saturating_sub(seconds(15)));
        tokio::time::sleep(seconds(1)).await;
        until("the relay is back", seconds(10), || fleet.session_is_up(fleet.web, fra)).await;
        fleet.settled().await;
        assert!(left(&fleet) > Duration::from_secs(2), "{:?}", left(&fleet));
        tokio::time::sleep(left(&fleet).saturating_sub(seconds(2))).await;
        let mut last = fleet.open().await;
        tokio::time::sleep(seconds(4)).await;
        is_refused(&fleet).await;
        within("the flow continues", seconds(2), flow.echo()).await;

        pass(&fleet, Duration::from_hours(1));
        within("the flow continues", seconds(10), flow.echo()).await;
        within("the flow continues", seconds(10), last.echo()).await;
        is_refused(&fleet).await;
        pass(&fleet, Duration::from_hours(7));
        fleet.start(AMS).await;
        fleet.settled().await;
        within("the flow continues", seconds(2), flow.echo()).await;
        let admitted = fleet.service(fra).counters.admitted + fleet.service(AMS).counters.admitted;
        fleet.open().await.echo().await;
        tokio::time::sleep(ms(200)).await;
        assert_eq!(fleet.service(fra).counters.admitted + fleet.service(AMS).counters.admitted, admitted + 1);
    });
}
