//! Checks the committed cluster state that the commands in `make.py` produced.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::{Name, NodeId},
    setting::Setting,
    state::ClusterState,
    workload::{
        data::Origin,
        policy::Policy,
        record::{FailoverSpeed, WorkloadRecord},
    },
};
use postroad_core::level::Level;

use super::Release;

const AMS_1: NodeId = NodeId(1);
const AMS_2: NodeId = NodeId(2);
const FRA: NodeId = NodeId(3);
const WEB: NodeId = NodeId(4);
const DB: NodeId = NodeId(5);

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn names<'a>(names: impl IntoIterator<Item = &'a Name>) -> Vec<&'a str> {
    names.into_iter().map(Name::as_str).collect()
}

fn addresses(pairs: &[(NodeId, &str)]) -> BTreeMap<NodeId, String> {
    pairs.iter().map(|(node, address)| (*node, (*address).to_owned())).collect()
}

pub(super) fn assert_intact(state: &ClusterState, release: Release) {
    println!("the state of {release:?}");
    assert_eq!(state.cluster, Some(name("harbour")));
    assert_eq!(names(state.nodes.values().map(|node| &node.name)), ["ams-1", "ams-2", "fra-1", "web-1", "db-1"]);
    assert_eq!(state.nodes[&FRA].advertised.as_deref(), Some("10.0.0.3:9443"));
    assert_eq!(state.nodes[&FRA].domain.power, Some(name("power-3")));
    assert_eq!(state.revoked_nodes, [NodeId(6)].into());
    assert_eq!(state.settings.values().collect::<Vec<_>>(), [&Setting::FlowWaitSeconds(90)]);
    assert_eq!(state.tokens.values().filter(|token| token.revoked.is_some()).count(), 1);
    assert!(state.audit.len() > 20);

    let links: Vec<_> = state.links.values().collect();
    assert_eq!(names(links.iter().map(|link| &link.name)), ["sql", "cache"]);
    assert_eq!((links[0].spec.target, links[0].spec.target_address.as_str()), (DB, "10.0.0.5:6000"));
    assert_eq!(links[1].spec.consumers, addresses(&[(FRA, "10.0.0.3:5001"), (WEB, "10.0.0.4:5001")]));
    assert_eq!((links[0].spec.spread, links[1].spec.spread), (2, 3));
    assert!(!state.revocations.routes.is_empty());

    assert_eq!(names(state.balancers.keys()), ["orders"]);
    let orders = &state.balancers[&name("orders")].spec;
    assert_eq!((&orders.on, orders.databases["pg-3"].as_str()), (&[WEB].into(), "10.0.0.5:7003"));

    if release.format >= 1 {
        assert_eq!(state.database_epochs[&name("orders")]["pg-2"].epoch, 2);
        assert_servers(state);
        assert_workloads(state, release);
        let (_, table) = state.media.current().unwrap();
        assert_eq!((names(&table.balancers), names(table.relays.keys())), (vec!["web-1"], vec!["ams", "fra"]));
        assert_eq!((names(table.prefix_pins.values()), state.media.tables.len()), (vec!["fra"], 2));
        assert!(state.alerts.open.values().any(|alert| alert.notified.is_some()), "{:?}", state.alerts);
    }
    if release.format >= 2 {
        assert_eq!((state.level, links[0].is_reserved, links[1].is_reserved), (Level(release.format), false, true));
        assert_secret_and_history(state);
    }
    if release.format >= 3 {
        assert_data_and_spares(state);
    }
    if release.format >= 4 {
        assert_backups_and_restores(state);
    }
    if release.format >= 5 {
        assert_verification_and_timelines(state);
    }
}

fn assert_verification_and_timelines(state: &ClusterState) {
    assert_eq!(state.workloads.backups.settings.as_ref().unwrap().target.verify_days, Some(7));
    let backups = &state.workloads.workloads[&name("wiki")].backups;
    assert!(backups.log.verification.passed.is_some(), "{backups:?}");
    assert!(backups.baseline.is_some() && !backups.recorded.is_empty(), "{backups:?}");
    // The restore and the move.
    let timeline = &state.workloads.timelines[&name("wiki")];
    assert!(timeline.entries.len() >= 2, "{timeline:?}");
}

fn assert_backups_and_restores(state: &ClusterState) {
    let backups = &state.workloads.backups;
    let target = &backups.settings.as_ref().unwrap().target;
    assert!(target.location.ends_with("/backups") && target.minute_of_day == 120, "{target:?}");
    assert!(backups.cluster.last.is_some(), "{backups:?}");

    let wiki = &state.workloads.workloads[&name("wiki")];
    assert!(wiki.backups.password.is_some());
    let backup = &wiki.backups.log.last.as_ref().unwrap().made;
    let outcome = wiki.restores.outcome.as_ref().unwrap();
    assert!(outcome.result.is_ok(), "{outcome:?}");
    assert_eq!(outcome.restore.order.taken, backup.taken);
}

fn assert_data_and_spares(state: &ClusterState) {
    let workloads = &state.workloads.workloads;
    let wiki = &workloads[&name("wiki")];
    assert_eq!(wiki.spec.data.directories, ["/srv/pages"]);
    assert_eq!(wiki.spec.data.copy_every_seconds, Some(20));
    assert_eq!(wiki.spec.request_buffer_bytes, Some(2 << 20));
    let ownership = wiki.ownership.as_ref().unwrap();
    assert_eq!((ownership.owner, ownership.standby), (DB, Some(WEB)));
    assert!(matches!(ownership.origin, Origin::Moved(_)), "{ownership:?}");
    assert!(!workloads[&name("pinned")].has_lease());
    assert_eq!(workloads[&name("several")].spares.voters, [AMS_1, AMS_2, FRA].into());
}

fn assert_servers(state: &ClusterState) {
    let servers = &state.health.servers;
    assert_eq!(names(servers.keys()), ["dead", "shop"]);
    let dead = &servers[&name("dead")].spec;
    let shop = &servers[&name("shop")].spec;
    assert_eq!((dead.probe.protocol.as_str(), dead.probe.path.as_deref()), ("https", Some("/up")));
    assert_eq!((dead.probe.status, &dead.domain.zone), (Some(204), &Some(name("fra"))));
    assert_eq!((shop.node, names(&shop.routes)), (Some(DB), vec!["shop", "web"]));
}

fn assert_secret_and_history(state: &ClusterState) {
    assert_eq!(names(state.workloads.secrets.0.keys()), ["token"]);
    let WorkloadRecord { spec, history, .. } = &state.workloads.workloads[&name("secretive")];
    assert_eq!(names(spec.program.secrets.iter().map(|secret| &secret.name)), ["token"]);
    assert_eq!((spec.is_reserved, spec.prove_after_seconds), (true, Some(1)));
    assert_eq!(spec.program.settings.workdir.as_deref(), Some("/"));
    assert_eq!((history.current, history.revisions.len()), (2, 2));
}

fn assert_workloads(state: &ClusterState, release: Release) {
    let workloads = &state.workloads.workloads;
    let mut expected = vec!["available", "pinned", "secretive", "several", "stopped", "strict"];
    expected.retain(|name| release.format >= 2 || *name != "secretive");
    if release.format >= 3 {
        expected.push("wiki");
    }
    assert_eq!(names(workloads.keys()), expected);
    let strict = Policy { failback_delay_seconds: Some(300), ..Policy::STRICT };
    let several = Policy { replicas: 2, max_surge: 1, ..Policy::STRICT };
    for (workload, port, policy, health, from) in [
        ("strict", 8001, strict, "/healthz", (AMS_1, "10.0.0.1:9001")),
        ("available", 8002, Policy::AVAILABLE, "/ready", (FRA, "http://example.org/shop")),
        ("several", 8003, several, "/live", (AMS_2, "http://*")),
    ] {
        let record = &workloads[&name(workload)];
        let spec = &record.spec;
        assert_eq!((spec.port, spec.policy, spec.health.as_deref()), (Some(port), policy, Some(health)), "{workload}");
        assert_eq!((&spec.consumers, &spec.program.environment["PORT"]), (&addresses(&[from]), &port.to_string()));
        assert_eq!((record.has_lease(), record.placements.is_empty()), (workload == "strict", workload == "strict"));
    }
    assert_eq!(workloads[&name("strict")].spec.on, [WEB, DB]);
    assert_eq!(workloads[&name("pinned")].spec.on, [FRA]);
    let stopped = &workloads[&name("stopped")];
    assert!(stopped.stopped.is_some());
    assert_eq!(
        (stopped.spec.failover, stopped.spec.program.limits.memory_bytes),
        (FailoverSpeed::Slow, Some(256 << 20))
    );
}
