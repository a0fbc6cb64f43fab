//! Tests that a change of the nodes, the number of replicas or the mode restarts no replica that may stay.

use std::net::SocketAddr;

use postroad_transport::network::Network as _;

use super::*;

const TWO: Policy = Policy { replicas: 2, ..Policy::STRICT };

/// The ID and process of each container on the first host.
fn processes(world: &World) -> Vec<(String, Option<u32>)> {
    containers(world, A).iter().map(|container| (container.id.clone(), container.pid())).collect()
}

async fn set_policy(world: &World, hosts: &[usize], policy: Policy) {
    let known = record(world);
    let on = hosts.iter().map(|index| world.hosts[*index].id.unwrap()).collect();
    let spec = Box::new(WorkloadSpec { on, policy, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
    let needs_lease = policy.has_lease() && hosts.len() > 1;
    let is_settled = || {
        let known = record(world);
        known.has_lease() == needs_lease
            && known.unconfirmed().is_none()
            && replicas(world).len() == policy.replicas as usize
    };
    expect(world, &format!("{policy:?} is in effect on {hosts:?}"), 90, is_settled).await;
    sleep(seconds(10)).await;
}

#[test]
fn a_replica_keeps_running_through_changes_of_its_policy_and_is_fenced_afterwards() {
    for kind in KINDS {
        for is_adopted in [false, true] {
            run(move || async move {
                let world = world(97).await;
                let mut spec = spec(&world, kind, Policy::STRICT);
                spec.on.truncate(1);
                let original = is_adopted.then(|| {
                    let containers = world.engines.run_original(host(A), &api(), &spec.program);
                    Original { node: spec.on[0], name: api().to_string(), containers }
                });
                add(&world, spec, original).await;
                settles(&world, RolloutState::Done, 1).await;
                let before = processes(&world);
                for (hosts, policy) in [
                    (&[A, B][..], Policy::STRICT),
                    (&[B, A], Policy::AVAILABLE),
                    (&[B, A], Policy::STRICT),
                    (&[A, B], TWO),
                    (&[A, B], Policy::STRICT),
                    (&[A], Policy::AVAILABLE),
                    (&[A], Policy::STRICT),
                    (&[A, B], Policy::STRICT),
                ] {
                    set_policy(&world, hosts, policy).await;
                    assert_eq!(processes(&world), before, "{kind:?}, adopted: {is_adopted}, {policy:?} on {hosts:?}");
                }
                let doubles = world.engines.doubles();
                cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
                runs_only(&world, B, "v1", 15).await;
                assert_eq!(world.engines.doubles(), doubles, "{kind:?}, adopted: {is_adopted}");
            });
        }
    }
}

#[test]
fn the_old_slot_of_a_deployment_stops_when_the_new_one_gets_a_lease() {
    run(|| async {
        let world = running(98, ContainerKind::Deployment, Policy { drain_seconds: 300, ..Policy::AVAILABLE }).await;
        // An open connection keeps the old slot draining.
        let _open =
            world.hosts[EDGE].applications.tcp_connect(SocketAddr::new(host(EDGE).ip(), INGRESS)).await.unwrap();
        sleep(seconds(1)).await;
        set(&world, program("v2", ContainerKind::Deployment)).await;
        settles(&world, RolloutState::Done, 2).await;
        assert_eq!(replicas(&world).len(), 2, "the old slot is draining");
        set_policy(&world, &[A, B], Policy::STRICT).await;
        assert_eq!(replicas(&world), [(host(A), "v2".to_owned())]);
    });
}
