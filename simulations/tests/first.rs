//! The few short simulations that `cargo test` runs. They check that a link survives the loss of its relay, that a new
//! leader is elected, and that a seed is deterministic. All other simulation tests are in `worlds/`.

use std::{future::poll_fn, io::IoSlice, net::SocketAddr, time::Duration};

use postroad_cluster::id::Role;
use postroad_simulations::{
    event_log::difference,
    faults::{Fault, ScheduledFault},
    network::PathCondition,
    run::run,
    scenario::Scenario,
    world::{HostPlan, World},
};
use postroad_transport::network::{Network, TcpStream};

async fn write(stream: &mut TcpStream, bytes: &[u8]) {
    let mut sent = 0;
    while sent < bytes.len() {
        sent += poll_fn(|context| stream.write.poll_write(context, &[IoSlice::new(&bytes[sent..])])).await.unwrap();
    }
}

async fn read(stream: &mut TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    let mut got = 0;
    while got < count {
        poll_fn(|context| stream.read.poll_readable(context)).await.unwrap();
        match stream.read.try_read(&mut bytes[got..]) {
            Ok(0) => panic!("ended after {got} of {count}"),
            Ok(more) => got += more,
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => panic!("{error} after {got} of {count}"),
        }
    }
    bytes
}

#[test]
fn flow_passes_through_relay_and_survives_its_failure() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut world = World::new(1, PathCondition::default(), None);
        let control = world.add(HostPlan { name: "ams", role: Role::Control });
        let relay = world.add(HostPlan { name: "fra", role: Role::Relay });
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        let db = world.add(HostPlan { name: "db", role: Role::Node });
        world.init_cluster(control).await.unwrap();
        for index in [relay, web, db] {
            world.join(index).await.unwrap();
        }
        world.link("sql", &[web], 5432, db, 6432).await.unwrap();
        let listener =
            world.hosts[db].applications.tcp_listen(SocketAddr::new(world.hosts[db].host.ip(), 6432)).unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let address = SocketAddr::new(world.hosts[web].host.ip(), 5432);
        let mut near = world.hosts[web].applications.tcp_connect(address).await.unwrap();
        write(&mut near, b"hello").await;
        let mut far = listener.accept().await.unwrap();
        assert_eq!(read(&mut far, 5).await, b"hello");
        write(&mut far, b"world").await;
        assert_eq!(read(&mut near, 5).await, b"world");
        for index in [relay, control] {
            tokio::time::sleep(Duration::from_secs(5)).await;
            world.crash(index);
            for round in 0..10u8 {
                write(&mut near, &[round; 100]).await;
                assert_eq!(read(&mut far, 100).await, [round; 100]);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            world.start(index).await.unwrap();
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
    });
}

#[test]
fn run_without_faults_is_healthy_and_deterministic() {
    let scenario = Scenario { flows: 5, ..Scenario::without_faults(1, 5) };
    let one = run(&scenario, true);
    let other = run(&scenario, true);
    assert!(one.is_good(), "{one}");
    assert!(one.bytes > 100_000 && one.flows >= 5, "{one}");
    if let Some((line, here, there)) = difference(&one.event_log.text, &other.event_log.text) {
        panic!("line {line} differs:\n{here:?}\n{there:?}");
    }
    assert_eq!(one.event_log.hash, other.event_log.hash);
    let next = run(&Scenario { seed: 2, ..scenario }, false);
    assert_ne!(next.event_log.hash, one.event_log.hash);
}

#[test]
fn flows_survive_relay_crash_and_leader_election() {
    let faults = vec![
        ScheduledFault { at_ms: 1_000, fault: Fault::Crash { host: 3, for_ms: 2_000 } },
        ScheduledFault { at_ms: 4_000, fault: Fault::Election { for_ms: 1_500, voter_for_ms: 500 } },
    ];
    let report = run(&Scenario { flows: 5, faults, ..Scenario::without_faults(3, 8) }, false);
    assert!(report.is_good(), "{report}");
}
