//! Tests a database that Patroni manages while `monitor.patroni_port` is unset.

use super::*;

const ACTIVE: Option<u64> = Some(9_000);
const HUNG: Option<u64> = Some(16_000);
const DEAD: Option<u64> = None;

fn managed(node: &str, role: Role, epoch: u64, patroni_idle_ms: Option<u64>) -> ProbeAnswer {
    ProbeAnswer { sessions: Sessions { patroni_idle_ms, ..Sessions::default() }, ..answer(node, role, epoch) }
}

fn running() -> DatabaseBalancer {
    let mut balancer = balancer();
    probed(&mut balancer, 0, "a", Ok(managed("a", Role::Primary, 1, ACTIVE)));
    probed(&mut balancer, 0, "b", Ok(managed("b", Role::Secondary, 1, ACTIVE)));
    assert_eq!(write(&balancer), Ok("a"));
    balancer
}

// DB-24
#[test]
fn writes_stop_before_a_dead_or_hung_patroni_loses_its_lock() {
    let no_response = Some(LeaderLock::Unknown { why: "no response".into() });
    for (session, lock, why) in [
        (DEAD, None, "it has no session"),
        (HUNG, None, "idle for over 15 s"),
        // The REST API shows a hang sooner than the session does.
        (ACTIVE, no_response, "no response"),
    ] {
        let mut balancer = running();
        for (ms, closes) in [(10, None), (20, None), (30, Some(None))] {
            let outcome = Ok(managed("a", Role::Primary, 1, session));
            assert_eq!(closed(&probed_with(&mut balancer, ms, "a", outcome, lock.clone())), closes, "{why} at {ms}");
        }
        assert!(write(&balancer).unwrap_err().to_string().contains(why), "{:?}", write(&balancer));
        probed(&mut balancer, 40, "b", Ok(managed("b", Role::Primary, 2, ACTIVE)));
        assert_eq!(write(&balancer), Ok("b"));
    }
}

#[test]
fn patroni_that_died_before_the_balancer_started_is_detected_on_a_replica() {
    for order in [["a", "b"], ["b", "a"]] {
        let mut balancer = DatabaseBalancer::new(Settings::default(), list(&order), Memory::default());
        for node in order {
            let (role, session) = if node == "a" { (Role::Primary, DEAD) } else { (Role::Secondary, ACTIVE) };
            probed(&mut balancer, 0, node, Ok(managed(node, role, 1, session)));
        }
        assert!(matches!(write(&balancer), Err(NoPrimary::NoLock { .. })), "{order:?}");
        probed(&mut balancer, 10, "a", Ok(managed("a", Role::Primary, 1, ACTIVE)));
        assert_eq!(write(&balancer), Ok("a"));
    }
}

#[test]
fn former_primary_gets_no_writes_when_its_patroni_returns() {
    let mut balancer = running();
    probed(&mut balancer, 10, "b", Ok(managed("b", Role::Primary, 2, ACTIVE)));
    for _ in 0..3 {
        probed(&mut balancer, 20, "b", failed(ProbeErrorKind::Timeout));
    }
    probed(&mut balancer, 30, "a", Ok(managed("a", Role::Primary, 1, ACTIVE)));
    assert_eq!(write(&balancer), Err(&older(2)));
}

// Evidence from release 0.5.0 has no information about Patroni, and a replica may be probed first after the upgrade.
#[test]
fn detecting_patroni_closes_no_connections() {
    let mut balancer = running();
    for evidence in balancer.evidence.values_mut() {
        *evidence = Evidence { answer: evidence.answer.take(), epoch_max: 1, ..Evidence::default() };
    }
    assert_eq!(closed(&probed(&mut balancer, 10, "b", Ok(managed("b", Role::Secondary, 1, ACTIVE)))), None);
    assert_eq!(closed(&probed(&mut balancer, 20, "a", Ok(managed("a", Role::Primary, 1, ACTIVE)))), None);
    assert_eq!(write(&balancer), Ok("a"));
}

#[test]
fn patroni_is_forgotten_once_every_server_has_restarted_without_it() {
    let mut balancer = running();
    let restarted = |node: &str, role| Ok(ProbeAnswer { server: Some(node.repeat(2)), ..answer(node, role, 1) });
    for _ in 0..3 {
        probed(&mut balancer, 10, "b", secondary("b", 1));
        probed(&mut balancer, 10, "a", restarted("a", Role::Primary));
    }
    assert!(matches!(write(&balancer), Err(NoPrimary::NoLock { .. })));
    probed(&mut balancer, 20, "b", restarted("b", Role::Secondary));
    assert_eq!(write(&balancer), Ok("a"));
}

#[test]
fn patroni_of_another_database_cluster_is_ignored() {
    let mut balancer = balancer();
    probed(&mut balancer, 0, "a", primary("a", 1));
    for _ in 0..3 {
        let foreign = ProbeAnswer { cluster: Some("8".into()), ..managed("b", Role::Secondary, 1, ACTIVE) };
        probed(&mut balancer, 10, "b", Ok(foreign));
        probed(&mut balancer, 10, "a", primary("a", 1));
    }
    assert_eq!(write(&balancer), Ok("a"));
}
