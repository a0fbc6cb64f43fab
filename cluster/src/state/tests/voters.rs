//! Tests of which relays become the voters of a new lease.

use super::*;

#[test]
fn a_new_lease_does_not_depend_on_relays_that_are_offline() {
    let mut fleet = Fleet::with_workloads();
    for node in [3, 4] {
        let advertised = Some(format!("192.0.2.{node}:9443"));
        fleet.done(Action::NodeRole { node: NodeId(node), role: Role::Relay, advertised });
    }
    for record in fleet.state.nodes.values_mut() {
        record.ready = record.roles.contains(&Role::Relay);
    }
    for relay in [2, 3] {
        fleet.done(Action::RelayOffline { relay: NodeId(relay), policy_ends: Some(WallTime(START + HOUR)) });
    }
    fleet.done(workload_add("api", workload(80, &[3, 4], &[])));
    let voters = &fleet.state.workloads.workloads[&name("api")].lease.voters;
    assert_eq!(voters.iter().map(|voter| voter.0).collect::<Vec<_>>(), [1, 4, 6]);
}
