//! Tests of circuit addresses, and of how a circuit handles its driver's sends while the socket is full.

use std::{io::IoSliceMut, time::Duration};

use postroad_cluster::{id::CircuitId, limits::UDP_PAYLOAD_BYTES_MAX};
use postroad_core::time::{Entropy, Timer, WallTime};

use super::*;
use crate::{
    endpoint::endpoint_config,
    packet::{HEADER_BYTES, Header, PacketType},
    switch::SwitchSocket,
};

const RELAY: NodeId = NodeId(7);
const KEY: CircuitKey = CircuitKey { peer: NodeId(2), circuit: CircuitId(1) };
const PACKET_BYTES: usize = 1_200;

#[derive(Debug)]
struct TestClock(tokio::time::Instant);

impl Clock for TestClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(1_000_000_000 + self.0.elapsed().as_nanos() as u64)
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        Box::pin(tokio::time::sleep(deadline.duration_since(self.now())))
    }
}

/// A socket that accepts a limited number of sends and records every datagram.
#[derive(Debug, Default)]
struct LimitedSocket {
    sends_left: AtomicU64,
    sends: AtomicU64,
    sent: Mutex<Vec<Vec<u8>>>,
}

impl LimitedSocket {
    fn sent(&self) -> Vec<Vec<u8>> {
        self.sent.lock().unwrap().clone()
    }

    /// The numbers of the data packets that were sent, in order.
    fn numbers(&self) -> Vec<u64> {
        let sent = self.sent();
        let data = sent.iter().filter(|packet| Header::parse(packet).is_some_and(|header| circuit::is_data(&header)));
        data.map(|packet| u64::from_le_bytes(*packet[HEADER_BYTES..].first_chunk().unwrap())).collect()
    }
}

impl UdpSocket for LimitedSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let take = |sends_left: u64| sends_left.checked_sub(1);
        if self.sends_left.try_update(Ordering::AcqRel, Ordering::Acquire, take).is_err() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.sends.fetch_add(1, Ordering::AcqRel);
        let stride = transmit.segment_size.unwrap_or(transmit.contents.len());
        self.sent.lock().unwrap().extend(transmit.contents.chunks(stride).map(<[u8]>::to_vec));
        Ok(())
    }

    fn poll_writable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.sends_left.load(Ordering::Acquire) > 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_receive(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok("127.0.0.1:1".parse().unwrap())
    }

    fn send_segments_max(&self) -> usize {
        64
    }
}

/// A circuit over one confirmed relay, on a socket that is full after setup.
struct Bench {
    limited: Arc<LimitedSocket>,
    socket: Arc<NodeSocket>,
    cell: Arc<SocketCircuit>,
    _events: mpsc::Receiver<CircuitEvent>,
}

impl Bench {
    async fn new() -> Self {
        let limited = Arc::new(LimitedSocket { sends_left: AtomicU64::new(u64::MAX), ..LimitedSocket::default() });
        let clock = Arc::new(TestClock(tokio::time::Instant::now()));
        let (socket, events) = NodeSocket::new(Arc::clone(&limited) as Arc<dyn UdpSocket>, clock);
        let spec = CircuitSpec { key: KEY, me: NodeId(1), packet_bytes: PACKET_BYTES as u32 };
        socket.circuit_add(spec).unwrap();
        let bench = Self { cell: socket.cell(KEY).unwrap(), limited, socket, _events: events };
        bench.channel(RELAY);
        tokio::time::sleep(Duration::from_millis(50)).await;
        bench.echo(RELAY);
        assert_eq!(bench.socket.status(KEY).unwrap().relay, Some(RELAY));
        bench.fill();
        bench
    }

    fn channel(&self, relay: NodeId) {
        let address = SocketAddr::from(([192, 0, 2, relay.0 as u8], 9443));
        let token_out = relay.0 * 10;
        let token_in = relay.0 * 10 + 1;
        let spec =
            ChannelSpec { relay, address, token_out, token_in, shares_domain_with: std::iter::empty().collect() };
        self.socket.channel_add(KEY, spec).unwrap();
    }

    /// Answers every probe over `relay`.
    fn echo(&self, relay: NodeId) {
        for packet in self.limited.sent() {
            let header = Header::parse(&packet).unwrap();
            if matches!(header.packet_type, PacketType::Probe) && header.token == relay.0 * 10 {
                self.cell.handle_echo(relay, &packet);
            }
        }
    }

    fn fill(&self) {
        self.limited.sends_left.store(0, Ordering::Release);
        self.limited.sent.lock().unwrap().clear();
        self.limited.sends.store(0, Ordering::Release);
    }

    fn drain(&self) {
        self.limited.sends_left.store(u64::MAX, Ordering::Release);
    }

    /// Simulates one run of quinn's driver, which sends these packets ten per transmit and retries rejected ones later.
    /// Returns the number of the first packet that was not accepted.
    fn drive(&self, numbers: std::ops::Range<u64>) -> u64 {
        batching::run_batched(|| {
            let mut next = numbers.start;
            while next < numbers.end {
                let end = numbers.end.min(next + 10);
                let contents: Vec<u8> = (next..end)
                    .flat_map(|number| {
                        let mut packet = vec![0; PACKET_BYTES];
                        packet[..8].copy_from_slice(&number.to_le_bytes());
                        packet
                    })
                    .collect();
                let transmit = Transmit {
                    destination: self.cell.address(),
                    ecn: None,
                    contents: &contents,
                    segment_size: Some(PACKET_BYTES),
                    src_ip: None,
                };
                match self.socket.try_send(&transmit) {
                    Ok(()) => next = end,
                    Err(error) => {
                        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                        break;
                    }
                }
            }
            next
        })
    }
}

#[tokio::test(start_paused = true)]
async fn datagrams_from_one_driver_run_are_batched() {
    let bench = Bench::new().await;
    bench.drain();
    assert_eq!(bench.drive(0..100), 100);
    assert_eq!(bench.limited.numbers(), (0..100).collect::<Vec<_>>());
    // With 1,216-byte packets, 50 is the largest multiple of ten that fits in 65,507 bytes.
    assert_eq!(bench.limited.sends.load(Ordering::Acquire), 2);
}

#[tokio::test(start_paused = true)]
async fn datagrams_blocked_by_full_socket_are_sent_once_it_is_writable() {
    let bench = Bench::new().await;
    let refused = bench.drive(0..200);
    assert_eq!(refused, 50, "at most one send is buffered");
    assert_eq!(bench.drive(refused..200), refused, "quinn should block while the socket is full");
    assert_eq!(bench.limited.numbers(), []);
    bench.drain();
    // No time passes, because batched datagrams are not paced like datagrams that are resent after an outage.
    assert_eq!(bench.drive(refused..200), 200);
    assert_eq!(bench.limited.numbers(), (0..200).collect::<Vec<_>>(), "datagrams were lost, duplicated or reordered");
    let status = bench.socket.status(KEY).unwrap();
    assert_eq!((status.counters.sent, status.counters.dropped, status.counters.resent), (200, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn tick_flushes_held_back_datagrams_without_further_sends() {
    let bench = Bench::new().await;
    assert_eq!(bench.drive(0..30), 30);
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!(bench.limited.numbers(), []);
    bench.drain();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!(bench.limited.numbers(), (0..30).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn held_back_datagrams_use_the_new_relay_when_the_old_one_is_lost() {
    let other = NodeId(8);
    let bench = Bench::new().await;
    bench.drain();
    bench.channel(other);
    tokio::time::sleep(Duration::from_millis(50)).await;
    bench.echo(other);
    bench.fill();
    assert_eq!(bench.drive(0..30), 30);
    bench.socket.session_lost(RELAY);
    assert_eq!(bench.socket.status(KEY).unwrap().relay, Some(other));
    bench.drain();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(bench.limited.numbers(), (0..30).collect::<Vec<_>>());
    let tokens = bench.limited.sent().iter().map(|packet| Header::parse(packet).unwrap()).collect::<Vec<_>>();
    assert!(tokens.iter().filter(|header| circuit::is_data(header)).all(|header| header.token == other.0 * 10));
}

// A node of an earlier release may dial a circuit with packets of this size, and abandons a relay if its probes get no
// echo.
#[tokio::test(start_paused = true)]
async fn large_probe_from_earlier_release_is_echoed_at_full_size() {
    let bench = Bench::new().await;
    bench.drain();
    let header =
        Header { packet_type: PacketType::Probe, flags: 2, generation: 0, mac: [0; 4], token: RELAY.0 * 10 + 1 };
    let mut probe = header.encode().to_vec();
    probe.resize(HEADER_BYTES + 8_936, 0);
    bench.cell.receive_header(RELAY, &header);
    bench.cell.reply_to_probe(RELAY, &mut probe);
    let echo = bench.limited.sent().pop().unwrap();
    let answered = Header::parse(&echo).unwrap();
    assert_eq!((answered.packet_type, answered.flags, echo.len()), (PacketType::Echo, 0, probe.len()));
}

#[test]
fn circuit_addresses_do_not_collide_with_real_addresses() {
    for index in [1, 7, u64::MAX] {
        assert_eq!(number_of(CIRCUITS, numbered(CIRCUITS, index)), Some(index));
    }
    assert_eq!(numbered(CIRCUITS, 1), "[100::1]:9443".parse().unwrap());
    for real in ["192.0.2.1:1", "[2001:db8::1]:1", "[::ffff:192.0.2.1]:1", "[101::1]:1", "[100:0:0:1::1]:1"] {
        assert_eq!(number_of(CIRCUITS, real.parse().unwrap()), None, "{real}");
    }
}

/// Enough entropy for tests that create no key.
#[derive(Debug)]
struct NoEntropy;

impl Entropy for NoEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

// The kernel coalesces at most one payload per buffer. With space for a payload per segment, an endpoint had 134 MB of
// buffers, and the first full batch stalled while the kernel zeroed them. With less than one payload, coalesced packets
// are truncated.
#[tokio::test]
async fn each_receive_buffer_fits_one_udp_payload() {
    let bench = Bench::new().await;
    let relay = SwitchSocket::new(Arc::clone(&bench.limited) as Arc<dyn UdpSocket>);
    let payload_bytes = endpoint_config(&NoEntropy, &[0; 32]).get_max_udp_payload_size() as usize;
    for payloads in [bench.socket.max_receive_segments(), relay.max_receive_segments()] {
        assert_eq!(payloads, UDP_PAYLOAD_BYTES_MAX.div_ceil(payload_bytes));
    }
}
