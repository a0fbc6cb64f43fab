//! Tests handovers of flows to a workload's replica, both from applications and from the consumer's own process.

use std::{collections::BTreeSet, future::poll_fn, sync::Arc};

use postroad_actors::{
    ports::handover::{Detached, Stragglers},
    workload::routing::stream::{ReplicaStream, Tried},
};
use postroad_cluster::workload::{WorkloadAction, record::WorkloadSpec};
use postroad_simulations::world::World;
use postroad_transport::network::{Network as _, TcpListener, TcpStream};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

use super::expect_end;
use crate::{
    support::{End, Flow, fill, listen, ms, receive, run, seconds, send, shut, within},
    workload::{AMS, DB, INGRESS, PORT, WEB, api, change, moved, spec, world_with},
};

/// A workload on `web` that `db` consumes, and the listener of its replica.
async fn served(seed: u64) -> (World, Arc<dyn TcpListener>) {
    let world = world_with(seed, &[WEB]).await;
    let consumers = [(world.hosts[DB].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
    let spec = Box::new(WorkloadSpec { port: Some(PORT), consumers, ..spec(&world, &[WEB, DB], "one") });
    change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
    moved(&world, WEB, seconds(10)).await;
    let replica = listen(&world, WEB, PORT);
    sleep(seconds(5)).await;
    (world, replica)
}

/// Accepts the replica's next connection that stays open. Connections from readiness checks close immediately.
async fn accept(replica: &dyn TcpListener) -> TcpStream {
    loop {
        let mut tcp = within("a connection opens", seconds(3), replica.accept()).await.unwrap();
        if timeout(ms(20), poll_fn(|context| tcp.read.poll_readable(context))).await.is_err() {
            return tcp;
        }
    }
}

async fn connect(world: &World) -> TcpStream {
    let db = &world.hosts[DB];
    db.applications.tcp_connect((db.host.ip(), INGRESS).into()).await.unwrap()
}

/// A connection from `db`'s own process, like those that its ingress opens.
async fn own_stream(world: &World) -> ReplicaStream {
    let node = world.hosts[DB].node.as_ref().unwrap();
    let links = node.context().snapshot().unwrap().content.links.clone();
    let own = links.into_iter().find(|(_, view)| view.listen.is_some()).unwrap().0;
    let nobody = BTreeSet::new();
    let connecting = node.components().workload.routing.connect_to_next_replica(own, Tried::Last(&nobody));
    within("a replica accepts", seconds(2), connecting).await.unwrap()
}

#[test]
fn open_and_waiting_connections_to_replica_survive_reloads() {
    run(|| async {
        let (mut world, replica) = served(370).await;
        let near = connect(&world).await;
        let mut flow = Flow { near, far: accept(&*replica).await, number: 1 };
        flow.echo().await;
        for host in [DB, WEB, AMS] {
            assert_eq!(world.reload(host).await, Ok(Detached { kept: u64::from(host != AMS), reset: 0 }));
            within("the flow continues", ms(500), flow.echo()).await;
            sleep(seconds(3)).await;
        }

        drop(replica);
        let near = connect(&world).await;
        sleep(seconds(1)).await;
        assert_eq!(world.reload(DB).await, Ok(Detached { kept: 2, reset: 0 }));
        let replica = listen(&world, WEB, PORT);
        let far = accept(&*replica).await;
        Flow { near, far, number: 2 }.echo().await;
        flow.echo().await;
    });
}

#[test]
fn in_process_stream_survives_reloads_of_the_other_end() {
    run(|| async {
        let (mut world, replica) = served(371).await;
        let mut stream = own_stream(&world).await;
        let mut far = accept(&*replica).await;
        send(&mut *far.write, 5, 0, 1).await.unwrap();
        let mut echoed = vec![stream.read_u8().await.unwrap()];
        // The stream is not read in the meantime, so its window is full.
        let sent = 1 + fill(&mut *far.write, 5, 1).await;
        for _ in 0..2 {
            assert_eq!(world.reload(WEB).await, Ok(Detached { kept: 1, reset: 0 }));
            sleep(seconds(1)).await;
        }
        shut(&mut *far.write).await;
        within("all data and EOF arrive", seconds(5), stream.read_to_end(&mut echoed)).await.unwrap();
        assert_eq!(echoed.len(), sent);
        let echoing = async {
            stream.write_all(&echoed).await.unwrap();
            stream.shutdown().await.unwrap();
            drop(stream);
        };
        assert_eq!(tokio::join!(echoing, receive(&mut *far.read, 5, 0, sent)).1, Ok(()));
        expect_end(&mut far, End::File, seconds(1)).await;
    });
}

#[test]
fn in_process_request_survives_peer_reload_and_is_reset_by_own_reload() {
    run(|| async {
        let (mut world, replica) = served(372).await;
        let mut stream = own_stream(&world).await;
        let mut far = accept(&*replica).await;
        let waiting = tokio::spawn(async move { (stream.read_u8().await, stream) });
        sleep(ms(100)).await;
        world.reload(WEB).await.unwrap();
        send(&mut *far.write, 5, 0, 1).await.unwrap();
        let (response, _stream) = within("the response", ms(500), waiting).await.unwrap();
        response.unwrap();

        assert_eq!(world.hand_over(&[DB], Stragglers::Defer).await, [Ok(Detached { kept: 0, reset: 1 })]);
        world.take_over(DB).await.unwrap();
        expect_end(&mut far, End::Reset, seconds(3)).await;
    });
}
