//! Tests the life cycle of a relay: pending after it joins, running without control nodes, protected, and removed.

use std::{net::SocketAddr, time::Duration};

use postroad_actors::{
    control::{renewal, status::leader_facts},
    problem::ProblemAges,
    relays::status::{Relay, RelayState},
};
use postroad_cluster::{
    capabilities::CapabilityAction,
    command::Action,
    health::{HealthAction, server::ServerSpec},
    id::{LinkId, Role},
    refusal::{Refusal, code},
    setting::Setting,
    vote::Verdict,
    workload::{WorkloadAction, policy::Policy, record::WorkloadSpec},
};
use postroad_simulations::{
    checks::relays::relay_of,
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_store::{KeyWrite, Table};
use postroad_transport::network::Network as _;
use tokio::time::sleep;

use crate::{
    support::{AMS, FAR_PORT, Fleet, NEAR_PORT, listen, ms, run, seconds, until, until_slowly, within},
    workload::{self, DB, FRA, INGRESS, PAR, PORT, WEB, answer, api, change, connect, place, spec, world_with},
};

fn relay(fleet: &Fleet, index: usize) -> Relay {
    fleet.fleet_status().relays.list.into_iter().find(|relay| relay.id == fleet.id(index)).unwrap()
}

// RP-7, RP-60
#[test]
fn relay_stays_pending_until_nodes_reach_its_advertised_address() {
    run(|| async {
        let mut fleet = Fleet::new(370, PathCondition::default(), 0).await;
        let fra = fleet.world.add(HostPlan { name: "fra", role: Role::Relay });
        // The relay's name resolves to another host, as with a wrong port forward. It can still reach the control node.
        fleet.world.fabric.name("fra", fleet.world.hosts[fleet.db].host);
        fleet.world.join(fra).await.unwrap();
        sleep(seconds(40)).await;
        let pending = relay(&fleet, fra);
        assert_eq!((pending.state, pending.connected), (RelayState::Pending, Some(true)));
        assert_eq!((pending.name.as_str(), pending.address.as_str()), ("fra", "fra:9443"));
        assert_eq!((fleet.fleet_status().relays.ready, fleet.assigned_relays()), (1, vec![fleet.id(AMS)]));

        // Nodes can reach the relay now, but no control node is running to commit that.
        fleet.crash(AMS);
        fleet.world.fabric.name("fra", fleet.world.hosts[fra].host);
        sleep(seconds(60)).await;
        assert!(fleet.session_is_up(fleet.web, fra) && !fleet.assigned_relays().contains(&fleet.id(fra)));
        fleet.start(AMS).await;
        until("the relay is assigned", seconds(60), || fleet.assigned_relays().contains(&fleet.id(fra))).await;
        let ready = relay(&fleet, fra);
        assert!(ready.state == RelayState::Ready && ready.reason.starts_with("reached by"), "{ready:?}");
    });
}

// The relay runs and reaches the control node, but its port is closed to the link's two nodes.
#[test]
fn a_relay_that_most_nodes_cannot_reach_is_unreachable_and_unassigned_until_they_do() {
    run(|| async {
        let fleet = Fleet::new(369, PathCondition::default(), 1).await;
        let problem = || fleet.fleet_status().problems.into_iter().find(|problem| problem.code == "RELAY_UNREACHABLE");
        let is_assigned = || fleet.assigned_relays().contains(&fleet.id(FRA));
        fleet.cut_both(fleet.web, FRA, true);
        sleep(seconds(15)).await;
        assert_eq!(relay(&fleet, FRA).state, RelayState::Ready, "one node is not a quorum");
        fleet.cut_both(fleet.db, FRA, true);
        until_slowly("the status reports the relay", seconds(30), || problem().is_some()).await;
        let shown = format!("{:?}", problem());
        assert!(
            shown.contains("nodes cannot reach fra:9443") && shown.contains("port forward and firewall"),
            "{shown}"
        );
        assert_eq!((relay(&fleet, FRA).state, is_assigned()), (RelayState::Unreachable, false));
        fleet.world.fabric.heal();
        until_slowly("the relay has recovered", seconds(60), || problem().is_none() && is_assigned()).await;
        assert_eq!(relay(&fleet, FRA).state, RelayState::Ready);
    });
}

/// The result of the `relay remove` check at a time `later` from now.
fn removal(fleet: &Fleet, index: usize, later: Duration) -> Result<(), Refusal> {
    let ams = fleet.node(AMS);
    let id = fleet.id(index);
    let facts = leader_facts(ams.control(), &ProblemAges::default()).unwrap();
    let now = ams.context().wall();
    let heard = facts.silent_ms.get(&id).map(|silent| now.before(ms(*silent)));
    let reports = facts.reports.clone().into_iter().filter(|(node, _)| facts.hears(*node)).collect();
    ams.control().group().unwrap().state().check_relay_removal(id, &reports, heard, now.after(later))
}

// RP-48, RP-49, together with `pool_commands_explain_test_diagnose_and_safely_remove_relays`.
#[test]
fn relay_removal_requires_drain_or_expired_policy_and_another_path() {
    run(|| async {
        let mut fleet = Fleet::new(371, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        let refused = |fleet: &Fleet, index, later| removal(fleet, index, later).err().map(|refusal| refusal.code);
        let drain = |fleet: &Fleet, index, draining| Action::RelayDrain { relay: fleet.id(index), draining };
        assert_eq!(refused(&fleet, AMS, Duration::ZERO), Some(code::RELAY_LOCAL));
        assert_eq!(refused(&fleet, PAR, Duration::ZERO), Some(code::RELAY_NOT_DRAINED));
        fleet.world.propose(drain(&fleet, PAR, true)).await.unwrap();
        until("the drained relay can be removed", seconds(8), || removal(&fleet, PAR, Duration::ZERO).is_ok()).await;

        let died = fleet.node(AMS).context().wall();
        let lease = Duration::from_hours(72);
        let policy_ends = fleet.status(FRA).renewals.lease_ends.unwrap();
        fleet.crash(FRA);
        sleep(seconds(160)).await;
        // The restarted leader has never heard from the relay.
        fleet.world.stop(AMS).await;
        sleep(seconds(200)).await;
        fleet.start(AMS).await;
        sleep(seconds(100)).await;
        let after = relay(&fleet, FRA).removable_after.expect("an offline relay should show when it can be removed");
        assert!(after >= policy_ends && after <= died.after(lease + seconds(1)), "{after:?}, died at {died:?}");
        assert_eq!([AMS, PAR].map(|index| relay(&fleet, index).removable_after), [None, None]);
        let left = after.since(fleet.node(AMS).context().wall());
        let early = removal(&fleet, FRA, left.saturating_sub(seconds(1))).unwrap_err();
        assert_eq!((early.code, early.code.kind().http_status()), (code::RELAY_OFFLINE_REMOVAL_UNSAFE, 409));
        assert!(early.message.contains(" until 20") && early.message.ends_with('Z'), "{early}");
        assert_eq!(removal(&fleet, FRA, left), Ok(()));

        fleet.world.propose(drain(&fleet, AMS, true)).await.unwrap();
        let last = removal(&fleet, FRA, left).unwrap_err();
        assert!(last.code == code::RELAY_LAST_PATH && last.message.ends_with("sql on db"), "{last}");
        fleet.world.propose(drain(&fleet, AMS, false)).await.unwrap();

        fleet.start(FRA).await;
        sleep(seconds(80)).await;
        let state = fleet.node(AMS).control().group().unwrap().state();
        assert_eq!(state.nodes[&fleet.id(FRA)].policy_ends, None, "the relay should have a new policy");
        flow.echo().await;
    });
}

// RP-29, RP-65
#[test]
fn reconnected_relay_is_audited_and_catches_up_without_breaking_links() {
    run(|| async {
        let mut fleet = Fleet::new(372, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        let audited = |fleet: &Fleet| -> Vec<String> {
            let audit = fleet.node(AMS).control().group().unwrap().state().audit.clone();
            audit.into_iter().map(|line| line.what).filter(|what| what.contains("policy.stale_period")).collect()
        };
        let moved = fleet.world.link("moved", &[web], NEAR_PORT + 1, db, 7_000).await.unwrap();
        sleep(seconds(1)).await;
        let registered = |fleet: &Fleet, link| {
            fleet.service(FRA).registrations.get(&link).map(|registration| registration.generation)
        };
        let before = registered(&fleet, LinkId(1));
        for node in [FRA, db] {
            fleet.cut_both(AMS, node, true);
        }
        sleep(seconds(250)).await;
        let added = fleet.world.link("added", &[web], NEAR_PORT + 2, FRA, 7_001).await.unwrap();
        fleet.world.propose(Action::LinkSpread { link: LinkId(1), spread: 3 }).await.unwrap();
        let target_address = SocketAddr::new(host(db).ip(), 7_002).to_string();
        fleet.world.propose(Action::LinkRetarget { link: moved, target_address }).await.unwrap();
        assert_eq!(audited(&fleet), Vec::<String>::new());

        fleet.cut_both(AMS, FRA, false);
        until("the relay has every change", seconds(20), || registered(&fleet, added).is_some()).await;
        sleep(seconds(130)).await;
        let lines = audited(&fleet);
        let is_period = |line: &String| {
            ["4", "5"].iter().any(|seconds| {
                line.starts_with(&format!("relay fra ran on its last policy for {seconds} min, from 20"))
            })
        };
        assert!(lines.len() == 1 && is_period(&lines[0]), "{lines:?}");
        // The target node has not learned of any change yet.
        assert!(before.is_some() && registered(&fleet, LinkId(1)) == before);
        flow.echo().await;
        fleet.open().await;

        fleet.cut_both(AMS, db, false);
        let generation = fleet.node(web).relays().link(moved).map(|view| view.generation);
        until("the changed link is registered", seconds(20), || registered(&fleet, moved) == generation).await;
        flow.echo().await;
    });
}

// RP-30
#[test]
fn a_relay_that_has_lost_its_stored_policy_gets_it_again() {
    run(|| async {
        let mut fleet = Fleet::new(373, PathCondition::default(), 1).await;
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(AMS), draining: true }).await.unwrap();
        sleep(seconds(2)).await;
        let store = &fleet.node(FRA).context().store;
        let rows = store.list(Table::Snapshot).unwrap().into_iter();
        store.write(rows.map(|(key, _)| KeyWrite { table: Table::Snapshot, key, value: None }).collect()).unwrap();
        fleet.world.kill(FRA);
        fleet.start(FRA).await;
        assert!(fleet.node(FRA).context().snapshot().is_none());
        sleep(seconds(5)).await;
        fleet.open().await;
        assert_eq!(fleet.current_relay(), FRA);
    });
}

// Each policy carries the authority's signature on its signer's key, so no relay has to pin a new key.
#[test]
fn relays_accept_policy_from_previously_unseen_signer() {
    run(|| async {
        let mut fleet = Fleet::new(374, PathCondition::default(), 1).await;
        fleet.world.stop(FRA).await;
        let mut later = Vec::new();
        for name in ["ber", "cph"] {
            let index = fleet.world.add(HostPlan { name, role: Role::Control });
            fleet.world.join(index).await.unwrap();
            fleet.world.promote(index).await.unwrap();
            later.push(Some(fleet.id(index)));
        }
        fleet.start(FRA).await;
        sleep(seconds(5)).await;
        fleet.crash(AMS);
        sleep(seconds(80)).await;
        for host in fleet.world.hosts.iter().skip(1).filter(|host| host.role != Role::Node) {
            let signer = host.node.as_ref().unwrap().context().snapshot().unwrap().signer;
            assert!(later.contains(&signer), "{} has a policy of {signer:?}", host.name);
        }
        fleet.open().await;
    });
}

// RP-57, together with `each_relay_fault_fails_its_check_first_and_suggests_saving_evidence_then_one_fix`
// and `pool_commands_explain_test_diagnose_and_safely_remove_relays`.
#[test]
fn a_relay_renews_its_certificate_on_request_only_while_it_reaches_a_control_node() {
    run(|| async {
        let mut fleet = Fleet::new(375, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let before = fleet.status(FRA).renewals.certificate_expires;
        sleep(seconds(5)).await;
        let renewed = renewal::renew_now(fleet.node(FRA).control()).await.unwrap();
        assert!(renewed.expires > before && renewed.expires == fleet.status(FRA).renewals.certificate_expires);
        fleet.crash(AMS);
        assert!(renewal::renew_now(fleet.node(FRA).control()).await.is_err());
        flow.echo().await;
    });
}

/// Connects `par` to the workload `api`, which has two candidates.
async fn serve(world: &World, policy: Policy) {
    let consumers = [(world.hosts[PAR].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
    let spec = Box::new(WorkloadSpec { port: Some(PORT), consumers, policy, ..spec(world, &[WEB, DB], "one") });
    for index in [WEB, DB] {
        answer(world, index);
    }
    change(world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
}

async fn served_by(world: &World, limit: Duration) -> usize {
    within("a response", limit, connect(world, PAR)).await.expect("the connection should be served").1
}

// Without the protected relay there would be no quorum and no path.
// RP-47, RP-53
#[test]
fn protected_relay_forwards_and_votes_but_rejects_access_to_its_host() {
    run(|| async {
        let mut world = world_with(376, &[WEB, DB]).await;
        world.protect(FRA);
        let _inside = listen(&world, FRA, FAR_PORT);
        world.link("inward", &[WEB], NEAR_PORT, FRA, FAR_PORT).await.unwrap();
        world.link("outward", &[FRA], NEAR_PORT, DB, FAR_PORT).await.unwrap();
        let server = ServerSpec { address: Some(format!("fra:{FAR_PORT}")), ..ServerSpec::default() };
        let add = HealthAction::Add { name: "inside".parse().unwrap(), spec: Box::new(server) };
        world.propose(Action::Capability(CapabilityAction::Health(add))).await.unwrap();
        let is_untouched = |world: &World| {
            let content = &world.hosts[FRA].node.as_ref().unwrap().context().snapshot().unwrap().content;
            content.links.is_empty() && content.health.targets.is_empty()
        };
        sleep(seconds(2)).await;
        assert!(!is_untouched(&world), "protection should require a restart");
        world.stop(FRA).await;
        world.start(FRA).await.unwrap();
        assert!(is_untouched(&world), "the stored state should be ignored");

        let fra = &world.hosts[FRA];
        let inside = listen(&world, FRA, FAR_PORT);
        serve(&world, Policy::STRICT).await;
        let _near =
            world.hosts[WEB].applications.tcp_connect(SocketAddr::new(host(WEB).ip(), NEAR_PORT)).await.unwrap();
        // Other nodes may probe that port from outside.
        let others = [AMS, PAR, WEB, DB].map(|other| host(other).ip());
        let from_inside = async { while others.contains(&inside.accept().await.unwrap().peer.ip()) {} };
        assert!(tokio::time::timeout(seconds(15), from_inside).await.is_err() && is_untouched(&world));
        assert!(fra.applications.tcp_connect(SocketAddr::new(host(FRA).ip(), NEAR_PORT)).await.is_err());
        let service = world.control().unwrap().service().unwrap();
        let refusal =
            service.act_with_body(fra.id.unwrap(), "/api/restart/node/relay".to_owned(), Vec::new()).await.unwrap_err();
        assert_eq!(refusal.code, code::RELAY_PROTECTED);

        assert_eq!(place(&world), Some(host(WEB)));
        world.crash(AMS);
        world.crash(WEB);
        workload::moved(&world, DB, seconds(12)).await;
        assert_eq!(served_by(&world, seconds(5)).await, DB);
    });
}

// A verdict needs two voters, and only three remain, two of which are the remote relays.
#[test]
fn relays_vote_on_a_database_server_unless_they_are_protected() {
    for is_protected in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(379, PathCondition::default(), 2).await;
            if is_protected {
                for relay in [FRA, PAR] {
                    fleet.world.protect(relay);
                    fleet.world.stop(relay).await;
                    fleet.start(relay).await;
                }
            }
            fleet.world.propose(Action::SettingSet { setting: Setting::HealthProbeSeconds(10) }).await.unwrap();
            let spec = Box::new(ServerSpec { address: Some(format!("db:{FAR_PORT}")), ..ServerSpec::default() });
            let add = HealthAction::Add { name: "database".parse().unwrap(), spec };
            fleet.world.propose(Action::Capability(CapabilityAction::Health(add))).await.unwrap();
            sleep(seconds(25)).await;
            fleet.crash(fleet.web);
            fleet.crash(fleet.db);
            sleep(seconds(80)).await;
            let state = fleet.node(AMS).control().group().unwrap().state();
            let server = state.health.servers.values().next().unwrap();
            let verdict = server.verdict.as_ref().map(|judged| judged.verdict);
            assert_eq!(verdict, (!is_protected).then_some(Verdict::Unreachable), "{server:#?}");
        });
    }
}

// A workload's links have a spread of 2, and there are three relays.
// RP-14
#[test]
fn workload_links_register_on_all_relays_and_standby_gets_no_traffic() {
    run(|| async {
        let mut world = world_with(377, &[WEB, DB]).await;
        sleep(seconds(5)).await;
        serve(&world, Policy::STRICT).await;
        let registered = |relay: usize| relay_of(&world.hosts[relay]).map(|service| service.registrations.len());
        until("both candidates are registered everywhere", ms(500), || [AMS, FRA, PAR].map(registered) == [Some(2); 3])
            .await;
        workload::moved(&world, WEB, seconds(10)).await;
        sleep(seconds(10)).await;
        for _ in 0..6 {
            assert_eq!(served_by(&world, seconds(1)).await, WEB);
        }
        world.crash(WEB);
        assert_eq!(served_by(&world, seconds(14)).await, DB);
    });
}

// The loss of the node is detected without being reported by a control node.
// RP-36
#[test]
fn connections_fail_over_to_other_replicas_when_relays_drop_node() {
    run(|| async {
        let mut world = world_with(378, &[WEB, DB]).await;
        serve(&world, Policy { replicas: 2, ..Policy::STRICT }).await;
        sleep(seconds(20)).await;
        let mut open = [connect(&world, PAR).await.unwrap(), connect(&world, PAR).await.unwrap()];
        open.sort_by_key(|(_, by)| *by);
        assert_eq!((open[0].1, open[1].1), (WEB, DB));
        world.crash(AMS);
        workload::cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        let web = world.hosts[WEB].id.unwrap();
        let is_dropped = |relay: usize| !relay_of(&world.hosts[relay]).unwrap().sessions.contains_key(&web);
        until("the relays drop the node", seconds(4), || is_dropped(FRA) && is_dropped(PAR)).await;
        for _ in 0..6 {
            assert_eq!(served_by(&world, ms(100)).await, DB);
        }
        let ended =
            within("the connection is reset immediately", seconds(2), workload::next_byte(&mut open[0].0)).await;
        assert_eq!(ended, None);
    });
}
