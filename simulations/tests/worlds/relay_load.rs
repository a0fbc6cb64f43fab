//! Tests relays under load: what they reject, and how their forwarding capacity is measured.

use std::sync::{Arc, Mutex};

use postroad_actors::{
    ports::resources::ResourceMeter,
    relays::flow::load_test::{self, LoadTestError},
};
use postroad_cluster::{
    command::{Action, LinkChange},
    id::{LinkId, Role},
    refusal::code,
    relays::shedding::{Resources, Supply},
    workload::{WorkloadAction, record::WorkloadSpec},
};
use postroad_core::time::MonotonicTime;
use postroad_simulations::{
    checks::relays::relay_of,
    network::PathCondition,
    world::{HostPlan, World},
};
use tokio::time::{sleep, timeout};

use crate::{
    support::{AMS, End, Fleet, Flow, NEAR_PORT, ended, ms, run, seconds, until, within},
    workload::{self, DB, INGRESS, PAR, PORT, WEB, api},
};

const FRA: usize = 1;

#[derive(Debug, Default)]
struct Meter(Mutex<Resources>);

impl ResourceMeter for Meter {
    fn measure(&self, _: MonotonicTime) -> Option<Resources> {
        Some(*self.0.lock().unwrap())
    }
}

impl Meter {
    fn set(&self, resources: Resources) {
        *self.0.lock().unwrap() = resources;
    }
}

fn descriptors(left: u64) -> Resources {
    Resources { descriptors: Supply { left, total: 1_000 }, ..Resources::default() }
}

/// Two relays with a flow on each, and the meter of `fra`.
async fn metered(seed: u64) -> (Fleet, Arc<Meter>, Vec<Flow>) {
    let mut fleet = Fleet::new(seed, PathCondition::default(), 1).await;
    let meter = Arc::new(Meter::default());
    fleet.world.meter(FRA, meter.clone());
    fleet.world.stop(FRA).await;
    fleet.start(FRA).await;
    sleep(seconds(10)).await;
    fleet.settled().await;
    let flows = vec![fleet.open().await, fleet.open().await];
    assert_eq!(flows_on(&fleet, FRA).await, 1);
    (fleet, meter, flows)
}

async fn flows_on(fleet: &Fleet, relay: usize) -> u64 {
    // An actor's published state may be up to 100 ms old.
    sleep(ms(200)).await;
    let circuits = fleet.circuits(fleet.web).into_iter().filter(|circuit| circuit.relay == Some(fleet.id(relay)));
    circuits.map(|circuit| circuit.flows).sum()
}

// RP-20, together with `reserved_link_is_rejected_last_and_service_resumes_after_overload`.
#[test]
fn overloaded_relay_keeps_its_flows_and_new_flows_open_elsewhere() {
    let cpu = Resources { cpu_percent: 95, ..Resources::default() };
    let memory = Resources { memory_bytes: Supply { left: 30 << 20, total: 1 << 30 }, ..Resources::default() };
    for short in [cpu, memory, descriptors(50)] {
        run(move || async move {
            let (mut fleet, meter, mut flows) = metered(380).await;
            meter.set(short);
            // Tunnels that were admitted in advance are valid for a second.
            sleep(seconds(2)).await;
            for _ in 0..6 {
                flows.push(fleet.open().await);
            }
            sleep(seconds(10)).await;
            assert_eq!((flows_on(&fleet, FRA).await, flows_on(&fleet, AMS).await), (1, 7), "{short:?}");
            let refused = fleet.service(FRA).counters.refused.get("RELAY_OVERLOADED").copied();
            assert!(matches!(refused, Some(1 | 2)), "the other relay should now be tried first: {refused:?}");
            for flow in &mut flows {
                within("the flow continues", ms(50), flow.echo()).await;
            }
        });
    }
}

// The remaining relay carries the load of both, and the dead relay is still in the pool.
#[test]
fn cpu_overloaded_relay_admits_node_with_no_other_relay() {
    run(|| async {
        let (mut fleet, meter, _flows) = metered(383).await;
        fleet.crash(AMS);
        meter.set(Resources { cpu_percent: 100, ..Resources::default() });
        sleep(seconds(5)).await;
        within("the first connection waits for one retry", ms(2_500), fleet.open()).await;
        assert!(fleet.service(FRA).counters.refused.contains_key("RELAY_OVERLOADED"));
        for _ in 0..5 {
            sleep(seconds(2)).await;
            within("later connections do not wait", ms(100), fleet.open()).await;
        }
    });
}

#[test]
fn reserved_link_is_rejected_last_and_service_resumes_after_overload() {
    run(|| async {
        let (mut fleet, meter, mut flows) = metered(381).await;
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(AMS), draining: true }).await.unwrap();
        let cpu = Resources { cpu_percent: 100, ..Resources::default() };
        for (resources, is_reserved, opens) in [
            (cpu, false, true),
            (descriptors(50), false, false),
            (descriptors(50), true, true),
            (descriptors(10), true, false),
            (descriptors(500), false, true),
        ] {
            let change = LinkChange { reserved: Some(is_reserved), ..LinkChange::default() };
            fleet.world.propose(Action::LinkSet { link: LinkId(1), change }).await.unwrap();
            meter.set(resources);
            sleep(seconds(2)).await;
            println!("{resources:?}, reserved: {is_reserved}");
            if opens {
                flows.push(fleet.open().await);
            } else {
                let mut near = fleet.connect(NEAR_PORT).await;
                assert_eq!(within("the connection is rejected", seconds(10), ended(&mut *near.read)).await, End::Reset);
            }
            for flow in &mut flows {
                within("open flows continue", ms(50), flow.echo()).await;
            }
        }
    });
}

// This models a database that runs as a workload.
#[test]
fn reserved_workload_is_rejected_last_and_reserving_does_not_restart_it() {
    run(|| async {
        let mut world = World::new(384, PathCondition::default(), None);
        let meter = Arc::new(Meter::default());
        for (name, role) in [("ams", Role::Control), ("fra", Role::Relay), ("par", Role::Relay)] {
            let index = world.add(HostPlan { name, role });
            world.meter(index, meter.clone());
        }
        for name in ["web", "db"] {
            world.add(HostPlan { name, role: Role::Node });
        }
        world.run_workloads(DB);
        world.init_cluster(AMS).await.unwrap();
        for index in [FRA, PAR, WEB, DB] {
            world.join(index).await.unwrap();
        }
        workload::answer(&world, DB);
        let consumers = [(world.hosts[WEB].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
        let spec = Box::new(WorkloadSpec { port: Some(PORT), consumers, ..workload::spec(&world, &[DB], "one") });
        workload::change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        workload::moved(&world, DB, seconds(15)).await;
        sleep(seconds(10)).await;
        let (mut open, _) = within("a response", seconds(2), workload::connect(&world, WEB)).await.unwrap();
        let before = workload::record(&world);

        let refusals = || -> u64 {
            let relays = world.hosts.iter().filter_map(relay_of);
            relays.filter_map(|relay| relay.counters.refused.get("RELAY_OVERLOADED").copied()).sum()
        };
        for (left, is_reserved, opens) in
            [(50, true, true), (50, false, false), (50, true, true), (10, true, false), (500, false, true)]
        {
            let known = workload::record(&world);
            let spec = Box::new(WorkloadSpec { is_reserved, ..known.spec });
            workload::change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
            meter.set(descriptors(left));
            sleep(seconds(2)).await;
            let refused = refusals();
            let served = timeout(seconds(10), workload::connect(&world, WEB)).await.ok().flatten();
            assert_eq!(served.is_some(), opens, "{left} descriptors, reserved: {is_reserved}");
            assert!(opens || refusals() > refused, "the rejection should come from the relays");
        }

        let after = workload::record(&world);
        assert_eq!((after.history.newest, after.replica_version), (before.history.newest, before.replica_version));
        assert_eq!((after.history.rollouts.len(), world.replicas.started()), (before.history.rollouts.len(), 1));
        assert!(timeout(seconds(1), workload::next_byte(&mut open)).await.is_err(), "the first connection is open");
    });
}

#[test]
fn load_test_measures_relay_bandwidth_without_closing_flows() {
    run(|| async {
        let (fleet, meter, mut flows) = metered(382).await;
        let web = fleet.node(fleet.web).relays();
        let fra = fleet.id(FRA);
        for bytes_per_second in [1_000_000, 4_000_000] {
            let path = PathCondition { bytes_per_second, ..PathCondition::default() };
            fleet.world.fabric.set(fleet.world.hosts[FRA].host, fleet.world.hosts[fleet.web].host, path);
            let bits = within("the test ends", ms(2_100), load_test::measure(web, fra)).await.unwrap();
            assert!((bytes_per_second * 7..=bytes_per_second * 9).contains(&bits), "{bits} of {bytes_per_second} B/s");
            for flow in &mut flows {
                within("the flow continues", seconds(1), flow.echo()).await;
            }
        }
        let switch = fleet.node(FRA).relays().switch.clone().unwrap();
        until("the relay has closed the lanes", seconds(5), || switch.counters().lanes == 0).await;

        meter.set(descriptors(50));
        let refused = load_test::measure(web, fra).await;
        assert!(matches!(refused, Err(LoadTestError::Refused(code::RELAY_OVERLOADED))), "{refused:?}");
        let without_link = load_test::measure(fleet.node(AMS).relays(), fra).await;
        assert!(matches!(without_link, Err(LoadTestError::NoChannel)), "{without_link:?}");
    });
}
