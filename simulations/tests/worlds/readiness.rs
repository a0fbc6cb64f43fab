//! Tests workloads with their own health check. Only replicas that pass it get connections, and the others are
//! restarted.

use std::{
    future::poll_fn,
    io::IoSlice,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::workload::{WorkloadAction, policy::Policy, record::WorkloadSpec};
use postroad_simulations::world::{World, host};
use postroad_transport::network::Network as _;
use tokio::time::{sleep, timeout};

use crate::{
    support::{run, seconds, until},
    workload::{AMS, DB, INGRESS, PORT, WEB, api, change, connect, next_byte, spec, world_with},
};

/// A program that responds to a request with its health, and sends its host number to a client that sends nothing.
/// Returns a flag that controls its health.
pub(crate) fn program(world: &World, index: usize) -> Arc<AtomicBool> {
    let listener = world.hosts[index].applications.tcp_listen(SocketAddr::new(host(index).ip(), PORT)).unwrap();
    let is_healthy = Arc::new(AtomicBool::new(true));
    let switch = Arc::clone(&is_healthy);
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok(mut tcp) = listener.accept().await {
            let response = match timeout(Duration::from_millis(50), next_byte(&mut tcp)).await {
                Ok(_) if is_healthy.load(Ordering::Relaxed) => b"HTTP/1.1 200 OK\r\n\r\n".to_vec(),
                Ok(_) => b"HTTP/1.1 503 Busy\r\n\r\n".to_vec(),
                Err(_) => vec![index as u8],
            };
            let _ = poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(&response)])).await;
            open.push(tcp);
        }
    });
    switch
}

/// Adds a workload that prefers to run on `web`, and to which `from` connects.
async fn add(world: &World, policy: Policy, from: usize) {
    let consumers = [(world.hosts[from].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
    let health = Some("/up".to_owned());
    let spec = WorkloadSpec { port: Some(PORT), consumers, policy, health, ..spec(world, &[WEB, DB], "one") };
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    until("all replicas run", seconds(20), || world.replicas.started() == policy.replicas as usize).await;
    sleep(seconds(5)).await;
}

/// The host that responds to a new connection within ten seconds, if any.
async fn served_by(world: &World, from: usize) -> Option<usize> {
    Some(timeout(seconds(10), connect(world, from)).await.ok()??.1)
}

// The only replica takes 90 s to become ready. It keeps its lease, and gets no connections until then. When it becomes
// unhealthy later, it is restarted.
// AV-30 is covered by four tests: no connection before the check passes (here); which check that is; a container's own
// check; a slot whose application hangs.
#[test]
fn a_replica_keeps_its_lease_while_it_gets_ready() {
    run(|| async {
        let world = world_with(90, &[WEB, DB]).await;
        let is_healthy = program(&world, WEB);
        is_healthy.store(false, Ordering::Relaxed);
        add(&world, Policy::STRICT, AMS).await;
        assert_eq!(served_by(&world, AMS).await, None, "an unready replica must not be served");
        sleep(seconds(75)).await;
        is_healthy.store(true, Ordering::Relaxed);
        assert_eq!((served_by(&world, AMS).await, world.replicas.started()), (Some(WEB), 1));

        // Until the revision is proven, the replica is checked every second.
        sleep(seconds(62)).await;
        is_healthy.store(false, Ordering::Relaxed);
        let took = until("the replica restarts", seconds(75), || world.replicas.started() == 2).await;
        assert!(took > seconds(45), "one failed check must not cause a restart: {took:?}");
        assert_eq!((served_by(&world, AMS).await, world.replicas.doubles()), (None, vec![]));
    });
}

// AV-31: connections avoid an unhealthy replica, even on their own host, and return once it passes its check.
#[test]
fn connections_go_only_to_healthy_replicas() {
    run(|| async {
        let world = world_with(91, &[WEB, DB]).await;
        let [is_healthy, _] = [WEB, DB].map(|index| program(&world, index));
        add(&world, Policy { replicas: 2, ..Policy::STRICT }, WEB).await;
        assert_eq!(served_by(&world, WEB).await, Some(WEB));
        is_healthy.store(false, Ordering::Relaxed);
        until("the replica restarts", seconds(75), || world.replicas.started() == 3).await;
        assert_eq!(served_by(&world, WEB).await, Some(DB));
        is_healthy.store(true, Ordering::Relaxed);
        sleep(seconds(10)).await;
        assert_eq!(served_by(&world, WEB).await, Some(WEB));
    });
}
