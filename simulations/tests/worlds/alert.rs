//! Tests that the leader sends each alert exactly once, even if the leader dies in the meantime.

use postroad_actors::{
    control::status::leader_facts, ports::handover::Stragglers, problem::ProblemAges, relays::status::RelayState,
    status::status,
};
use postroad_cluster::{alert::message::AlertKind, id::Role};
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};

use crate::support::{AMS, Fleet, ms, run, seconds, until_slowly, within};

const FRA: usize = 1;

/// Passes each control node its status every 5 s, as the API of a real node does.
async fn observe(world: &World, seen: &[ProblemAges], for_seconds: u64) {
    for _ in 0..for_seconds / 5 {
        tokio::time::sleep(seconds(5)).await;
        for (host, seen) in world.hosts.iter().zip(seen) {
            let Some(node) = &host.node else { continue };
            if node.components().alert.is_notifying() {
                let facts = leader_facts(node.control(), seen);
                let found = status(node.components(), facts, &node.registry().rows(ROWS_SECONDS), seen);
                node.components().alert.observe(found.problems.into_iter().map(|problem| (problem, None)));
            }
        }
    }
}

/// The kind, id and sender of each alert about the node `web`.
fn web_alerts(world: &World) -> Vec<(AlertKind, String, String)> {
    let messages = world.receiver.messages().into_iter();
    let about =
        messages.filter(|outgoing| outgoing.message.items.iter().any(|item| item.problem.subject == "node web"));
    about.map(|outgoing| (outgoing.message.kind, outgoing.id, outgoing.node.to_string())).collect()
}

#[test]
fn dead_node_alert_is_sent_once_despite_leader_failure() {
    run(|| async {
        let mut world = World::new(41, PathCondition::default(), None);
        for name in ["ams", "ber", "cph"] {
            world.add(HostPlan { name, role: Role::Control });
        }
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        world.init_cluster(0).await.unwrap();
        for index in 1..4 {
            world.join(index).await.unwrap();
        }
        for index in [1, 2] {
            world.promote(index).await.unwrap();
        }
        let seen: Vec<ProblemAges> = world.hosts.iter().map(|_| ProblemAges::default()).collect();
        observe(&world, &seen, 60).await;
        assert_eq!(web_alerts(&world), []);

        // The receiver is down when the alert is created, and the leader dies before the receiver is back.
        world.receiver.set_down(true);
        world.crash(web);
        observe(&world, &seen, 90).await;
        assert_eq!(web_alerts(&world), []);
        let leader = world
            .hosts
            .iter()
            .position(|host| host.node.as_ref().is_some_and(|node| node.components().alert.is_notifying()));
        let leader = leader.expect("a control node should be the leader");
        let waiting = world.hosts[leader].node.as_ref().unwrap().components().alert.list().unwrap().waiting;
        world.crash(leader);
        world.receiver.set_down(false);
        observe(&world, &seen, 120).await;
        let sent = web_alerts(&world);
        let [(AlertKind::Begin, id, by)] = &sent[..] else { panic!("{sent:?}") };
        assert!(waiting.iter().any(|message| *id == format!("harbour-{}", message.id)), "{id} of {waiting:?}");
        assert_ne!(*by, world.hosts[leader].name.to_string());

        world.start(web).await.unwrap();
        observe(&world, &seen, 400).await;
        let sent = web_alerts(&world);
        assert!(matches!(&sent[..], [_, (AlertKind::End, ..)]), "{sent:?}");
        world.start(leader).await.unwrap();
        observe(&world, &seen, 400).await;
        assert_eq!(web_alerts(&world).len(), 2, "the alert must not be repeated");
    });
}

#[test]
fn dead_relay_or_node_raises_one_alert_that_includes_its_consequences() {
    for (relays, dead, expected) in [
        (1, "fra", ["RELAY_UNREACHABLE", "RELAYS_ONE"].as_slice()),
        (2, "fra", &["RELAY_UNREACHABLE", "RELAYS_ON_CONTROL"]),
        (2, "db", &["LINK_DOWN"]),
    ] {
        run(move || async move {
            let mut fleet = Fleet::new(42, PathCondition::default(), relays).await;
            let seen: Vec<ProblemAges> = fleet.world.hosts.iter().map(|_| ProblemAges::default()).collect();
            observe(&fleet.world, &seen, 60).await;
            let before = fleet.world.receiver.messages().len();
            let host = fleet.world.hosts.iter().position(|host| host.name.as_str() == dead).unwrap();
            fleet.crash(host);
            observe(&fleet.world, &seen, 120).await;
            fleet.start(host).await;
            observe(&fleet.world, &seen, 400).await;
            let sent = fleet.world.receiver.messages().split_off(before);
            let kinds: Vec<_> = sent.iter().map(|outgoing| (outgoing.message.kind, outgoing.message.count)).collect();
            assert_eq!(kinds, [(AlertKind::Begin, 1), (AlertKind::End, 1)], "{sent:#?}");
            let cause = &sent[0].message.items[0].problem;
            let codes: Vec<&str> = cause.consequences.worst.iter().map(|problem| problem.code.as_str()).collect();
            assert_eq!(cause.key(), format!("NODE_SILENT node {dead}"));
            assert!(expected.iter().all(|code| codes.contains(code)), "{cause:#?}");
        });
    }
}

/// The kind of each alert about an unreachable relay, with the problem's message and hint.
fn unreachable_alerts(world: &World) -> Vec<(AlertKind, String)> {
    let mut found = Vec::new();
    for outgoing in world.receiver.messages() {
        let problems = outgoing.message.items.iter().map(|item| &item.problem);
        let unreachable = problems.filter(|problem| problem.code == "RELAY_UNREACHABLE");
        found.extend(
            unreachable.map(|problem| (outgoing.message.kind, format!("{}. {}", problem.message, problem.hint))),
        );
    }
    found
}

// The requirement's "critical event" is implemented as an alert. The relay still sends reports, but its port is closed
// to all nodes except the ends of the link. RP-18, together with
// `relay_is_unreachable_if_a_majority_of_at_least_two_observers_agree` and
// `unreachable_reports_during_relay_update_count_only_if_they_persist`.
#[test]
fn relay_unreachable_by_most_nodes_raises_alert_and_becomes_last_resort() {
    run(|| async {
        let mut fleet = Fleet::new(43, PathCondition::default(), 1).await;
        let seen = [ProblemAges::default()];
        let fra = fleet.id(FRA);
        let mut flows = vec![fleet.open().await, fleet.open().await];
        assert!(fleet.assigned_relays().contains(&fra));
        for name in ["one", "two", "three", "four"] {
            let index = fleet.world.add(HostPlan { name, role: Role::Node });
            fleet.cut_both(index, FRA, true);
            fleet.world.join(index).await.unwrap();
        }
        observe(&fleet.world, &seen, 60).await;
        let sent = unreachable_alerts(&fleet.world);
        let [(AlertKind::Begin, text)] = &sent[..] else { panic!("{sent:?}") };
        let advice = "The relay gets no connections until this is fixed. Check the port forward and firewall";
        assert!(text.contains("nodes cannot reach fra:9443") && text.contains(advice), "{text}");
        for _ in 0..4 {
            flows.push(fleet.open().await);
            assert_eq!((fleet.current_relay(), fleet.assigned_relays()), (AMS, vec![fleet.id(AMS)]));
        }
        let states =
            |fleet: &Fleet| [fleet.fleet_status(), fleet.status(fleet.web)].map(|status| status.relays.list[FRA].state);
        assert_eq!(states(&fleet), [RelayState::Unreachable; 2]);

        // The relay remains a last resort for open flows, new flows, and a node that starts with the verdict on disk.
        fleet.cut_both(fleet.web, AMS, true);
        for flow in &mut flows {
            within("an open flow continues", seconds(5), flow.echo()).await;
        }
        tokio::time::sleep(seconds(5)).await;
        fleet.open().await;
        fleet.crash(fleet.web);
        fleet.start(fleet.web).await;
        tokio::time::sleep(seconds(10)).await;
        fleet.open().await;
        assert_eq!((fleet.current_relay(), states(&fleet)), (FRA, [RelayState::Unreachable; 2]));

        fleet.world.fabric.heal();
        until_slowly("the relay is assigned again", seconds(40), || fleet.assigned_relays().contains(&fra)).await;
        observe(&fleet.world, &seen, 330).await;
        let sent = unreachable_alerts(&fleet.world);
        assert!(matches!(&sent[..], [_, (AlertKind::End, _)]), "{sent:?}");
        assert_eq!((states(&fleet), verdicts(&fleet)), ([RelayState::Ready; 2], 2));
    });
}

/// The number of audit log entries that declare the relay unreachable or lift that verdict.
fn verdicts(fleet: &Fleet) -> usize {
    let state = fleet.node(AMS).control().group().unwrap().state();
    state.audit.iter().filter(|line| line.what.starts_with("relay fra is") && line.what.contains("unreachable")).count()
}

// An update restarts a relay through a handover. Here the handover lasts until most nodes report the relay unreachable.
#[test]
fn unreachable_reports_during_relay_update_count_only_if_they_persist() {
    for persists in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(44, PathCondition::default(), 1).await;
            let is_missed = |fleet: &Fleet| fleet.fleet_status().relays.list[FRA].state == RelayState::Unreachable;
            fleet.world.hand_over(&[FRA], Stragglers::Defer).await.remove(0).unwrap();
            until_slowly("most nodes cannot reach the relay", seconds(10), || is_missed(&fleet)).await;
            for node in [fleet.web, fleet.db] {
                fleet.cut_both(node, FRA, persists);
            }
            fleet.world.take_over(FRA).await.unwrap();
            let mut was_named = false;
            let seen = [ProblemAges::default()];
            let watch = async {
                for _ in 0..40 {
                    was_named |=
                        fleet.fleet_status().problems.iter().any(|problem| problem.code == "RELAY_UNREACHABLE");
                    tokio::time::sleep(ms(500)).await;
                }
            };
            tokio::join!(watch, observe(&fleet.world, &seen, 90));
            let was_sent = !unreachable_alerts(&fleet.world).is_empty();
            assert_eq!([is_missed(&fleet), was_named, was_sent, verdicts(&fleet) > 0], [persists; 4]);
        });
    }
}
