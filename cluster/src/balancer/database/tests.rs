//! Table tests that map probe evidence to routing decisions, and property tests that the order of events does not
//! affect a decision.

mod patroni;
mod stale_reads;
mod succession;

use core::time::Duration;

use proptest::prelude::*;

use super::{
    evidence::{Galera, Gaps, LeaderLock, Position, Replica, Sessions},
    prober::Prober,
    reads::ReadExclusion,
    *,
};

const NODES: [&str; 3] = ["a", "b", "c"];

fn at(ms: u64) -> MonotonicTime {
    MonotonicTime::ZERO.saturating_add(Duration::from_millis(1_000_000 + ms))
}

fn answer(node: &str, role: Role, epoch: u64) -> ProbeAnswer {
    let last = node.bytes().last().unwrap_or_default();
    ProbeAnswer {
        address: format!("10.0.0.{last}:5432").parse().unwrap(),
        identity: Some(node.into()),
        server: Some(node.into()),
        cluster: Some("7".into()),
        role,
        writable: role != Role::Secondary,
        epoch,
        connections: 1,
        connections_max: 100,
        active: 0,
        position: Some(Position::bytes(1_000)),
        replicas: NODES.iter().map(|node| Replica::Identity((*node).to_owned())).collect(),
        streams_as: None,
        refused: None,
        version: "15".into(),
        gaps: Gaps::default(),
        galera: None,
        sessions: Sessions::default(),
    }
}

#[allow(clippy::unnecessary_wraps, reason = "an outcome is what tables hold")]
fn primary(node: &str, epoch: u64) -> ProbeResult {
    Ok(answer(node, Role::Primary, epoch))
}

#[allow(clippy::unnecessary_wraps, reason = "an outcome is what tables hold")]
fn secondary(node: &str, epoch: u64) -> ProbeResult {
    Ok(answer(node, Role::Secondary, epoch))
}

fn failed(cause: ProbeErrorKind) -> ProbeResult {
    Err(ProbeError::new(cause, "the node's words"))
}

fn list(nodes: &[&str]) -> BTreeMap<String, String> {
    nodes.iter().map(|node| ((*node).to_owned(), format!("{node}:5432"))).collect()
}

/// A balancer whose first probes have finished, with no evidence left.
fn with(settings: Settings, nodes: &[&str]) -> DatabaseBalancer {
    DatabaseBalancer { unheard: BTreeSet::new(), ..DatabaseBalancer::new(settings, list(nodes), Memory::default()) }
}

fn balancer() -> DatabaseBalancer {
    with(Settings::default(), &NODES)
}

fn on(balancer: &mut DatabaseBalancer, ms: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    balancer.on(Turn { now: at(ms), ..Turn::default() }, event, &mut effects);
    effects
}

fn probed(balancer: &mut DatabaseBalancer, ms: u64, node: &str, outcome: ProbeResult) -> Vec<Effect> {
    probed_with(balancer, ms, node, outcome, None)
}

fn probed_with(
    balancer: &mut DatabaseBalancer,
    ms: u64,
    node: &str,
    outcome: ProbeResult,
    lock: Option<LeaderLock>,
) -> Vec<Effect> {
    let event = Event::Probed { node: node.into(), listed: format!("{node}:5432"), outcome: Box::new(outcome), lock };
    on(balancer, ms, event)
}

/// The chosen primary, or why there is none.
fn write(balancer: &DatabaseBalancer) -> Result<&str, &NoPrimary> {
    balancer.routing.write.as_ref().map(|target| target.node.as_str())
}

/// Writes are rejected because `b` once had a higher epoch than `a`.
fn older(epoch: u64) -> NoPrimary {
    NoPrimary::Older { nodes: vec!["a".into()], epoch, newest: vec!["b".into()] }
}

fn readers(balancer: &DatabaseBalancer) -> Vec<&str> {
    balancer.routing.readers.iter().map(|reader| reader.target.node.as_str()).collect()
}

#[allow(clippy::option_option, reason = "whether, and all but whom")]
fn closed(effects: &[Effect]) -> Option<Option<&str>> {
    effects.iter().find_map(|effect| match effect {
        Effect::CloseWrites { but, .. } => Some(but.as_deref()),
        _ => None,
    })
}

fn lines(effects: &[Effect]) -> Vec<String> {
    let lines = effects.iter().filter_map(|effect| match effect {
        Effect::Log { line } => Some(line.to_string()),
        _ => None,
    });
    lines.collect()
}

/// A cluster whose primary is `a` and in which every node responded at 0 ms.
fn settled() -> DatabaseBalancer {
    let mut balancer = balancer();
    probed(&mut balancer, 0, "a", primary("a", 1));
    probed(&mut balancer, 0, "b", secondary("b", 1));
    probed(&mut balancer, 0, "c", secondary("c", 1));
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b", "c"]));
    balancer
}

// Which node is the primary, as a table.
// DB-2, with `epochs_survive_a_restart`, `writes_are_rejected_while_two_primaries_share_an_epoch`,
// `writes_go_to_the_holder_of_the_leader_lock` and `the_first_synced_node_of_galera_gets_the_writes`.
#[test]
fn primary_must_be_healthy_writable_and_have_the_highest_epoch() {
    let read_only = |node: &str| Ok(ProbeAnswer { writable: false, ..answer(node, Role::Primary, 2) });
    let single = |node: &str| Ok(answer(node, Role::None, 0));
    let stranger = |node: &str| Ok(ProbeAnswer { identity: Some("x".into()), ..answer(node, Role::Primary, 9) });
    let foreign = |node: &str| Ok(ProbeAnswer { cluster: Some("8".into()), ..answer(node, Role::Secondary, 1) });
    let names = |nodes: &[&str]| nodes.iter().map(|node| (*node).to_owned()).collect::<Vec<_>>();
    type Case = (&'static str, Vec<(&'static str, ProbeResult)>, Result<&'static str, NoPrimary>);
    let table: Vec<Case> = vec![
        ("nothing is known", vec![], Err(NoPrimary::NobodyHealthy)),
        ("one node reports primary", vec![("a", secondary("a", 1)), ("b", primary("b", 1))], Ok("b")),
        ("an isolated old primary is ignored", vec![("a", primary("a", 1)), ("b", primary("b", 2))], Ok("b")),
        (
            "a secondary reports a newer epoch",
            vec![("a", primary("a", 1)), ("b", secondary("b", 2))],
            Err(NoPrimary::Older { nodes: names(&["a"]), epoch: 2, newest: names(&["b"]) }),
        ),
        (
            "two primaries in one epoch",
            vec![("a", secondary("a", 1)), ("b", primary("b", 2)), ("c", primary("c", 2))],
            Err(NoPrimary::Ambiguous { nodes: names(&["b", "c"]) }),
        ),
        ("the primary is read-only", vec![("a", read_only("a"))], Err(NoPrimary::ReadOnly { nodes: names(&["a"]) })),
        ("another node is writable in the same epoch", vec![("a", read_only("a")), ("b", primary("b", 2))], Ok("b")),
        ("only replicas", vec![("b", secondary("b", 1))], Err(NoPrimary::NobodyAnnounces)),
        ("a single server among others", vec![("a", single("a"))], Err(NoPrimary::Outside { node: "a".into() })),
        (
            "a replica that accepts writes",
            vec![("b", Ok(ProbeAnswer { writable: true, ..answer("b", Role::Secondary, 1) }))],
            Err(NoPrimary::Replicating { nodes: names(&["b"]) }),
        ),
        (
            "a writable replica with an unresponsive primary",
            vec![
                ("a", failed(ProbeErrorKind::Timeout)),
                ("b", Ok(ProbeAnswer { writable: true, ..answer("b", Role::Secondary, 1) })),
            ],
            Err(NoPrimary::SourceLost { lost: names(&["a"]), nodes: names(&["b"]) }),
        ),
        (
            "two single servers",
            vec![("a", single("a")), ("b", single("b"))],
            Err(NoPrimary::Ambiguous { nodes: names(&["a", "b"]) }),
        ),
        ("a cluster is preferred to a single server", vec![("a", single("a")), ("b", primary("b", 1))], Ok("b")),
        ("an unknown node and its epoch are excluded", vec![("a", stranger("a")), ("b", primary("b", 1))], Ok("b")),
        (
            "two database clusters",
            vec![("b", foreign("b")), ("a", primary("a", 1))],
            Err(NoPrimary::Clusters { nodes: vec![("a".into(), "7".into()), ("b".into(), "8".into())] }),
        ),
    ];
    for (case, outcomes, expected) in table {
        let mut balancer = balancer();
        for (node, outcome) in outcomes {
            probed(&mut balancer, 0, node, outcome);
        }
        assert_eq!(write(&balancer), expected.as_ref().copied(), "{case}");
    }
    let mut alone = with(Settings::default(), &["a"]);
    probed(&mut alone, 0, "a", single("a"));
    assert_eq!(write(&alone), Ok("a"), "a single server should accept writes");
}

#[test]
fn configured_cluster_id_excludes_only_nodes_of_other_clusters() {
    let settings = Settings { cluster: Some("7".into()), ..Settings::default() };
    let mut balancer = with(settings, &NODES);
    probed(&mut balancer, 0, "a", primary("a", 1));
    probed(&mut balancer, 0, "b", Ok(ProbeAnswer { cluster: Some("8".into()), ..answer("b", Role::Primary, 5) }));
    assert_eq!(write(&balancer), Ok("a"));
    let aside = balancer.report(at(0)).nodes[1].aside.clone();
    assert!(aside.unwrap().starts_with("it belongs to a different database cluster, 8; if that is the intended"));
}

/// Creates a new balancer from the state that `balancer` last persisted.
fn restarted(balancer: &DatabaseBalancer) -> DatabaseBalancer {
    DatabaseBalancer::new(balancer.settings.clone(), balancer.listed.clone(), balancer.memory.clone())
}

// The newest primary is lost and the balancer then restarts. The former primary must get no writes.
#[test]
fn epochs_survive_a_restart() {
    let mut balancer = settled();
    let effects = probed(&mut balancer, 10, "b", primary("b", 2));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Remember { .. })), "{effects:?}");
    assert_eq!(
        probed(&mut balancer, 20, "b", primary("b", 2)).len(),
        1,
        "expected only a timer, and nothing persisted"
    );
    let mut balancer = restarted(&balancer);
    probed(&mut balancer, 0, "b", failed(ProbeErrorKind::Refused));
    probed(&mut balancer, 0, "c", secondary("c", 1));
    probed(&mut balancer, 0, "a", primary("a", 1));
    assert_eq!(write(&balancer), Err(&older(2)));
    // A node at a different address or in a different database cluster counts as a different node.
    let moved = BTreeMap::from([("a".to_owned(), "a:5432".to_owned()), ("b".to_owned(), "new:5432".to_owned())]);
    on(&mut balancer, 10, Event::Nodes { nodes: moved });
    assert_eq!(write(&balancer), Ok("a"));
}

#[test]
fn a_recreated_database_cluster_gets_writes_only_once_it_is_configured() {
    let mut old = settled();
    probed(&mut old, 10, "b", primary("b", 2));
    let recreated = || Ok(ProbeAnswer { cluster: Some("8".into()), ..answer("a", Role::Primary, 1) });
    let mut balancer = restarted(&old);
    for (node, outcome) in
        [("b", failed(ProbeErrorKind::Refused)), ("c", failed(ProbeErrorKind::Refused)), ("a", recreated())]
    {
        probed(&mut balancer, 0, node, outcome);
    }
    assert_eq!(write(&balancer), Err(&NoPrimary::NobodyHealthy));
    assert_eq!(balancer.memory, old.memory);
    old.settings.cluster = Some("8".into());
    let mut balancer = restarted(&old);
    for (node, outcome) in
        [("b", failed(ProbeErrorKind::Refused)), ("c", failed(ProbeErrorKind::Refused)), ("a", recreated())]
    {
        probed(&mut balancer, 0, node, outcome);
    }
    assert_eq!(write(&balancer), Ok("a"));
}

// A balancer learns the epochs that only another balancer of the cluster has seen. DB-43, with
// `no_connection_is_bound_to_an_older_epoch_once_a_newer_one_was_seen` and
// `balancer_uses_clusters_database_list_even_without_control_plane`.
#[test]
fn balancers_of_a_cluster_share_the_highest_epochs() {
    let mut first = settled();
    probed(&mut first, 10, "b", primary("b", 2));
    let seen = first.unagreed(at(10));
    let epochs = |epochs: &KnownEpochs| epochs.values().map(|known| known.epoch).collect::<Vec<_>>();
    assert_eq!(epochs(&seen), [1, 2, 1]);
    let mut second = balancer();
    probed(&mut second, 20, "a", primary("a", 1));
    let effects = on(&mut second, 30, Event::Agreed { epochs: seen.clone() });
    assert_eq!(closed(&effects), Some(None));
    assert_eq!(write(&second), Err(&older(2)));
    assert_eq!(second.unagreed(at(30)), KnownEpochs::new());
    // A node at a different address or in a different database cluster counts as a different node.
    let moved = seen.iter().map(|(node, known)| (node.clone(), KnownEpoch { listed: "x:1".into(), ..known.clone() }));
    let foreign = KnownEpoch { cluster: Some("8".into()), ..seen["b"].clone() };
    for others in [moved.collect(), KnownEpochs::from([("b".to_owned(), foreign)])] {
        let mut third = balancer();
        probed(&mut third, 20, "a", primary("a", 1));
        on(&mut third, 30, Event::Agreed { epochs: others });
        assert_eq!(write(&third), Ok("a"));
    }
}

// A compromised balancer reports epochs that no node ever had. This has no effect while the nodes respond. If a node is
// unreachable, the effect lasts only as long as that node is listed.
#[test]
fn epochs_from_other_balancers_count_only_while_the_node_is_unreachable() {
    let mut balancer = settled();
    let claim = |node: &&str| {
        let known = KnownEpoch { listed: format!("{node}:5432"), cluster: Some("7".into()), epoch: u64::MAX };
        ((*node).to_owned(), known)
    };
    on(&mut balancer, 10, Event::Agreed { epochs: NODES.iter().map(claim).collect() });
    assert_eq!(write(&balancer), Ok("a"));
    for miss in 0..balancer.settings.unhealthy_after {
        probed(&mut balancer, 20 + miss, "b", failed(ProbeErrorKind::Refused));
    }
    assert_eq!(write(&balancer), Err(&older(u64::MAX)));
    assert!(older(7).to_string().contains("than epoch 7, which was seen on b. If the newer node was lost or rebuilt"));
    let without = list(&["a", "c"]);
    let with = list(&NODES);
    on(&mut balancer, 40, Event::Nodes { nodes: without });
    assert_eq!(write(&balancer), Ok("a"));
    // The cluster has forgotten them too by then.
    on(&mut balancer, 41, Event::Agreed { epochs: KnownEpochs::new() });
    on(&mut balancer, 42, Event::Nodes { nodes: with });
    assert_eq!(write(&balancer), Ok("a"));
    assert!(balancer.memory.nodes.values().all(|kept| kept.epoch_max == 1), "the reported epoch must not be persisted");
}

#[test]
fn lock_that_cannot_be_queried_is_trusted_until_a_second_node_is_writable() {
    let mut balancer = with(Settings { leader_lock: true, ..Settings::default() }, &NODES);
    probed_with(&mut balancer, 0, "a", primary("a", 1), Some(LeaderLock::Held));
    for ms in 1..10 {
        assert_eq!(closed(&probed_with(&mut balancer, ms, "a", primary("a", 1), None)), None);
    }
    assert_eq!(write(&balancer), Ok("a"));
    assert_eq!(closed(&probed_with(&mut balancer, 10, "b", primary("b", 2), None)), Some(None));
    probed_with(&mut balancer, 20, "b", primary("b", 2), Some(LeaderLock::Held));
    assert_eq!(write(&balancer), Ok("b"));
}

// Patroni's leader lock decides which node receives writes. If the primary's agent dies, another node may soon be
// elected while the old primary still accepts writes.
#[test]
fn writes_go_to_the_holder_of_the_leader_lock() {
    let settings = Settings { leader_lock: true, ..Settings::default() };
    let dead = || Some(LeaderLock::Unknown { why: "connection refused".into() });
    let held = || Some(LeaderLock::Held);
    let not_held = || Some(LeaderLock::NotHeld);
    let leads = || {
        let mut balancer = with(settings.clone(), &NODES);
        probed_with(&mut balancer, 0, "a", primary("a", 1), not_held());
        assert!(
            balancer.routing.write.as_ref().unwrap_err().to_string().contains("a accepts writes, but does not hold")
        );
        probed_with(&mut balancer, 10, "a", primary("a", 1), held());
        assert_eq!(write(&balancer), Ok("a"));
        balancer
    };
    let mut balancer = leads();
    for (ms, closes) in [(20, None), (30, None), (40, Some(None))] {
        assert_eq!(closed(&probed_with(&mut balancer, ms, "a", primary("a", 1), dead())), closes, "at {ms}");
    }
    let why = balancer.routing.write.as_ref().unwrap_err().to_string();
    assert_eq!(why, "a accepts writes, but gets no response from Patroni (connection refused)");
    probed_with(&mut balancer, 50, "b", primary("b", 2), held());
    assert_eq!(write(&balancer), Ok("b"));

    // An agent's "not held" takes effect immediately, unless the agent was down and has just started.
    assert_eq!(closed(&probed_with(&mut leads(), 20, "a", primary("a", 1), not_held())), Some(None));
    let mut balancer = leads();
    for lock in [dead(), not_held(), held(), dead(), held()] {
        assert_eq!(closed(&probed_with(&mut balancer, 20, "a", primary("a", 1), lock)), None);
    }
    // A node that was promoted by mistake has a higher epoch but no lock.
    probed_with(&mut balancer, 30, "c", primary("c", 2), not_held());
    assert_eq!(write(&balancer), Ok("a"));
    // Right after a failover, the old primary still appears to hold the lock.
    probed_with(&mut balancer, 40, "b", primary("b", 3), held());
    assert_eq!(write(&balancer), Ok("b"));
}

// A new balancer cannot query a primary that has no free connection slot.
#[test]
fn saturated_primary_is_remembered_across_a_restart() {
    let before = settled();
    let mut balancer = restarted(&before);
    probed(&mut balancer, 0, "b", secondary("b", 1));
    probed(&mut balancer, 0, "c", secondary("c", 1));
    probed(&mut balancer, 0, "a", failed(ProbeErrorKind::Saturated));
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b", "c"]));
    assert_eq!(balancer.routing.write.as_ref().unwrap().address, answer("a", Role::Primary, 1).address);
    // A primary that is down is not restored from the persisted state.
    let mut balancer = restarted(&before);
    for (node, outcome) in [("b", secondary("b", 1)), ("c", secondary("c", 1)), ("a", failed(ProbeErrorKind::Refused))]
    {
        probed(&mut balancer, 0, node, outcome);
    }
    assert_eq!(write(&balancer), Err(&NoPrimary::NobodyAnnounces));
}

// A balancer that has just started does not assume that the first primary to respond is the newest.
#[test]
fn there_is_no_primary_before_every_node_was_probed() {
    let mut balancer = DatabaseBalancer::new(Settings::default(), list(&NODES), Memory::default());
    probed(&mut balancer, 0, "a", primary("a", 1));
    let starting = NoPrimary::Starting { nodes: vec!["b".into(), "c".into()] };
    assert_eq!(write(&balancer), Err(&starting));
    probed(&mut balancer, 10, "b", failed(ProbeErrorKind::Refused));
    let effects = probed(&mut balancer, 20, "c", primary("c", 2));
    assert_eq!(write(&balancer), Ok("c"), "a failed probe also counts as a probe");
    assert_eq!(
        lines(&effects),
        ["node c is healthy: primary, database epoch 2", "writes go to c, database epoch 2 (generation 1)"]
    );
    on(&mut balancer, 30, Event::Nodes { nodes: list(&["a", "b", "c", "d"]) });
    assert_eq!(write(&balancer), Ok("c"), "adding a node must not stop writes");
}

// DB-45: which nodes take reads, as a table.
// DB-3, DB-8, with `a_replica_that_the_primary_does_not_list_gets_no_reads`,
// `a_cascading_replica_gets_reads_while_its_chain_reaches_the_primary` and
// `the_primary_takes_reads_only_if_configured`.
#[test]
fn reads_go_to_streaming_replicas_within_lag_and_connection_limits() {
    let no_limit = Settings { max_lag_bytes: 0, max_lag_seconds: 0, ..Settings::default() };
    let with_primary = Settings { primary_in_ro: true, ..Settings::default() };
    let far =
        |bytes: u64| ProbeAnswer { position: Some(Position::bytes(1_000 - bytes)), ..answer("b", Role::Secondary, 1) };
    let limit = |max_lag_bytes| Settings { max_lag_bytes, ..Settings::default() };
    let full = |connections| ProbeAnswer { connections, ..answer("b", Role::Secondary, 1) };
    let without_position = ProbeAnswer { position: None, ..answer("b", Role::Secondary, 1) };
    let none = answer("b", Role::None, 0);
    let table: Vec<(&str, Settings, ProbeAnswer, Result<(), &str>)> = vec![
        ("streams and keeps up", Settings::default(), far(0), Ok(())),
        ("just within the limit", limit(999), far(999), Ok(())),
        ("over the limit", limit(998), far(999), Err("it is 999 bytes and 0.0 s behind")),
        ("six connections left", Settings::default(), full(94), Ok(())),
        ("only the reserve left", Settings::default(), full(95), Err("95 of its 100 connections are in use")),
        (
            "no position reported",
            Settings::default(),
            without_position.clone(),
            Err("its lag is unknown, and a lag limit is set"),
        ),
        ("no position reported and no limit set", no_limit, without_position, Ok(())),
        ("outside", with_primary, none, Err("it is not part of the same cluster as the other nodes")),
    ];
    for (case, settings, b_response, expected) in table {
        let mut balancer = with(settings, &NODES);
        probed(&mut balancer, 0, "a", primary("a", 1));
        probed(&mut balancer, 0, "b", Ok(b_response));
        let chosen = balancer.routing.write.clone().ok();
        let reads = balancer.facts(at(0)).check_reads("b", chosen.as_ref()).map(|_| ()).map_err(|why| why.to_string());
        assert_eq!(reads, expected.map_err(str::to_owned), "{case}");
    }
}

// The primary's replica list decides whether a replica is streaming.
#[test]
fn a_replica_that_the_primary_does_not_list_gets_no_reads() {
    let mut balancer = settled();
    let by_address = Replica::Address("10.0.0.99".parse().unwrap());
    let listed = vec![Replica::Identity("b".into()), by_address];
    probed(&mut balancer, 100, "a", Ok(ProbeAnswer { replicas: listed, ..answer("a", Role::Primary, 1) }));
    assert_eq!(readers(&balancer), ["b", "c"], "c is listed by its address, 10.0.0.99");
    probed(&mut balancer, 200, "a", Ok(ProbeAnswer { replicas: vec![], ..answer("a", Role::Primary, 1) }));
    assert_eq!(readers(&balancer), Vec::<&str>::new());
    let report = balancer.report(at(200));
    assert_eq!(report.nodes[1].no_reads.as_deref(), Some("a does not list it as connected"));
}

#[test]
fn the_primary_takes_reads_only_if_configured() {
    let mut balancer = settled();
    assert_eq!(
        balancer.facts(at(0)).check_reads("a", balancer.routing.write.as_ref().ok()),
        Err(ReadExclusion::Primary)
    );
    balancer.settings.primary_in_ro = true;
    probed(&mut balancer, 10, "a", primary("a", 1));
    assert_eq!(readers(&balancer), ["a", "b", "c"]);
}

// DB-42: the first two failures close nothing, and the third does. The next success restores the node.
#[test]
fn unreachable_node_is_excluded_after_three_failures() {
    let mut balancer = settled();
    for ms in [10, 20] {
        let effects = probed(&mut balancer, ms, "a", failed(ProbeErrorKind::Refused));
        assert_eq!((closed(&effects), lines(&effects)), (None, vec![]));
        assert_eq!(write(&balancer), Ok("a"));
    }
    let effects = probed(&mut balancer, 30, "a", failed(ProbeErrorKind::Refused));
    assert_eq!(closed(&effects), Some(None));
    assert_eq!(write(&balancer), Err(&NoPrimary::NobodyAnnounces));
    assert_eq!(readers(&balancer), ["b", "c"], "reads continue");
    let log_lines = lines(&effects);
    assert!(
        log_lines[0].starts_with("node a excluded: 3 consecutive probes failed: connection refused"),
        "{log_lines:?}"
    );
    assert_eq!(log_lines[1], "writes are rejected: no healthy node reports that it is the primary (generation 2)");
    let effects = probed(&mut balancer, 40, "a", primary("a", 1));
    assert_eq!(
        lines(&effects),
        ["node a is healthy: primary, database epoch 1", "writes go to a, database epoch 1 (generation 3)"]
    );
}

#[test]
fn probe_delayed_by_a_process_pause_closes_no_connections() {
    for (node, outcome) in [("a", failed(ProbeErrorKind::Refused)), ("b", secondary("b", 1))] {
        let mut balancer = settled();
        assert_eq!(closed(&probed(&mut balancer, 9_000, node, outcome)), None, "{node}");
        assert_eq!(closed(&on(&mut balancer, 9_000, Event::EvidenceExpired)), None, "{node}");
        assert_eq!(
            closed(&probed(&mut balancer, 9_300, "a", primary("a", 1))),
            Some(Some("a")),
            "only connections to a should stay open"
        );
    }
}

// Without probes, a node's state becomes unknown at the age limit. The node is not at fault, so its connections are
// closed only after a probe result. DB-14, with `the_order_of_arrival_never_changes_the_choice`,
// `down_or_unprobed_nodes_get_no_traffic`, `primary_that_rejects_the_monitoring_account_stays_primary`,
// `saturated_primary_is_remembered_across_a_restart`, `epoch_is_remembered_while_its_node_is_listed` and
// `connection_limit_is_reported_even_if_an_existing_connection_responds`.
#[test]
fn probe_results_expire_without_closing_connections() {
    let asleep = || {
        let mut balancer = settled();
        let effects = probed(&mut balancer, 1_000, "b", secondary("b", 1));
        assert!(effects.contains(&Effect::ExpireAt { at: at(5_000) }), "{effects:?}");
        assert_eq!(write(&balancer), Ok("a"));
        let effects = on(&mut balancer, 5_000, Event::EvidenceExpired);
        assert_eq!((closed(&effects), readers(&balancer)), (None, vec!["b"]));
        assert!(lines(&effects)[0].contains("its last response is 5000 ms old"), "{effects:?}");
        assert_eq!(write(&balancer), Err(&NoPrimary::NobodyAnnounces), "new connections should be rejected");
        assert_eq!(
            closed(&probed(&mut balancer, 5_005, "b", secondary("b", 1))),
            None,
            "an unknown primary must not close connections"
        );
        balancer
    };
    let mut same = asleep();
    assert_eq!(
        closed(&probed(&mut same, 5_010, "a", primary("a", 1))),
        Some(Some("a")),
        "only connections to a should stay open"
    );
    let mut demoted = asleep();
    assert_eq!(closed(&probed(&mut demoted, 5_010, "a", secondary("a", 1))), Some(None));
    let mut lost = asleep();
    for (ms, closes) in [(5_010, None), (6_000, None), (7_000, Some(None))] {
        assert_eq!(closed(&probed(&mut lost, ms, "a", failed(ProbeErrorKind::Refused))), closes, "at {ms}");
    }
    let mut replaced = asleep();
    assert_eq!(closed(&probed(&mut replaced, 5_010, "b", primary("b", 2))), Some(Some("b")));
}

// DB-20: an unresponsive node is excluded after exactly the configured number of timeouts.
#[test]
fn hung_node_is_excluded_after_the_configured_number_of_misses() {
    let mut balancer = settled();
    let mut prober = Prober::new("a".into(), "a:5432".into(), &balancer.settings);
    let turn = |ms| Turn { now: at(ms), ..Turn::default() };
    let mut effects = Vec::new();
    // The last response was at 0, so the next probe starts one period later.
    let mut timers = vec![(980, prober::Event::Due), (5_000, prober::Event::Started)];
    let mut missed = Vec::new();
    while missed.len() < 3 {
        timers.sort_by_key(|(ms, _)| *ms);
        let (ms, event) = timers.remove(0);
        if ms == 5_000 {
            on(&mut balancer, ms, Event::EvidenceExpired);
            break;
        }
        prober.on(turn(ms), event, &mut effects);
        for effect in effects.drain(..) {
            match effect {
                prober::Effect::Probe { probe, within_ms } => {
                    timers.push((ms + within_ms, prober::Event::Expired { probe }));
                }
                prober::Effect::DueAt { at: due } => {
                    timers.push((due.duration_since(at(0)).as_millis() as u64, prober::Event::Due));
                }
                prober::Effect::Tell { outcome, .. } => {
                    missed.push(closed(&probed(&mut balancer, ms, "a", *outcome)).is_some());
                }
            }
        }
    }
    assert_eq!(missed, [false, false, true]);
}

// A change that a node reports about itself takes effect immediately, as does a higher epoch on another node. DB-20 is
// covered by four tests: immediate changes (here); misses within the bound; real writes and reads; a real black hole.
#[test]
fn demotion_promotion_and_read_only_primary_take_effect_immediately() {
    let mut demoted = settled();
    assert_eq!(closed(&probed(&mut demoted, 10, "a", secondary("a", 1))), Some(None));
    let mut promoted = settled();
    let effects = probed(&mut promoted, 10, "b", primary("b", 2));
    assert_eq!((closed(&effects), write(&promoted)), (Some(Some("b")), Ok("b")));
    assert_eq!(readers(&promoted), ["c"], "the old primary should get no reads");
    let mut read_only = settled();
    let outcome = Ok(ProbeAnswer { writable: false, ..answer("a", Role::Primary, 1) });
    assert_eq!(closed(&probed(&mut read_only, 10, "a", outcome)), Some(None));
    let mut open = settled();
    open.settings.close_rw_on_primary_change = false;
    assert_eq!(closed(&probed(&mut open, 10, "b", primary("b", 2))), None);
}

// A former primary stays excluded when the new primary is lost.
#[test]
fn epoch_is_remembered_while_its_node_is_listed() {
    let mut balancer = settled();
    probed(&mut balancer, 10, "b", primary("b", 2));
    probed(&mut balancer, 10_000, "a", primary("a", 1));
    assert_eq!(write(&balancer), Err(&older(2)));
    on(&mut balancer, 10_001, Event::Nodes { nodes: list(&["a", "c"]) });
    assert_eq!(write(&balancer), Ok("a"), "the lost node was removed from the list");
}

// When two standbys are promoted, writes are rejected, write connections are closed, and both nodes are named. Writes
// resume when one of them stops.
#[test]
fn writes_are_rejected_while_two_primaries_share_an_epoch() {
    let mut balancer = settled();
    probed(&mut balancer, 10, "b", primary("b", 2));
    let effects = probed(&mut balancer, 20, "c", primary("c", 2));
    assert_eq!(closed(&effects), Some(None));
    assert!(
        lines(&effects).iter().any(|line| line.contains("all primaries with the same database epoch")),
        "{effects:?}"
    );
    let report = balancer.report(at(20));
    assert_eq!((report.primary, report.ambiguous), (None, vec!["b".to_owned(), "c".to_owned()]));
    for ms in [30, 40, 50] {
        probed(&mut balancer, ms, "c", failed(ProbeErrorKind::Refused));
    }
    assert_eq!(write(&balancer), Ok("b"));
}

// DB-15: a replica that stops replaying gets no reads until it has caught up.
#[test]
fn lagging_replica_is_excluded_from_reads_until_it_catches_up() {
    let mut balancer = settled();
    let moved =
        |node: &str, role, bytes| Ok(ProbeAnswer { position: Some(Position::bytes(bytes)), ..answer(node, role, 1) });
    for second in 1..=6 {
        probed(&mut balancer, second * 1_000, "a", moved("a", Role::Primary, 1_000 + second));
        probed(&mut balancer, second * 1_000, "b", moved("b", Role::Secondary, 1_000));
        probed(&mut balancer, second * 1_000, "c", moved("c", Role::Secondary, 1_000 + second));
    }
    assert_eq!(readers(&balancer), ["b", "c"], "5 s behind is within the limit");
    probed(&mut balancer, 6_500, "b", moved("b", Role::Secondary, 1_000));
    assert_eq!(readers(&balancer), ["c"]);
    assert_eq!(balancer.report(at(6_500)).nodes[1].lag_ms, Some(5_500));
    probed(&mut balancer, 7_000, "b", moved("b", Role::Secondary, 1_006));
    assert_eq!(readers(&balancer), ["b", "c"]);
}

// DB-15: with an idle primary no replica is behind.
#[test]
fn replicas_of_an_idle_primary_keep_getting_reads() {
    let mut balancer = settled();
    balancer.settings.max_lag_seconds = 2;
    for second in 1..=30 {
        for (node, outcome) in [("a", primary("a", 1)), ("b", secondary("b", 1)), ("c", secondary("c", 1))] {
            probed(&mut balancer, second * 1_000, node, outcome);
        }
        assert_eq!(readers(&balancer), ["b", "c"], "after {second} s");
    }
}

// A node that is down or was never probed gets nothing.
#[test]
fn down_or_unprobed_nodes_get_no_traffic() {
    let mut balancer = balancer();
    probed(&mut balancer, 0, "b", secondary("b", 1));
    for ms in [0, 10, 20] {
        probed(&mut balancer, ms, "a", failed(ProbeErrorKind::Refused));
    }
    assert_eq!((write(&balancer), readers(&balancer)), (Err(&NoPrimary::NobodyAnnounces), vec!["b"]));
    let nodes = [("b", "b:5432"), ("c", "elsewhere:5432")];
    let nodes: BTreeMap<String, String> = nodes.iter().map(|(id, at)| ((*id).to_owned(), (*at).to_owned())).collect();
    let effects = on(&mut balancer, 30, Event::Nodes { nodes: nodes.clone() });
    assert_eq!((closed(&effects), readers(&balancer)), (None, vec!["b"]));
    assert!(effects.contains(&Effect::SetProbedNodes { nodes }));
    let effects = probed(&mut balancer, 40, "c", primary("c", 1));
    assert_eq!(effects, [], "a probe of its old address does not count for the new one");
}

// A standby was promoted by mistake, and then rebuilt from the primary.
#[test]
fn hint_for_a_rebuilt_node_shows_the_command_that_clears_its_epoch() {
    let mut balancer = settled();
    probed(&mut balancer, 10, "b", primary("b", 2));
    probed(&mut balancer, 20, "b", secondary("b", 1));
    let hint = write(&balancer).unwrap_err().to_string();
    assert!(hint.contains("rebuilt") && hint.contains("postroad balancer set NAME --without b"), "{hint}");
    on(&mut balancer, 30, Event::Nodes { nodes: list(&["a", "c"]) });
    on(&mut balancer, 40, Event::Nodes { nodes: list(&NODES) });
    for mut balancer in [restarted(&balancer), balancer] {
        for (node, outcome) in [("a", primary("a", 1)), ("b", secondary("b", 1)), ("c", secondary("c", 1))] {
            probed(&mut balancer, 50, node, outcome);
        }
        assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b", "c"]));
    }
}

// A node that rejects the monitoring account is not dead.
#[test]
fn primary_that_rejects_the_monitoring_account_stays_primary() {
    use ProbeErrorKind::{Account, Authentication, Busy, Closed, Query, Rights, Saturated, Tls};
    for cause in [Saturated, Busy, Closed, Authentication, Account, Rights, Query, Tls] {
        let readers_left = if [Saturated, Busy, Closed].contains(&cause) { vec!["c"] } else { vec!["b", "c"] };
        let mut balancer = settled();
        let effects = probed(&mut balancer, 1_000, "a", failed(cause));
        assert!(lines(&effects)[0].starts_with("node a is up but cannot be monitored, and keeps"), "{effects:?}");
        for second in 1..=20 {
            let effects = probed(&mut balancer, second * 1_000, "a", failed(cause));
            assert_eq!((closed(&effects), lines(&effects)), (None, vec![]));
            probed(&mut balancer, second * 1_000, "b", failed(cause));
            probed(&mut balancer, second * 1_000, "c", secondary("c", 1));
        }
        assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), readers_left));
        probed(&mut balancer, 21_000, "b", secondary("b", 1));
        assert_eq!(readers(&balancer), ["b", "c"]);
    }
}

// MariaDB and MySQL may have no epochs.
#[test]
fn persistently_busy_primary_yields_to_a_responsive_one() {
    let mut balancer = settled();
    probed(&mut balancer, 10, "a", failed(ProbeErrorKind::Busy));
    probed(&mut balancer, 20, "b", primary("b", 1));
    assert_eq!(write(&balancer), Err(&NoPrimary::Ambiguous { nodes: vec!["a".into(), "b".into()] }));
    probed(&mut balancer, 30, "a", failed(ProbeErrorKind::Busy));
    let effects = probed(&mut balancer, 40, "a", failed(ProbeErrorKind::Busy));
    assert_eq!((write(&balancer), closed(&effects)), (Ok("b"), Some(Some("b"))));
}

#[test]
fn lag_is_unknown_if_a_replica_rejects_the_monitoring_account() {
    let mut balancer = settled();
    let position = Some(Position::bytes(2_000));
    for second in 1..=120 {
        probed(&mut balancer, second * 1_000, "a", Ok(ProbeAnswer { position, ..answer("a", Role::Primary, 1) }));
        probed(&mut balancer, second * 1_000, "b", failed(ProbeErrorKind::Authentication));
    }
    let why = balancer.report(at(120_000)).nodes[1].no_reads.clone();
    assert_eq!(why, Some(ReadExclusion::LagUnknown.to_string()));
    assert!(lines(&probed(&mut balancer, 120_100, "b", failed(ProbeErrorKind::Timeout))).is_empty());
    let effects = probed(&mut balancer, 120_200, "b", Ok(ProbeAnswer { position, ..answer("b", Role::Secondary, 1) }));
    assert_eq!(lines(&effects), ["node b is healthy: secondary, database epoch 1"]);
    assert_eq!(readers(&balancer), ["b"]);
}

// An older monitoring connection still works while new ones are rejected. Its response is used, and the rejection is
// reported.
#[test]
fn connection_limit_is_reported_even_if_an_existing_connection_responds() {
    let mut balancer = settled();
    let refused = Some(ProbeError::new(ProbeErrorKind::Saturated, ""));
    let effects = probed(&mut balancer, 10, "b", Ok(ProbeAnswer { refused, ..answer("b", Role::Secondary, 1) }));
    assert!(lines(&effects)[0].ends_with("the node has reached its connection limit"), "{effects:?}");
    assert_eq!(readers(&balancer), ["c"], "b is at its connection limit");
    assert_eq!(balancer.report(at(10)).nodes[1].probe_error_code.as_deref(), Some("SATURATED"));
}

// A node that was unreachable and now rejects the monitoring account keeps its old role, unless another node reports
// that it is the primary.
#[test]
fn last_known_role_of_a_lost_node_yields_to_a_responding_primary() {
    let mut balancer = settled();
    for ms in [10, 20, 30] {
        probed(&mut balancer, ms, "a", failed(ProbeErrorKind::Refused));
    }
    probed(&mut balancer, 40, "a", failed(ProbeErrorKind::Saturated));
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b", "c"]));
    probed(&mut balancer, 50, "b", primary("b", 1));
    assert_eq!(write(&balancer), Ok("b"));
    probed(&mut balancer, 60, "a", primary("a", 1));
    assert_eq!(write(&balancer), Err(&NoPrimary::Ambiguous { nodes: vec!["a".into(), "b".into()] }));
}

// PostgreSQL servers have no unique name, so a wrong address is detected by the server's identifier. DB-11, with
// `primary_must_be_healthy_writable_and_have_the_highest_epoch`.
#[test]
fn unnamed_nodes_are_distinguished_by_server_id() {
    let nameless = |node: &str, role, server: &str| {
        let streams_as = (role == Role::Secondary).then(|| "15/main".to_owned());
        let replicas = vec![Replica::Name("15/main".to_owned())];
        Ok(ProbeAnswer { identity: None, server: Some(server.into()), replicas, streams_as, ..answer(node, role, 1) })
    };
    let mut balancer = balancer();
    probed(&mut balancer, 0, "a", nameless("a", Role::Primary, "1"));
    probed(&mut balancer, 0, "b", nameless("b", Role::Secondary, "2"));
    probed(&mut balancer, 0, "c", nameless("c", Role::Primary, "1"));
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b"]), "a must not conflict with itself");
    let aside = balancer.report(at(0)).nodes[2].aside.clone();
    assert_eq!(aside.as_deref(), Some("its address points to the same server as a"));
    // A replica that still follows a former primary has the same name and an older epoch.
    probed(&mut balancer, 10, "a", Ok(ProbeAnswer { epoch: 2, ..nameless("a", Role::Primary, "1").unwrap() }));
    assert_eq!(readers(&balancer), Vec::<&str>::new());
}

fn no_reads(balancer: &DatabaseBalancer, index: usize) -> String {
    balancer.report(at(0)).nodes[index].no_reads.clone().unwrap_or_default()
}

#[test]
fn a_cascading_replica_gets_reads_while_its_chain_reaches_the_primary() {
    let listing = |node: &str, role, listed: &[&str]| {
        let replicas = listed.iter().map(|node| Replica::Identity((*node).to_owned())).collect();
        Ok(ProbeAnswer { replicas, ..answer(node, role, 1) })
    };
    let table: [[&[&str]; 4]; 4] = [
        // The replica lists of a, b and c, followed by the nodes that get reads.
        [&["b"], &["c"], &[], &["b", "c"]],
        [&["c"], &[], &["b"], &["b", "c"]],
        [&["b"], &[], &["c"], &["b"]],
        [&[], &["c"], &["b"], &[]],
    ];
    for [a, b, c, expected] in table {
        let mut balancer = balancer();
        probed(&mut balancer, 0, "a", listing("a", Role::Primary, a));
        probed(&mut balancer, 0, "b", listing("b", Role::Secondary, b));
        probed(&mut balancer, 0, "c", listing("c", Role::Secondary, c));
        assert_eq!(readers(&balancer), expected, "{a:?} {b:?} {c:?}");
    }
}

#[test]
fn missing_monitoring_privileges_do_not_exclude_replicas() {
    let mut balancer = settled();
    let gaps = Gaps { streams: true, ..Gaps::default() };
    probed(&mut balancer, 0, "a", Ok(ProbeAnswer { replicas: vec![], gaps, ..answer("a", Role::Primary, 1) }));
    assert_eq!(readers(&balancer), ["b", "c"]);
    let replicas = vec![Replica::Name("main".into())];
    probed(&mut balancer, 0, "a", Ok(ProbeAnswer { replicas, ..answer("a", Role::Primary, 1) }));
    probed(&mut balancer, 0, "b", Ok(ProbeAnswer { gaps, replicas: vec![], ..answer("b", Role::Secondary, 1) }));
    assert!(readers(&balancer).contains(&"b"));
    let gaps = Gaps { epoch: true, gtids: true, ..Gaps::default() };
    probed(&mut balancer, 0, "c", Ok(ProbeAnswer { gaps, position: None, ..answer("c", Role::Secondary, 0) }));
    assert_eq!(balancer.report(at(0)).nodes[2].epoch, 1);
    assert!(no_reads(&balancer, 2).contains("gtid_mode = ON"));
}

#[test]
fn a_replica_tagged_noloadbalance_gets_no_reads() {
    let mut balancer = settled();
    let silent = LeaderLock::Unknown { why: String::new() };
    for (lock, reads) in [(LeaderLock::NoLoadBalance, false), (silent, false), (LeaderLock::NotHeld, true)] {
        probed_with(&mut balancer, 0, "b", secondary("b", 1), Some(lock));
        assert_eq!(readers(&balancer).contains(&"b"), reads);
    }
}

#[test]
fn the_first_synced_node_of_galera_gets_the_writes() {
    let member = |node: &str, cluster: &str, size, unsynced: Option<&str>| {
        let galera = Galera { cluster: cluster.into(), size, unsynced: unsynced.map(str::to_owned) };
        let role = if unsynced == Some("non-Primary") { Role::Secondary } else { Role::Primary };
        Ok(ProbeAnswer { galera: Some(galera), position: None, replicas: vec![], ..answer(node, role, 0) })
    };
    let mut balancer = balancer();
    for node in ["c", "b", "a"] {
        probed(&mut balancer, 0, node, member(node, "x", 3, None));
    }
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("a"), vec!["b", "c"]));
    let mut refused = restarted(&balancer);
    for node in NODES {
        probed(&mut refused, 0, node, failed(ProbeErrorKind::Authentication));
    }
    assert_eq!(write(&refused), Ok("a"), "after a restart with a wrong password");
    probed(&mut balancer, 0, "a", member("a", "x", 3, Some("Donor/Desynced")));
    assert_eq!((write(&balancer), readers(&balancer)), (Ok("b"), vec!["c"]));
    assert!(no_reads(&balancer, 0).ends_with("Donor/Desynced"));
    let ambiguous = NoPrimary::Ambiguous { nodes: NODES.map(str::to_owned).to_vec() };
    probed(&mut balancer, 0, "a", member("a", "another", 3, None));
    assert_eq!(write(&balancer), Err(&ambiguous));
    for (node, size) in [("a", 1), ("b", 2), ("c", 2)] {
        probed(&mut balancer, 0, node, member(node, "x", size, None));
    }
    assert_eq!(write(&balancer), Err(&ambiguous), "one node was bootstrapped separately");
    let donor = Some("Donor/Desynced");
    let cut_off = Some("non-Primary");
    for (case, members, expected) in [
        ("the others have an arbitrator", [(1, None), (3, None), (3, None)], None),
        ("one other has an arbitrator", [(1, None), (2, None), (1, cut_off)], None),
        ("that other is a donor", [(1, None), (2, donor), (1, cut_off)], None),
        ("the first has not yet counted a joiner", [(2, None), (3, None), (3, None)], Some("a")),
        ("only donors are left", [(1, cut_off), (2, donor), (2, donor)], Some("b")),
    ] {
        for (node, (size, unsynced)) in NODES.into_iter().zip(members) {
            probed(&mut balancer, 0, node, member(node, "x", size, unsynced));
        }
        assert_eq!(write(&balancer).ok(), expected, "{case}");
    }
}

// A reload closes nothing, even if it removes the primary.
#[test]
fn a_reload_closes_no_connection() {
    let mut balancer = settled();
    let effects = on(&mut balancer, 10, Event::Nodes { nodes: list(&["b", "c"]) });
    assert_eq!((closed(&effects), write(&balancer)), (None, Err(&NoPrimary::NobodyAnnounces)));
    assert_eq!(
        on(&mut balancer, 20, Event::Nodes { nodes: list(&["c", "b"]) }),
        [],
        "an unchanged list should have no effect"
    );
}

fn some_outcome(node: &'static str) -> impl Strategy<Value = ProbeResult> {
    let role = prop_oneof![Just(Role::Primary), Just(Role::Secondary), Just(Role::None)];
    let stranger = prop::bool::weighted(0.1);
    let answered = (role, any::<bool>(), 0..3_u64, 0..3_000_u64, 0..120_u64, stranger);
    let answered = answered.prop_map(move |(role, writable, epoch, position, connections, stranger)| {
        let identity = Some(if stranger { "x".to_owned() } else { node.to_owned() });
        let position = Some(Position::bytes(position));
        Ok(ProbeAnswer { identity, writable, connections, position, ..answer(node, role, epoch) })
    });
    prop_oneof![6 => answered, 1 => Just(failed(ProbeErrorKind::Refused)), 1 => Just(failed(ProbeErrorKind::Saturated))]
}

proptest! {
    // The same evidence always gives the same decision, regardless of arrival order and earlier decisions.
    #[test]
    fn the_order_of_arrival_never_changes_the_choice(
        (a, b, c) in (some_outcome("a"), some_outcome("b"), some_outcome("c")),
        order in Just(vec![0_usize, 1, 2]).prop_shuffle(),
    ) {
        let outcomes = [("a", a), ("b", b), ("c", c)];
        // Lag depends on time, and the primary's history on the order of the probes.
        let settings = Settings { max_lag_bytes: 0, max_lag_seconds: 0, ..Settings::default() };
        let mut straight = with(settings.clone(), &NODES);
        let mut shuffled = with(settings, &["c", "b", "a"]);
        for (node, outcome) in &outcomes {
            probed(&mut straight, 0, node, outcome.clone());
        }
        for index in order {
            let (node, outcome) = &outcomes[index];
            probed(&mut shuffled, 0, node, outcome.clone());
        }
        prop_assert_eq!(&straight.routing.write, &shuffled.routing.write);
        prop_assert_eq!(readers(&straight), readers(&shuffled));
        prop_assert_eq!(&straight.evidence, &shuffled.evidence);
    }

    // A chosen primary is always healthy, announces the role, accepts writes, and no node has a higher epoch.
    // DB-22
    #[test]
    fn chosen_primary_is_always_writable_and_has_the_highest_epoch(
        rounds in prop::collection::vec((some_outcome("a"), some_outcome("b"), some_outcome("c")), 1..6),
    ) {
        let mut balancer = balancer();
        let mut highest = 0;
        for (round, (a, b, c)) in rounds.into_iter().enumerate() {
            for (node, outcome) in [("a", a), ("b", b), ("c", c)] {
                if let Ok(answer) = &outcome && answer.identity.as_deref() == Some(node) {
                    highest = highest.max(answer.epoch);
                }
                let before = balancer.routing.clone();
                let effects = probed(&mut balancer, round as u64 * 1_000, node, outcome);
                if let Ok(target) = &balancer.routing.write {
                    let (_, answer) = balancer.evidence[&target.node].answer.clone().unwrap();
                    prop_assert!(answer.writable && answer.role != Role::Secondary && answer.identity.as_ref() == Some(&target.node));
                    prop_assert!(answer.role == Role::None || answer.epoch == highest);
                }
                // Changing or losing the primary starts a new generation and closes the old primary's write
                // connections.
                let moved = before.write.as_ref().ok() != balancer.routing.write.as_ref().ok();
                prop_assert_eq!(balancer.routing.generation, before.generation + u64::from(moved));
                prop_assert_eq!(closed(&effects).is_some(), moved);
            }
        }
    }
}
