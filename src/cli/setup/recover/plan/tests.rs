//! Tests for recovery plans.

use data_encoding::HEXLOWER;
use serde_json::json;

use super::*;
use crate::cli::setup::{facts::Facts, plan::tests as setup};

fn recovery(named: &[&str], unreplaced: &[&str]) -> RecoveryPlan {
    let names = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<Name>>();
    RecoveryPlan {
        named: names(named),
        declared: names(named),
        unreplaced: names(unreplaced),
        unreachable: Vec::new(),
        unchecked: Vec::new(),
        strategy: Strategy::Quorum,
    }
}

/// Parses a host: `a` is the running node a on host a, `x:b:7` is node b with ID 7 on host x, and `x:` is an empty
/// host.
fn host(word: &str) -> InspectedHost {
    let parts: Vec<&str> = word.split(':').collect();
    let name = *parts.get(1).unwrap_or(&parts[0]);
    let number: u64 = parts.get(2).map_or(1, |number| number.parse().unwrap());
    let member = json!({
        "cluster": "harbour", "fingerprint": "ff", "id": number, "name": name, "roles": ["control"], "is_running": true,
    });
    let member = if name.is_empty() { json!(null) } else { member };
    let inspection = HEXLOWER.encode(json!({ "data": { "member": member } }).to_string().as_bytes());
    let facts = Facts::parse(&format!("@postroad inspection {inspection}"));
    InspectedHost { target: parts[0].parse().unwrap(), dialled: String::new(), is_named: parts.len() > 1, facts }
}

fn view(voters: &str, is_backup: bool) -> ClusterView {
    let mut view = ClusterView { level: Level(4), taken: is_backup.then_some(WallTime(0)), ..ClusterView::default() };
    for name in voters.split(' ').map(str::to_owned) {
        let role = Role::Control;
        let node = EnrolledNode {
            id: None,
            name: name.clone(),
            role,
            address: Some(format!("{name}:9443")),
            site: None,
            machine: name.parse().ok(),
            is_alive: false,
            is_promoted: true,
        };
        view.roster.nodes.push(node);
        view.node_ids.insert(name.clone(), NodeId(1));
        view.voters.push(name);
    }
    view
}

#[test]
fn only_named_hosts_are_declared_lost_and_survivors_determine_strategy() {
    for (voters, is_backup, hosts, named, expected) in [
        ("a b c", false, "a c x:", "b=x", "majority without b"),
        ("a b c", false, "a c x:b", "b=x", "majority without "),
        ("a b c", false, "a c x:b:7", "b=x", "RECOVERY_REFUSED"),
        ("a b c", false, "a", "b c", "a alone without b, c"),
        ("a b c", false, "a", "b", "RECOVERY_REFUSED"),
        ("a b c", false, "a c", "d", "NODE_UNKNOWN"),
        ("a b c d e", false, "a b", "c d e", "RECOVERY_REFUSED"),
        ("a b c", true, "x: y:", "a b=x c=y", "x restores without a, b, c"),
        ("a b c", true, "x: y:c", "a b=x c=y", "y restores without a, b"),
        ("a b c", true, "x:", "a b=x", "RECOVERY_REFUSED"),
        ("a b c", true, "x:", "a b c", "USAGE"),
    ] {
        let inspected: Vec<InspectedHost> = hosts.split(' ').map(host).collect();
        let all: Vec<LostNode> = named.split(' ').map(|word| parse_lost_node(word).unwrap()).collect();
        let found =
            match RecoveryPlan::find(&"harbour".parse().unwrap(), &all, &view(voters, is_backup), &inspected, &[]) {
                Ok(RecoveryPlan { strategy: Strategy::Quorum, declared, .. }) => {
                    format!("majority without {}", list(&declared))
                }
                Ok(RecoveryPlan { strategy: Strategy::SoleSurvivor { target, lost }, .. }) => {
                    format!("{target} alone without {}", some(lost))
                }
                Ok(RecoveryPlan { strategy: Strategy::Restore { target }, declared, .. }) => {
                    format!("{target} restores without {}", list(&declared))
                }
                Err(failure) => failure.code.into_owned(),
            };
        assert_eq!(found, expected, "{voters}; {hosts}; {named}");
    }
}

#[test]
fn rejects_new_host_that_conflicts_with_another_node() {
    let machine = "RELAY_EXISTS: Change domain.host";
    let taken = "ADDRESS_TAKEN: --off c=root@c";
    // Node a has no `domain.host`, and its address is a:9443. Each new host has a name and a configuration.
    for (named, hosts, expected) in [
        ("b=x", &[("x", "")][..], ""),
        ("b=b", &[("b", "domain.host = 'b'")], ""),
        ("b=x", &[("x", "domain.host = 'c'")], machine),
        ("b=x", &[("x", "domain.host = 'c'\nnode.name = 'c'")], ""),
        ("b=x c", &[("x", "domain.host = 'c'")], machine),
        ("b=x c=y", &[("x", "domain.host = 'rack'"), ("y", "domain.host = 'rack'")], machine),
        ("b=x", &[("x", "relay.advertised = 'A:9443'")], "ADDRESS_TAKEN: --advertise root@x=ADDRESS"),
        ("b=x", &[("x", "relay.advertised = 'a:7000'")], "RELAY_EXISTS: --advertise root@x=ADDRESS"),
        ("b=x", &[("x", "relay.advertised = 'c:7000'")], ""),
        // A lost node's record keeps its address, whether or not the node gets a new host.
        ("b=c c", &[("c", "")], taken),
        ("b=c c=b", &[("c", ""), ("b", "")], taken),
    ] {
        for is_backup in [false, true] {
            let mut view = view("a b c", is_backup);
            view.roster.nodes[0].machine = None;
            let all: Vec<LostNode> =
                named.split(' ').map(|word| parse_lost_node(&word.replace('=', "=root@")).unwrap()).collect();
            let inspected: Vec<InspectedHost> =
                hosts.iter().map(|(name, text)| setup::host(name, &setup::configured(text))).collect();
            let mut desired = setup::desired();
            let mut recovery = recovery(&[], &[]);
            for LostNode { node, target } in all {
                recovery.named.push(node.clone());
                match target {
                    Some(target) => desired.names.push((target.to_string(), node)),
                    None => recovery.unreplaced.push(node),
                }
            }
            recovery.declared.clone_from(&recovery.named);
            if is_backup {
                recovery.strategy = Strategy::Restore { target: inspected[0].target.clone() };
            }
            let failure = recovery.plan_hosts(&mut desired, &view, &inspected).err();
            let (code, advice) = expected.split_once(": ").unwrap_or_default();
            let found = failure.as_ref().map_or("", |failure| &*failure.code);
            assert_eq!(found, code, "{named}; {hosts:?}: {failure:?}");
            if let Some(failure) = failure {
                assert!(failure.hint.as_ref().is_some_and(|hint| hint.contains(advice)), "{failure:?}");
            }
        }
    }
}
