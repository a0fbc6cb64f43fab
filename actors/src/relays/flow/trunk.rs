//! Opens and accepts a circuit's trunk, which is a lane shared by the circuit's busy flows.

use std::sync::Arc;

use postroad_cluster::{
    limits::LANE_OPEN_TIMEOUT,
    relays::{lane::trunk::Demand, wire::flow::TrunkFrame},
};
use postroad_core::{codec, level::Level, time::Clock as _};
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::CloseCode,
    lane::{
        LaneSource as _,
        trunk::{self, Outbox},
    },
};

use super::{
    lanes::{self, FlowLanes},
    stream::Stream,
};
use crate::relays::{
    RelaysContext,
    circuits::{Circuit, StreamGuard, Trunk},
};

/// The first format level that supports trunks.
const SINCE: Level = Level::FIRST.next().next();

/// Returns the trunk for a flow's large read, if there is one. Otherwise the read counts toward opening a trunk.
pub(super) fn offer(
    context: &Arc<RelaysContext>,
    circuit: &Arc<Circuit>,
    flow: u64,
    bytes: usize,
) -> Option<Arc<Outbox>> {
    let trunk = &mut *lock(&circuit.trunk);
    if !trunk.is_running
        && circuit.connection.level() >= SINCE
        && trunk.demand.add(context.node.now(), flow, bytes, context.node.settings.lane_after_bytes)
    {
        trunk.is_running = true;
        tokio::spawn(run(Arc::clone(context), Arc::clone(circuit)));
    }
    trunk.outbox.clone()
}

/// Runs a circuit's trunk until its lane has ended and all its pieces have arrived. Only then can the next one begin.
async fn run(context: Arc<RelaysContext>, circuit: Arc<Circuit>) {
    let has_opened = send(&context, &circuit).await.is_some();
    let trunk = &mut *lock(&circuit.trunk);
    let mut demand = if has_opened { Demand::default() } else { std::mem::take(&mut trunk.demand) };
    if !has_opened {
        demand.pause(context.node.now());
    }
    *trunk = Trunk { demand, ..Trunk::default() };
}

/// Returns `None` if the trunk could not be opened.
async fn send(context: &Arc<RelaysContext>, circuit: &Arc<Circuit>) -> Option<()> {
    let _guard = circuit.reserve_stream()?;
    let timeout = || context.node.clock.timeout(LANE_OPEN_TIMEOUT);
    let mut stream = Stream::open(&circuit.connection, &codec::encode(&TrunkFrame), timeout()).await.ok()?;
    let (send, receive) = stream.halves()?;
    let number = send.id().into();
    tokio::select! {
        biased;
        is_accepted = trunk::is_accepted(receive) => is_accepted.then_some(())?,
        () = timeout() => return None,
    }
    let lane = lanes::open(Arc::clone(context), Arc::clone(circuit), number).await?;
    let outbox = Arc::new(Outbox::default());
    let halves = stream.take()?;
    lock(&circuit.trunk).outbox = Some(Arc::clone(&outbox));
    if !trunk::send(&outbox, (lane, context.node.settings.lane_after_bytes), halves, &**circuit).await {
        // The circuit resends whatever a relay loses, so either the circuit has ended or the other node is faulty.
        circuit.connection.close(CloseCode::Protocol, "the peer did not receive all data that was sent over a trunk");
    }
    outbox.release();
    Some(())
}

/// Serves the trunk that the other end opens.
pub(super) async fn accept(context: &Arc<RelaysContext>, mut guard: StreamGuard, mut stream: Stream) {
    let Some(halves) = stream.take() else { return };
    // Counting the stream as admitted keeps it from using up the other end's limit of tunnels.
    guard.admit();
    let lanes = FlowLanes::new(context, guard.circuit(), &halves.0, false);
    trunk::receive(lanes.slot(), halves, Arc::clone(guard.circuit()) as _, &*context.node.clock).await;
}
