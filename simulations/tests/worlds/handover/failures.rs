//! Tests handovers that are deferred or that fail partway through.

use postroad_actors::ports::handover::{Detached, Stragglers};
use postroad_cluster::command::Action;
use postroad_simulations::network::PathCondition;
use tokio::time::{Instant, sleep};

use super::{GAP, both_ways, close_last, expect_end, no_flows, reload};
use crate::support::{End, Fleet, NEAR_PORT, fill, ms, receive, run, seconds, send, within};

#[test]
fn unresponsive_peer_defers_reload_unless_forced() {
    run(|| async {
        let mut fleet = Fleet::new(350, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        fleet.world.pause(db, seconds(2));
        let deferred = fleet.world.reload(web).await.unwrap_err();
        assert_eq!(deferred, "db has open connections to this node and did not respond within 1 s");
        within("the flow continues", seconds(3), flow.echo()).await;
        fleet.settled().await;
        let mut other = fleet.open().await;

        fleet.world.pause(db, seconds(2));
        assert_eq!(fleet.world.hand_over(&[web], Stragglers::Reset).await, [Ok(Detached { kept: 0, reset: 2 })]);
        fleet.world.take_over(web).await.unwrap();
        for tcp in [&mut flow.near, &mut flow.far, &mut other.near, &mut other.far] {
            expect_end(tcp, End::Reset, seconds(5)).await;
        }
    });
}

#[test]
fn down_peer_without_flows_does_not_block_reload() {
    run(|| async {
        let mut fleet = Fleet::new(351, PathCondition::default(), 1).await;
        fleet.crash(fleet.db);
        let mut waiting = fleet.connect(NEAR_PORT).await;
        sleep(seconds(70)).await;
        expect_end(&mut waiting, End::Reset, seconds(1)).await;

        // The node has no circuit now, so this connection waits for a path, and keeps waiting in the next worker.
        let mut near = fleet.connect(NEAR_PORT).await;
        send(&mut *near.write, 5, 0, 100).await.unwrap();
        sleep(seconds(1)).await;
        let web = fleet.web;
        assert_eq!(reload(&mut fleet, &[web]).await, [Detached { kept: 1, reset: 0 }]);
        fleet.start(fleet.db).await;
        let mut far = within("the flow opens", seconds(5), fleet.accept()).await;
        assert_eq!(receive(&mut *far.read, 5, 0, 100).await, Ok(()));
    });
}

#[test]
fn slow_in_flight_data_defers_reload_and_all_flows_continue() {
    run(|| async {
        let slow = PathCondition { bytes_per_second: 100_000, ..PathCondition::default() };
        let mut fleet = Fleet::new(352, slow, 0).await;
        let mut bulk = fleet.open().await;
        let mut small = fleet.open().await;
        send(&mut *bulk.near.write, 5, 0, 900_000).await.unwrap();
        for _ in 0..2 {
            let deferred = fleet.world.reload(fleet.web).await.unwrap_err();
            assert_eq!(deferred, "after 2 s, a connection to db was still opening or had data in flight");
            within("the other flow does not wait for the transfer", seconds(2), small.echo()).await;
        }
        assert_eq!(within("all data arrives", seconds(15), receive(&mut *bulk.far.read, 5, 0, 900_000)).await, Ok(()));
        within("the transfer's flow continues", seconds(2), bulk.echo()).await;
        assert_eq!(fleet.world.reload(fleet.web).await, Ok(Detached { kept: 2, reset: 0 }));
        within("the flow works after a reload", seconds(2), bulk.echo()).await;
    });
}

#[test]
fn flow_survives_relay_failure_at_any_point_of_handover() {
    run(|| async {
        let mut fleet = Fleet::new(353, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        for after in [0, 4, 8, 12, 16, 20] {
            let relay = fleet.current_relay();
            let host = if after % 8 == 0 { fleet.web } else { fleet.db };
            let running = both_ways(flow, 1_000, ms(400));
            sleep(ms(50)).await;
            let departure = fleet.world.begin_handover(host, Stragglers::Defer).unwrap();
            sleep(ms(after)).await;
            fleet.crash(relay);
            assert_eq!(fleet.world.finish_handover(departure).await, Ok(Detached { kept: 1, reset: 0 }), "{after}");
            fleet.world.take_over(host).await.unwrap();
            flow = running.await.unwrap().0;
            fleet.start(relay).await;
            sleep(seconds(5)).await;
        }
        close_last(&fleet, flow).await;
    });
}

#[test]
fn rolled_back_worker_hands_over_flows_it_has_not_attached_yet() {
    run(|| async {
        let mut fleet = Fleet::new(354, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        for (host, after) in
            [fleet.web, fleet.db].into_iter().flat_map(|host| (0..10).map(move |step| (host, 6 * step)))
        {
            let running = both_ways(flow, 100, ms(100));
            assert_eq!(fleet.world.reload(host).await, Ok(Detached { kept: 1, reset: 0 }));
            sleep(ms(after)).await;
            assert_eq!(fleet.world.reload(host).await, Ok(Detached { kept: 1, reset: 0 }), "{host} after {after} ms");
            flow = running.await.unwrap().0;
        }
        close_last(&fleet, flow).await;
    });
}

#[test]
fn both_sockets_are_reset_if_new_worker_dies_or_never_starts() {
    run(|| async {
        let mut fleet = Fleet::new(355, PathCondition::default(), 1).await;
        for host in [fleet.web, fleet.db] {
            let mut flow = fleet.open().await;
            reload(&mut fleet, &[host]).await;
            fleet.world.kill_worker(host);
            sleep(GAP).await;
            fleet.world.take_over(host).await.unwrap();
            expect_end(&mut flow.near, End::Reset, seconds(3)).await;
            expect_end(&mut flow.far, End::Reset, seconds(3)).await;
            fleet.settled().await;
        }
        let mut flow = fleet.open().await;
        fleet.world.hand_over(&[fleet.web], Stragglers::Defer).await.remove(0).unwrap();
        let began = Instant::now();
        expect_end(&mut flow.far, End::Reset, seconds(61)).await;
        assert!(began.elapsed() > seconds(59), "the flow should wait for the full relay timeout");
        fleet.world.take_over(fleet.web).await.unwrap();
        expect_end(&mut flow.near, End::Reset, seconds(3)).await;
    });
}

#[test]
fn a_flow_that_has_lost_a_pending_byte_is_reset() {
    run(|| async {
        let mut fleet = Fleet::new(356, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        fill(&mut *flow.far.write, 5, 0).await;
        fleet.world.hand_over(&[fleet.web], Stragglers::Defer).await.remove(0).unwrap();
        fleet.world.hosts[fleet.web].handover.cut_parcels();
        fleet.world.take_over(fleet.web).await.unwrap();
        expect_end(&mut flow.far, End::Reset, seconds(1)).await;
        no_flows(&fleet).await;
        expect_end(&mut flow.near, End::Reset, seconds(1)).await;
    });
}

#[test]
fn a_link_that_is_removed_during_a_reload_ends_its_detached_flows() {
    run(|| async {
        let mut fleet = Fleet::new(357, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        fleet.world.hand_over(&[fleet.web], Stragglers::Defer).await.remove(0).unwrap();
        let link = fleet.node(fleet.db).relays().flows.views()[0].link;
        fleet.world.propose(Action::LinkRemove { link }).await.unwrap();
        expect_end(&mut flow.far, End::Reset, seconds(1)).await;
        fleet.world.take_over(fleet.web).await.unwrap();
        expect_end(&mut flow.near, End::Reset, seconds(3)).await;
    });
}
