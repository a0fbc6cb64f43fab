//! A relay's packet switch, which is the only reader of the listening socket.
//!
//! It forwards channel packets by their token without changing their payload, and passes plain QUIC packets to the
//! relay's own endpoint. It never blocks and never replies. Packets that it cannot forward are dropped and counted.

mod forward;
mod lanes;
mod socket;
mod table;

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    io::IoSliceMut,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::{Challenge, LaneToken, NodeId},
    limits::SOCKET_RETRY,
    refusal::{Refusal, code},
    relays::lane::pairing::{Admission, Pairing},
};
use postroad_core::time::Clock;
use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit};
use tokio::{sync::oneshot, task::JoinHandle};

pub use self::socket::SwitchSocket;
use self::{
    forward::{Batcher, Run, sort},
    table::{Destination, Table},
};
pub use crate::tcp_fallback::TcpStatus;
use crate::{
    network::{Network, TcpStream, UdpSocket},
    packet::{Header, PacketType},
    tcp_fallback::{
        ListeningSocket,
        stream::{ArrivingLane, LaneConnection},
    },
};

/// The size of each receive buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// How many batches are processed before the switch yields to other tasks.
const BATCHES_IN_A_ROW: u32 = 16;

/// Identifies a session at this relay. IDs are never reused, and each new generation counts as a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SwitchSession(pub u64);

/// One direction of a channel. `Debug` omits the tokens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct OpenChannel {
    /// The token of incoming packets. It is random and never reused.
    pub token: u64,
    /// The session that the packets must come from.
    pub from: SwitchSession,
    /// The token of forwarded packets.
    pub token_out: u64,
    /// The session that the packets are forwarded to.
    pub to: SwitchSession,
}

impl fmt::Debug for OpenChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenChannel").field("from", &self.from).field("to", &self.to).finish_non_exhaustive()
    }
}

/// Why a channel cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// One of the sessions is unknown or has ended.
    #[error("channel not opened: one of its sessions has ended; open it again once both are up")]
    SessionUnknown,
    /// The token is in use.
    #[error("channel not opened: its token is in use; choose another")]
    TokenTaken,
    /// The session already has the maximum of 4,096 channels.
    #[error("channel not opened: the session has 4,096 channels; close some first")]
    TooManyChannels,
}

impl OpenError {
    /// The stable error code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::SessionUnknown => "CHANNEL_SESSION_UNKNOWN",
            Self::TokenTaken => "CHANNEL_TOKEN_TAKEN",
            Self::TooManyChannels => "CHANNEL_TOO_MANY",
        }
    }
}

/// The number of dropped packets for each cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwitchDrops {
    /// No channel has the token.
    pub unknown_token: u64,
    /// The token was not sent from its session's address.
    pub wrong_source: u64,
    /// The packet is too short for a header, or has a type that only relays may send.
    pub malformed: u64,
    /// The channel or session exceeded its rate limit.
    pub over_rate: u64,
    /// The receiver muted the channel.
    pub muted: u64,
    pub socket_full: u64,
    /// The socket failed for another reason.
    pub socket_error: u64,
    /// The endpoint did not read its QUIC packets fast enough.
    pub endpoint_full: u64,
}

/// Packets that one session sent and received through the switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Packets from the session.
    pub packets_in: u64,
    /// Bytes from the session, including our header.
    pub bytes_in: u64,
    /// Packets to the session.
    pub packets_out: u64,
    /// Bytes to the session, including our header.
    pub bytes_out: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwitchCounters {
    /// Packets forwarded.
    pub packets: u64,
    /// Bytes forwarded, including our header.
    pub bytes: u64,
    /// Send calls. There are fewer sends than packets, because packets to one destination are batched.
    pub sends: u64,
    /// QUIC packets handed to the endpoint.
    pub quic_packets: u64,
    /// Open channels, counting each direction separately.
    pub channels: u64,
    /// Lanes that are open.
    pub lanes: usize,
    /// Packets dropped.
    pub drops: SwitchDrops,
    /// The counters of each session.
    pub sessions: BTreeMap<SwitchSession, SessionCounters>,
}

/// Counters that the switch and its sends share.
#[derive(Debug, Default)]
struct Totals {
    packets: AtomicU64,
    bytes: AtomicU64,
    sends: AtomicU64,
    socket_full: AtomicU64,
    socket_error: AtomicU64,
}

fn add(counter: &AtomicU64, number: usize) {
    counter.fetch_add(number as u64, Ordering::Relaxed);
}

#[derive(Debug)]
struct Shared {
    table: Mutex<Table>,
    lanes: Mutex<Pairing<LaneConnection>>,
    totals: Totals,
    quic: Arc<SwitchSocket>,
    clock: Arc<dyn Clock>,
}

impl Shared {
    fn lanes(&self) -> MutexGuard<'_, Pairing<LaneConnection>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The switch of one listening socket. It stops when dropped.
#[derive(Debug)]
pub struct Switch {
    socket: Arc<dyn UdpSocket>,
    /// The same socket as `socket`, if it also accepts packets over TCP.
    tcp: Option<Arc<ListeningSocket>>,
    lanes: Option<JoinHandle<()>>,
    shared: Arc<Shared>,
    reader: JoinHandle<()>,
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.reader.abort();
        if let Some(lanes) = &self.lanes {
            lanes.abort();
        }
    }
}

impl Switch {
    /// Like [`Switch::start`], but also listens for TCP on the same port, for fallback packets and for lanes.
    pub fn start_with_tcp(
        udp: Arc<dyn UdpSocket>,
        network: Arc<dyn Network>,
        clock: Arc<dyn Clock>,
    ) -> (Self, Arc<SwitchSocket>) {
        let (tcp, arriving) = ListeningSocket::new(udp, Arc::clone(&network), Arc::clone(&clock));
        let tcp = Arc::new(tcp);
        let (mut switch, socket) = Self::start(Arc::clone(&tcp) as _, clock);
        switch.lanes = Some(tokio::spawn(lanes::serve(arriving, Arc::clone(&switch.shared), network)));
        switch.tcp = Some(tcp);
        (switch, socket)
    }

    /// Starts reading `socket` in a task on the current runtime.
    ///
    /// The returned socket is for the relay's endpoint. It receives the plain QUIC packets, and its sends go directly
    /// to `socket`.
    pub fn start(socket: Arc<dyn UdpSocket>, clock: Arc<dyn Clock>) -> (Self, Arc<SwitchSocket>) {
        let ipv6 = socket.local_address().is_ok_and(|address| address.is_ipv6());
        let quic = Arc::new(SwitchSocket::new(Arc::clone(&socket)));
        let shared = Arc::new(Shared {
            table: Mutex::new(Table::new(ipv6)),
            lanes: Mutex::default(),
            totals: Totals::default(),
            quic: Arc::clone(&quic),
            clock,
        });
        let reader = tokio::spawn(read(Arc::clone(&socket), Arc::clone(&shared)));
        (Self { socket, tcp: None, lanes: None, shared, reader }, quic)
    }

    /// Sets the address of a new session. The session's handshake has already validated the address.
    pub fn session_address(&self, session: SwitchSession, address: SocketAddr) {
        let now = self.shared.clock.now();
        self.shared.table().session_address(session, address, now);
    }

    /// Sets the local IP address that a session dialed, which the switch then uses as the source of all packets to that
    /// session. Otherwise the kernel picks a source from its routes, which may differ on a host with several addresses.
    pub fn session_dialled(&self, session: SwitchSession, dialled: Option<IpAddr>) {
        self.shared.table().session_dialled(session, dialled);
    }

    /// Reports that a session's connection received packets from `address`. If that is not the session's validated
    /// address, `challenge` is sent there. The session's channels keep using the old address until the challenge is
    /// answered.
    ///
    /// QUIC follows an authenticated packet to a new address before it validates the path. Without this challenge, a
    /// node could direct its peers' packets at any host.
    pub fn check_session_address(&self, session: SwitchSession, address: SocketAddr, challenge: Challenge) {
        let now = self.shared.clock.now();
        let asked = self.shared.table().check_session_address(session, address, challenge, now);
        let Some((Destination { address: destination, dialled: src_ip }, Challenge(token))) = asked else { return };
        let header = Header { packet_type: PacketType::Challenge, flags: 0, generation: 0, mac: [0; 4], token };
        let contents = &header.encode();
        // If the socket is full, the challenge is lost. The next request from that address triggers another one.
        let _ = self.socket.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip });
    }

    /// Handles a challenge that the session has echoed. If it matches the last challenge sent to the session's new
    /// address, the session switches to that address, and the old address stays valid as a source for 5 s. Otherwise
    /// returns false.
    pub fn confirm_session_address(&self, session: SwitchSession, challenge: Challenge) -> bool {
        let now = self.shared.clock.now();
        self.shared.table().confirm_session_address(session, challenge, now)
    }

    /// Reports that a newer generation has replaced the session. Its channels are closed after 5 s.
    pub fn session_replaced(&self, session: SwitchSession) {
        let now = self.shared.clock.now();
        self.shared.table().session_replaced(session, now);
    }

    /// Reports that the session has ended. Its channels are closed immediately in both directions.
    pub fn session_closed(&self, session: SwitchSession) {
        self.shared.table().session_closed(session);
    }

    /// Opens one direction of a channel. Invalid input changes nothing.
    pub fn open(&self, channel: OpenChannel) -> Result<(), OpenError> {
        let now = self.shared.clock.now();
        self.shared.table().open(channel, now)
    }

    /// Admits a lane for a channel. The two connections that present these tokens will be joined.
    pub fn admit_lane(&self, admission: Admission, tokens: [LaneToken; 2]) -> Result<(), Refusal> {
        let now = self.shared.clock.now();
        if self.shared.table().sender(admission.channel.0, now) != Some(SwitchSession(admission.session)) {
            return Err(Refusal::new(code::CHANNEL_CLOSED, "the session has no such channel", "Open it again"));
        }
        self.shared.lanes().admit(now, admission, tokens)
    }

    /// Presents the token for a lane end on this relay's own node, and returns the other end's connection once it
    /// arrives. Returns `None` if the token is unknown or expires. The relay counts, limits and closes this lane like
    /// any other.
    #[doc(hidden)]
    pub async fn join_own_lane(&self, token: LaneToken) -> Option<TcpStream> {
        let (node, joined) = oneshot::channel();
        self.tcp.as_ref()?.pass_lane(ArrivingLane { token, connection: LaneConnection::Own(node) }).await;
        joined.await.ok()
    }

    /// Closes the direction of a channel whose packets arrive with `token`. Returns false if there is no such channel.
    pub fn close(&self, token: u64) -> bool {
        self.shared.table().close(token)
    }

    /// Sets whether the channel's packets are dropped on behalf of its receiver. Returns false if there is no such
    /// channel.
    pub fn mute(&self, token: u64, muted: bool) -> bool {
        self.shared.table().mute(token, muted)
    }

    /// Reports that a cluster node has authenticated from this address, which may be the synthetic address of a TCP
    /// connection.
    pub fn member_at(&self, node: NodeId, address: SocketAddr) {
        if let Some(tcp) = &self.tcp {
            tcp.member_at(node, address);
        }
    }

    /// Returns the real address of a peer, given an address that may be the synthetic address of a TCP connection.
    #[doc(hidden)]
    #[must_use]
    pub fn real_address(&self, address: SocketAddr) -> SocketAddr {
        self.tcp.as_ref().and_then(|tcp| tcp.peer_of(address)).unwrap_or(address)
    }

    /// Returns the status of the TCP fallback listener.
    pub fn tcp_status(&self) -> TcpStatus {
        self.tcp.as_ref().map_or_default(|tcp| tcp.status())
    }

    pub fn counters(&self) -> SwitchCounters {
        let totals = &self.shared.totals;
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut counters = self.shared.table().counters();
        counters.lanes = self.shared.lanes().joined();
        counters.packets = load(&totals.packets);
        counters.bytes = load(&totals.bytes);
        counters.sends = load(&totals.sends);
        counters.drops.socket_full = load(&totals.socket_full);
        counters.drops.socket_error = load(&totals.socket_error);
        (counters.quic_packets, counters.drops.endpoint_full) = self.shared.quic.counters();
        counters
    }
}

/// Reads batches and forwards them until the task is aborted.
async fn read(socket: Arc<dyn UdpSocket>, shared: Arc<Shared>) {
    let mut buffers: Vec<Box<[u8]>> = (0..BATCH_SIZE).map(|_| vec![0; BUFFER_BYTES].into_boxed_slice()).collect();
    let mut meta = [RecvMeta::default(); BATCH_SIZE];
    let mut runs: Vec<Run> = Vec::with_capacity(BATCH_SIZE * 4);
    let mut assembler = Batcher::new();
    let mut in_a_row = 0;
    loop {
        let received = poll_fn(|context| {
            let mut free = buffers.iter_mut();
            let mut slices: [IoSliceMut<'_>; BATCH_SIZE] =
                std::array::from_fn(|_| IoSliceMut::new(free.next().expect("the batch has one buffer per entry")));
            socket.poll_receive(context, &mut slices, &mut meta)
        })
        .await;
        let Ok(count) = received else {
            add(&shared.totals.socket_error, 1);
            shared.clock.sleep_until(shared.clock.now().saturating_add(SOCKET_RETRY)).await;
            continue;
        };
        runs.clear();
        let now = shared.clock.now();
        {
            let mut table = shared.table();
            for (index, (buffer, meta)) in buffers.iter_mut().zip(&meta).take(count).enumerate() {
                sort(&mut table, now, index, buffer, meta, &mut runs);
            }
        }
        assembler.forward(&*socket, &shared, &buffers, &meta, &runs);
        in_a_row += 1;
        if in_a_row == BATCHES_IN_A_ROW {
            in_a_row = 0;
            tokio::task::yield_now().await;
        }
    }
}
