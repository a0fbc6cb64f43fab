//! Opens lanes for large flows.
//!
//! The sender gets two tokens from a relay and passes one to the receiver, and then both connect to the relay. An end
//! that is itself the relay takes over the other end's connection instead.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{Arc, MutexGuard},
    time::Duration,
};

use postroad_cluster::{
    id::{ChannelToken, LaneToken},
    limits::{ACK_TIMEOUT_MIN, LANE_AVOID_USELESS, LANE_OPEN_TIMEOUT},
    refusal::Code,
    relays::{
        lane::{
            LaneEnd,
            courtesy::Messages,
            sender::RelayState,
            table::{LaneFlow, LanePath, LaneTable},
        },
        stall::StallCause,
        wire::{
            flow::{LaneFrame, ResetCode},
            session::{NodeRequest, NodeResponse},
        },
    },
};
use postroad_core::{codec, collect::Collect, time::Clock as _};
use postroad_runtime::locks::lock;
use postroad_transport::{
    credit::Charge,
    flow::Sender,
    lane::{Lane, LaneOwner, LaneSlot, LaneSource, OpeningLane, trunk::Outbox},
    network::{Pending, TcpStream},
    node_socket::UsableChannel,
    switch::Switch,
    tcp_fallback::stream::{greet_for_lane, is_joined},
};

use super::{stream::Stream, trunk};
use crate::{
    ports::sleep,
    relays::{
        RelaysContext,
        circuits::{Circuit, StreamGuard},
    },
};

/// The receiver's response to a [`LaneFrame`], sent once the relay has joined both ends.
const READY: u8 = 1;

/// The lanes of one flow. Until this is dropped, the flow accepts lanes that its other end opens.
pub(super) struct FlowLanes<'a> {
    context: &'a Arc<RelaysContext>,
    circuit: &'a Arc<Circuit>,
    flow: u64,
    slot: LaneSlot,
    /// Whether the flow may send on its circuit's trunk.
    shares: bool,
}

impl<'a> FlowLanes<'a> {
    /// Registers the flow on this stream of a circuit.
    pub(super) fn new(
        context: &'a Arc<RelaysContext>,
        circuit: &'a Arc<Circuit>,
        stream: &Sender,
        shares: bool,
    ) -> Self {
        let flow = stream.id().into();
        let slot = LaneSlot::default();
        lock(&context.flows.lanes.slots).insert((circuit.key, flow), slot.clone());
        Self { context, circuit, flow, slot, shares }
    }
}

impl Drop for FlowLanes<'_> {
    fn drop(&mut self) {
        lock(&self.context.flows.lanes.slots).remove(&(self.circuit.key, self.flow));
    }
}

impl LaneSource for FlowLanes<'_> {
    fn after_bytes(&self) -> u64 {
        self.context.node.settings.lane_after_bytes
    }

    fn open(&self) -> OpeningLane {
        tokio::spawn(open(Arc::clone(self.context), Arc::clone(self.circuit), self.flow))
    }

    fn slot(&self) -> &LaneSlot {
        &self.slot
    }

    fn trunk(&self, bytes: usize) -> Option<Arc<Outbox>> {
        self.shares.then(|| trunk::offer(self.context, self.circuit, self.flow, bytes)).flatten()
    }

    fn has_trunk(&self) -> bool {
        self.shares && lock(&self.circuit.trunk).is_running
    }

    fn shares(&self) -> bool {
        let trunk = lock(&self.circuit.trunk);
        self.shares && (trunk.is_running || trunk.demand.is_paused(self.context.node.now()))
    }
}

/// A lane's entry in its node's table.
struct ListedLane {
    context: Arc<RelaysContext>,
    circuit: Arc<Circuit>,
    channel: UsableChannel,
    number: u64,
    end: Option<LaneEnd>,
    /// Counts the control stream at the receiver.
    stream_guard: Option<StreamGuard>,
}

impl ListedLane {
    /// Returns `None` if the node has no memory for another lane.
    fn new(
        context: Arc<RelaysContext>,
        circuit: Arc<Circuit>,
        stream: u64,
        channel: UsableChannel,
        sends: bool,
    ) -> Option<Self> {
        if circuit.credit.as_ref().is_some_and(|credit| !credit.has_room_for_lane()) {
            return None;
        }
        let path = LanePath { peer: circuit.key.peer, relay: channel.relay };
        let flow = LaneFlow { circuit: circuit.key.circuit, stream };
        let number = lock(&context.flows.lanes.table).add(path, flow, sends)?;
        Some(Self { context, circuit, channel, number, end: None, stream_guard: None })
    }

    fn table(&self) -> MutexGuard<'_, LaneTable> {
        lock(&self.context.flows.lanes.table)
    }

    fn avoid(&self, duration: Duration, reason: &str) {
        let peer = self.circuit.key.peer;
        let relay = self.channel.relay;
        if self.table().avoid(self.context.node.now(), LanePath { peer, relay }, duration, reason.to_owned()) {
            tracing::info!(%peer, %relay, reason, seconds = duration.as_secs(), "avoiding a relay for lanes");
        }
    }

    /// Applies the lane open timeout to one step.
    async fn with_timeout<T>(
        &self,
        step: impl Future<Output = Result<T, OpenError>>,
        late: OpenError,
    ) -> Result<T, OpenError> {
        tokio::select! {
            biased;
            result = step => result,
            () = self.context.node.clock.timeout(LANE_OPEN_TIMEOUT) => Err(late),
        }
    }

    fn dial(&self) -> Pending<TcpStream> {
        let node = &self.context.node;
        let source = Some(node.settings.outbound.ip()).filter(|source| !source.is_unspecified());
        node.network.tcp_connect_to_node(source, self.channel.address)
    }

    async fn connect(&self) -> Result<TcpStream, OpenError> {
        let failed = |kind| OpenError::Connect(self.channel.address, kind);
        let connecting = async { self.dial().await.map_err(|error| failed(error.kind())) };
        self.with_timeout(connecting, failed(io::ErrorKind::TimedOut)).await
    }

    async fn greet(&self, tcp: &mut TcpStream, token: LaneToken) -> Result<(), OpenError> {
        let greeted = greet_for_lane(&mut *tcp.write, token).await;
        greeted.map_err(|error| OpenError::Connect(self.channel.address, error.kind()))
    }

    async fn request_tokens(&self) -> Result<[LaneToken; 2], OpenError> {
        let session = self.context.session(self.channel.relay).ok_or(OpenError::NoResponse)?;
        let request = NodeRequest::LaneOpen { channel: ChannelToken(self.channel.token) };
        match session.connection.call(&request, LANE_OPEN_TIMEOUT).await {
            Ok(NodeResponse::LaneAdmitted { tokens }) => Ok(tokens),
            Ok(NodeResponse::Refused(refusal)) => Err(OpenError::Refused(refusal.code)),
            _ => Err(OpenError::NoResponse),
        }
    }

    /// Asks the receiver to connect, and returns the control stream once it has.
    async fn invite(&self, flow: u64, token: LaneToken) -> Result<Stream, OpenError> {
        let frame = codec::encode(&LaneFrame { flow, relay: self.channel.relay, token });
        let opened = Stream::open(&self.circuit.connection, &frame, std::future::pending()).await;
        let mut stream = opened.map_err(|_| OpenError::Declined)?;
        let (_, receive) = stream.halves().ok_or(OpenError::Declined)?;
        let mut response = [0];
        if receive.read_exact(&mut response).await.is_ok() {
            return if response == [READY] { Ok(stream) } else { Err(OpenError::Declined) };
        }
        match receive.received_reset().await {
            Ok(Some(code)) if code.into_inner() != ResetCode::NoLane as u64 => Err(OpenError::PeerAbsent),
            _ => Err(OpenError::Declined),
        }
    }

    /// The switch of the lane's relay, if that relay is this node.
    fn own_switch(&self) -> Option<&Switch> {
        if self.channel.relay == self.context.node.me { self.context.switch.as_deref() } else { None }
    }

    async fn connect_sender(&self, flow: u64) -> Result<(TcpStream, Stream), OpenError> {
        if let Some(switch) = self.own_switch() {
            let [own, other] = self.request_tokens().await?;
            let joined = async { switch.join_own_lane(own).await.ok_or(OpenError::PeerAbsent) };
            let both = async { tokio::try_join!(biased; joined, self.invite(flow, other)) };
            return self.with_timeout(both, OpenError::PeerAbsent).await;
        }
        let (mut tcp, [own, other]) = tokio::try_join!(self.connect(), self.request_tokens())?;
        self.greet(&mut tcp, own).await?;
        Ok((tcp, self.with_timeout(self.invite(flow, other), OpenError::PeerAbsent).await?))
    }

    /// The receiver's connection, once the relay has joined it with the sender's.
    async fn join_sender(&self, token: LaneToken) -> Result<TcpStream, OpenError> {
        if let Some(switch) = self.own_switch() {
            return switch.join_own_lane(token).await.ok_or(OpenError::PeerAbsent);
        }
        let mut tcp = self.connect().await?;
        self.greet(&mut tcp, token).await?;
        if is_joined(&mut *tcp.read).await { Ok(tcp) } else { Err(OpenError::PeerAbsent) }
    }

    async fn connect_receiver(&self, token: LaneToken, stream: &mut Stream) -> Result<TcpStream, OpenError> {
        let tcp = self.join_sender(token).await?;
        let (send, _) = stream.halves().ok_or(OpenError::Declined)?;
        send.write_all(&[READY]).await.map_err(|_| OpenError::Declined)?;
        Ok(tcp)
    }

    fn into_lane(self, tcp: TcpStream, mut stream: Stream) -> Option<Box<Lane>> {
        let circuit = Arc::clone(&self.circuit);
        let clock = self.context.node.clock.clone();
        Some(Lane::new(tcp, circuit.connection.quinn(), stream.take()?, self.channel.round_trip, clock, Box::new(self)))
    }
}

impl Drop for ListedLane {
    fn drop(&mut self) {
        self.table().remove(self.number, self.end);
    }
}

impl LaneOwner for ListedLane {
    fn relay_state(&self) -> RelayState {
        let context = &self.context;
        let relay = self.channel.relay;
        let own = context.socket.usable_channels(self.circuit.key).into_iter().find(|channel| channel.relay == relay);
        let is_shared = own.is_some_and(|own| own.is_current)
            && choose(context, &self.circuit).is_some_and(|best| !best.is_current);
        RelayState { answers: own.is_some(), drains: context.is_draining(relay), is_shared }
    }

    fn probe(&self) {
        // If the circuit is gone, the flow ends anyway.
        let _ = self.context.socket.probe(self.circuit.key, self.channel.relay);
    }

    /// Checks whether the lane's relay has died by dialing it again. The lane's remaining bytes wait for the circuit,
    /// which may use the same relay, and a refused connection reveals a dead relay sooner than a timeout does.
    fn disconnected(&self) {
        // This node's own relay is alive, even if the node cannot dial its own public address.
        if self.own_switch().is_some() {
            return;
        }
        let context = Arc::clone(&self.context);
        let key = self.circuit.key;
        let channel = self.channel;
        let dialled = self.dial();
        let refused = async move {
            // A dying process may still accept the connection.
            if let Ok(mut tcp) = dialled.await {
                poll_fn(|waker| tcp.write.poll_closed(waker)).await;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = refused => { _ = context.socket.relay_down(key, channel.relay); }
                () = sleep(&*context.node.clock, ACK_TIMEOUT_MIN + channel.round_trip) => {}
            }
        });
    }

    fn stalled(&self, reason: LaneEnd, duration: Duration) {
        self.context.flows.stalls.note(StallCause::Lane(reason), duration);
    }

    fn resize(&self, bytes: usize) -> usize {
        self.table().resize(self.number, bytes)
    }

    fn count(&self, bytes: usize) {
        self.table().count(self.number, bytes as u64);
    }

    fn messages(&self) -> Messages {
        self.context.socket.messages(self.circuit.key.peer)
    }

    fn round_trip(&self) -> Option<Duration> {
        let channels = self.context.socket.usable_channels(self.circuit.key);
        channels.iter().find(|channel| channel.relay == self.channel.relay).map(|own| own.round_trip)
    }

    fn has_flows_awaiting_path(&self) -> bool {
        self.circuit.credit.as_ref().is_some_and(|credit| credit.has_flows_awaiting_path())
    }

    fn charge(&self) -> Option<Charge> {
        self.circuit.credit.as_ref().map(|credit| credit.charge())
    }

    fn ends(&mut self, reason: LaneEnd) {
        self.end = Some(reason);
        if let Some((duration, why)) = reason.blame() {
            self.avoid(duration, why);
        }
    }
}

/// Why a lane did not open.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("no TCP connection to {0} ({1})")]
    Connect(SocketAddr, io::ErrorKind),
    #[error("it rejects lanes ({0})")]
    Refused(Code),
    #[error("it does not respond, or its release does not support lanes")]
    NoResponse,
    #[error("the other node cannot reach it over TCP, or its release does not support lanes")]
    PeerAbsent,
    /// The other end declined a lane for this flow, which is not the relay's fault.
    #[error("the other node does not accept a lane for this flow")]
    Declined,
}

/// The channel whose relay gets the next lane of a circuit.
fn choose(context: &RelaysContext, circuit: &Circuit) -> Option<UsableChannel> {
    let mut channels = context.socket.usable_channels(circuit.key);
    let is_unreachable = |relay| context.relay(relay).is_some_and(|view| view.is_unreachable);
    channels.retain(|channel| {
        !context.is_draining(channel.relay) && (channel.is_current || !is_unreachable(channel.relay))
    });
    let round_trips = channels.iter().map(|channel| (channel.relay, channel.round_trip)).collect_map();
    let ends = [context.node.me, circuit.key.peer];
    let current = channels.iter().find(|channel| channel.is_current).map(|channel| channel.relay);
    let relay = lock(&context.flows.lanes.table).choose(context.node.now(), ends, current, &round_trips)?;
    channels.into_iter().find(|channel| channel.relay == relay)
}

/// Opens a lane to the other end of a flow.
pub(super) async fn open(context: Arc<RelaysContext>, circuit: Arc<Circuit>, flow: u64) -> Option<Box<Lane>> {
    let channel = choose(&context, &circuit)?;
    let listed = ListedLane::new(context, circuit, flow, channel, true)?;
    match listed.connect_sender(flow).await {
        Ok((tcp, stream)) => return listed.into_lane(tcp, stream),
        Err(OpenError::Declined) => {}
        Err(error) => listed.avoid(LANE_AVOID_USELESS, &error.to_string()),
    }
    None
}

/// Connects this end of a lane that the other end of a flow opens.
pub(super) async fn accept(context: &Arc<RelaysContext>, mut guard: StreamGuard, frame: LaneFrame, mut stream: Stream) {
    let circuit = Arc::clone(guard.circuit());
    let slot = lock(&context.flows.lanes.slots).get(&(circuit.key, frame.flow)).and_then(LaneSlot::reserve);
    let channel = context.socket.usable_channels(circuit.key).into_iter().find(|channel| channel.relay == frame.relay);
    let listed = channel.and_then(|channel| ListedLane::new(Arc::clone(context), circuit, frame.flow, channel, false));
    let Some((slot, mut listed)) = slot.zip(listed) else { return stream.end(ResetCode::NoLane) };
    let connected = listed.with_timeout(listed.connect_receiver(frame.token, &mut stream), OpenError::PeerAbsent).await;
    let Ok(tcp) = connected else { return stream.end(ResetCode::NotConnected) };
    // Counting the stream as admitted keeps it from using up the other end's limit of tunnels.
    guard.admit();
    listed.stream_guard = Some(guard);
    if let Some(lane) = listed.into_lane(tcp, stream) {
        slot.put(lane);
    }
}
