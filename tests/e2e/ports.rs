//! Tests the real ports on loopback and on a real disk. The simulated ports imitate this behavior.

use std::{
    future::poll_fn,
    io::{self, IoSlice, IoSliceMut, Read, Write},
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    thread,
    time::Duration,
};

use postroad::system::{
    clock::BootClock,
    disk::{DataDirectory, DiskError},
    net::SystemNetwork,
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_store::disk::Disk;
use postroad_test_support::{again, ports::free_address, skip};
use postroad_transport::network::{Network, TcpStream, UdpSocket};
use quinn_udp::{RecvMeta, Transmit};

const LOOPBACK: &str = "127.0.0.1:0";
/// This is not a measured bound. It only ends the wait if the test fails.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("timed out")
}

// ---- clock ----

#[tokio::test]
async fn sleepers_wake_in_the_order_of_their_deadlines() {
    let clock = BootClock::start().unwrap();
    // If the deadlines passed before their tasks first ran, the tasks would wake in spawn order.
    let start = clock.now().saturating_add(Duration::from_secs(1));
    let woken = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for ms in [60, 20, 40, 0] {
        let clock = clock.clone();
        let woken = Arc::clone(&woken);
        tasks.push(tokio::spawn(async move {
            let deadline = start.saturating_add(Duration::from_millis(ms));
            clock.sleep_until(deadline).await;
            assert!(clock.now() >= deadline, "woken too early");
            woken.lock().unwrap().push(ms);
        }));
    }
    for task in tasks {
        soon(task).await.unwrap();
    }
    assert_eq!(*woken.lock().unwrap(), [0, 20, 40, 60]);
    // A deadline in the past also wakes its sleeper.
    soon(clock.sleep_until(start)).await;
}

#[tokio::test]
async fn an_earlier_timer_and_a_dropped_one_do_not_disturb_the_others() {
    let clock = BootClock::start().unwrap();
    let far = clock.sleep_until(MonotonicTime::NEVER);
    let mut late = tokio::spawn(clock.sleep_until(clock.now().saturating_add(Duration::from_hours(1))));
    assert!(tokio::time::timeout(Duration::from_millis(20), &mut late).await.is_err());
    // The timerfd is now set to fire in an hour, but this timer must still fire first.
    soon(clock.sleep_until(clock.now().saturating_add(Duration::from_millis(5)))).await;
    let mut dropped = clock.sleep_until(clock.now().saturating_add(Duration::from_secs(1)));
    assert!(futures_poll(&mut dropped).is_pending());
    drop(dropped);
    soon(clock.sleep_until(clock.now().saturating_add(Duration::from_millis(1_010)))).await;
    late.abort();
    drop(far);
    assert!(late.await.unwrap_err().is_cancelled());
    assert_eq!(format!("{clock:?}"), "BootClock { sleepers: 0 }");
}

#[tokio::test]
async fn a_timer_outlives_its_clock() {
    let clock = BootClock::start().unwrap();
    let timer = clock.sleep_until(clock.now().saturating_add(Duration::from_millis(10)));
    drop(clock);
    soon(timer).await;
}

fn futures_poll(future: &mut (impl Future<Output = ()> + Unpin)) -> Poll<()> {
    std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

// ---- disk ----

#[test]
fn files_keep_written_data_and_have_private_permissions() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("deep/data");
    let disk = DataDirectory::open(&path).unwrap();
    let file = disk.open("log").unwrap();
    file.write(3, b"promise").unwrap();
    file.sync().unwrap();
    assert_eq!(file.len().unwrap(), 10);
    let mut read = [9; 10];
    file.read(0, &mut read).unwrap();
    assert_eq!(&read, b"\0\0\0promise");
    assert_eq!(file.read(1, &mut read).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    file.set_len(4).unwrap();
    assert_eq!(disk.open("log").unwrap().len().unwrap(), 4, "reopening the file should preserve its content");
    for (name, wanted) in [("", 0o700), ("log", 0o600), ("lock", 0o600)] {
        let mode = std::fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, wanted, "{name}");
    }
    for bad in ["", "../log", "a/b", "lock", ".hidden"] {
        assert_eq!(disk.open(bad).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{bad:?}");
    }
}

#[test]
fn second_handle_is_rejected_with_holder_pid_until_first_is_dropped() {
    let place = tempfile::tempdir().unwrap();
    let first = DataDirectory::open(place.path()).unwrap();
    let refused = DataDirectory::open(place.path()).unwrap_err();
    assert!(matches!(refused, DiskError::InUse { pid: Some(pid), .. } if pid == std::process::id()), "{refused}");
    assert!(refused.to_string().contains("is in use by process"), "{refused}");
    drop(first);
    DataDirectory::open(place.path()).unwrap();
}

#[test]
fn second_process_cannot_open_locked_directory() {
    const DIRECTORY: &str = "POSTROAD_TEST_DIRECTORY";
    if let Some(path) = std::env::var_os(DIRECTORY) {
        // This branch is the second process, which is the same test started by the first process.
        let refused = DataDirectory::open(path.as_ref()).unwrap_err();
        println!("second process: {refused}");
        return;
    }
    let place = tempfile::tempdir().unwrap();
    let _first = DataDirectory::open(place.path()).unwrap();
    let output = again::run(Command::new(std::env::current_exe().unwrap()).env(DIRECTORY, place.path()));
    let expected = format!("is in use by process {}", std::process::id());
    assert!(output.contains(&expected), "{output}");
}

#[test]
fn rejects_files_readable_by_others_with_hint() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("data");
    std::fs::create_dir(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    // An empty directory has not held any secrets yet, so its permissions are simply tightened.
    drop(DataDirectory::open(&path).unwrap());
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);

    std::fs::write(path.join("node"), b"keys").unwrap();
    std::fs::set_permissions(path.join("node"), std::fs::Permissions::from_mode(0o640)).unwrap();
    let exposed = DataDirectory::open(&path).unwrap_err();
    assert!(matches!(&exposed, DiskError::Exposed { mode: 0o640, wanted: 0o600, .. }), "{exposed}");
    assert!(exposed.hint().starts_with("Run chmod 600 "), "{}", exposed.hint());

    std::fs::set_permissions(path.join("node"), std::fs::Permissions::from_mode(0o600)).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o750)).unwrap();
    assert!(matches!(DataDirectory::open(&path).unwrap_err(), DiskError::Exposed { mode: 0o750, .. }));

    let file = place.path().join("file");
    std::fs::write(&file, b"").unwrap();
    assert!(matches!(DataDirectory::open(&file).unwrap_err(), DiskError::NoDirectory(_)));
}

#[test]
fn rejects_directory_owned_by_another_user() {
    let place = tempfile::tempdir().unwrap();
    // Only root can change a directory's owner. For other users, `/` serves as a directory with a different owner.
    let root = std::os::unix::fs::chown(place.path(), Some(65_534), None).is_ok();
    let path = if root { place.path() } else { std::path::Path::new("/") };
    let refused = DataDirectory::open(path).unwrap_err();
    assert!(matches!(&refused, DiskError::OtherOwner { .. }), "{refused}");
    assert!(refused.hint().contains("chown"), "{}", refused.hint());
}

// ---- UDP ----

async fn send(socket: &dyn UdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
    loop {
        match socket.try_send(transmit) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                poll_fn(|context| socket.poll_writable(context)).await?;
            }
            sent => return sent,
        }
    }
}

/// Receives datagrams until there are `count` of them.
async fn receive(socket: &dyn UdpSocket, count: usize) -> Vec<Vec<u8>> {
    let mut datagrams = Vec::new();
    let mut buffer = vec![0; 65_536];
    while datagrams.len() < count {
        let mut meta = [RecvMeta::default()];
        let received =
            poll_fn(|context| socket.poll_receive(context, &mut [IoSliceMut::new(&mut buffer)], &mut meta)).await;
        assert_eq!(received.unwrap(), 1);
        datagrams.extend(buffer[..meta[0].len].chunks(meta[0].stride.max(1)).map(<[u8]>::to_vec));
    }
    datagrams
}

#[tokio::test]
async fn one_large_send_arrives_as_its_segments() {
    let network = SystemNetwork::default();
    let from = network.udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let to = network.udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let destination = to.local_address().unwrap();
    // 70 segments of 1,200 bytes are 84,000 bytes, more than fits in a UDP packet or in one GSO call.
    let contents: Vec<u8> = (0..70_u8).flat_map(|number| vec![number; 1_200]).chain([70; 17]).collect();
    let transmit = Transmit { destination, ecn: None, contents: &contents, segment_size: Some(1_200), src_ip: None };
    soon(send(&*from, &transmit)).await.unwrap();
    let datagrams = soon(receive(&*to, 71)).await;
    assert!(datagrams[..70].iter().enumerate().all(|(number, data)| *data == vec![number as u8; 1_200]));
    assert_eq!(datagrams[70], [70; 17]);
    assert!(from.send_segments_max() >= 1);
}

// A batch that is not full means that the socket is empty, so it is not read again until it signals readiness.
#[tokio::test]
async fn receives_datagrams_that_arrive_after_socket_is_drained() {
    // Few enough that even the smallest socket buffer holds all of them.
    const DATAGRAMS: u32 = 250;
    let to = SystemNetwork::default().udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let destination = to.local_address().unwrap();
    let sender = thread::spawn(move || {
        let socket = std::net::UdpSocket::bind(LOOPBACK).unwrap();
        for number in 0..DATAGRAMS {
            socket.send_to(&number.to_be_bytes(), destination).unwrap();
            // Vary whether the receiver goes to sleep before the next datagram.
            if number % 3 == 0 {
                thread::sleep(Duration::from_micros(u64::from(number % 90)));
            }
        }
    });
    let mut numbers = Vec::new();
    let mut storage = [[0; 64]; 4];
    let mut meta = [RecvMeta::default(); 4];
    while numbers.len() < DATAGRAMS as usize {
        let count = soon(poll_fn(|context| {
            let mut buffers = storage.each_mut().map(|buffer| IoSliceMut::new(buffer));
            to.poll_receive(context, &mut buffers, &mut meta)
        }));
        let count = count.await.unwrap();
        for (buffer, meta) in storage.iter().zip(&meta).take(count) {
            // The kernel may have coalesced several datagrams into one buffer.
            let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
            numbers.extend(datagrams.map(|datagram| u32::from_be_bytes(datagram.try_into().unwrap())));
        }
    }
    sender.join().unwrap();
    assert_eq!(numbers, (0..DATAGRAMS).collect::<Vec<_>>());
}

#[tokio::test]
async fn invalid_packet_is_rejected_before_reaching_kernel() {
    let network = SystemNetwork::default();
    let socket = network.udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let destination = socket.local_address().unwrap();
    let segments = socket.send_segments_max();
    let contents = vec![0; 65_508];
    for segment_size in [None, Some(65_508), Some(0)] {
        let transmit = Transmit { destination, ecn: None, contents: &contents, segment_size, src_ip: None };
        assert_eq!(soon(send(&*socket, &transmit)).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    assert_eq!(socket.send_segments_max(), segments, "segmentation offload should stay on after the send error");
}

/// Returns a channel with the payloads that future ICMP errors quote.
async fn watch_refused(socket: &dyn UdpSocket) -> tokio::sync::mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(2);
    tokio::spawn(socket.watch_refused(Box::new(move |quoted| sender.try_send(quoted.to_vec()).unwrap())));
    tokio::task::yield_now().await;
    receiver
}

#[tokio::test]
async fn a_flood_of_errors_is_ignored() {
    let socket = SystemNetwork::default().udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let mut refused = watch_refused(&*socket).await;
    let destination = ([127, 0, 0, 1], 1).into();
    for sent in 0..50_000 {
        socket
            .try_send(&Transmit { destination, ecn: None, contents: b"x", segment_size: None, src_ip: None })
            .unwrap();
        if tokio::time::timeout(Duration::from_secs(1), refused.recv()).await.is_err() {
            return assert!(sent >= 1_000, "only {sent} packets were sent");
        }
    }
    panic!("every send error was reported");
}

#[tokio::test]
async fn closed_port_is_reported_without_losing_other_packets() {
    for (local, host) in [(LOOPBACK, LOOPBACK), ("[::]:0", "[::1]:0"), ("[::]:0", "[::ffff:127.0.0.1]:0")] {
        let Ok(open) = std::net::UdpSocket::bind(host) else {
            assert_ne!(host, LOOPBACK);
            return skip::note("this host has no IPv6");
        };
        // A connected socket keeps its port, but appears closed to all other senders.
        let closed = std::net::UdpSocket::bind(host).unwrap();
        closed.connect(open.local_addr().unwrap()).unwrap();
        let socket = SystemNetwork::default().udp_bind(local.parse().unwrap()).unwrap();
        let mut refused = watch_refused(&*socket).await;
        for (to, contents) in [(&closed, b"first"), (&open, b"hello"), (&closed, b"again")] {
            let destination = to.local_addr().unwrap();
            socket.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }).unwrap();
        }
        open.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        open.send_to(b"answer", open.recv_from(&mut [0; 5]).unwrap().1).unwrap();
        assert_eq!(soon(receive(&*socket, 1)).await, [b"answer"], "{host}");
        assert_eq!(soon(refused.recv()).await.unwrap(), b"first", "{host}");
        assert_eq!(soon(refused.recv()).await.unwrap(), b"again", "{host}");
    }
}

struct Count(AtomicUsize);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn every_waiting_writer_is_woken() {
    let network = SystemNetwork::default();
    let socket = network.udp_bind(LOOPBACK.parse().unwrap()).unwrap();
    let waiting: Vec<_> = (0..3).map(|_| Arc::new(Count(AtomicUsize::new(0)))).collect();
    // No task may write until the runtime has polled the socket for the first time.
    for count in &waiting {
        let waker = Waker::from(Arc::clone(count));
        assert!(socket.poll_writable(&mut Context::from_waker(&waker)).is_pending());
    }
    soon(poll_fn(|context| socket.poll_writable(context))).await.unwrap();
    assert!(waiting.iter().all(|count| count.0.load(Ordering::SeqCst) == 1));
}

// ---- TCP ----

/// Returns a connection between our socket and a plain standard library socket.
async fn pair() -> (TcpStream, std::net::TcpStream) {
    let listener = std::net::TcpListener::bind(LOOPBACK).unwrap();
    let ours = soon(SystemNetwork::default().tcp_connect(listener.local_addr().unwrap())).await.unwrap();
    let (peer, _) = listener.accept().unwrap();
    peer.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    (ours, peer)
}

async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut buffer = [0; 1_024];
    loop {
        poll_fn(|context| stream.read.poll_readable(context)).await?;
        match stream.read.try_read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read.map(|length| buffer[..length].to_vec()),
        }
    }
}

async fn shutdown(stream: &mut TcpStream) {
    poll_fn(|context| stream.write.poll_shutdown(context)).await.unwrap();
}

fn closed_now(stream: &mut TcpStream) -> bool {
    stream.write.poll_closed(&mut Context::from_waker(Waker::noop())).is_ready()
}

fn reset(peer: std::net::TcpStream) {
    socket2::SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
    drop(peer);
}

#[tokio::test]
async fn receives_data_from_server_that_resets_immediately() {
    let listener = std::net::TcpListener::bind(LOOPBACK).unwrap();
    let address = listener.local_addr().unwrap();
    let network = SystemNetwork::default();
    for mut connecting in [network.tcp_connect(address), network.tcp_connect_from(Some(address.ip()), address)] {
        assert!(connecting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let (mut peer, _) = listener.accept().unwrap();
        peer.write_all(b"too many clients").unwrap();
        reset(peer);
        let mut ours = soon(connecting).await.unwrap();
        assert_eq!(soon(read(&mut ours)).await.unwrap(), b"too many clients");
        assert_eq!(soon(read(&mut ours)).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn pipe_receives_data_between_urgent_byte_and_reset() {
    let (mut ours, mut peer) = pair().await;
    peer.set_nodelay(true).unwrap();
    socket2::SockRef::from(&peer).send_out_of_band(b"before!").unwrap();
    peer.write_all(b"after").unwrap();
    reset(peer);
    soon(poll_fn(|context| ours.write.poll_closed(context))).await;
    let network = SystemNetwork::default();
    let mut count = 0;
    let end = loop {
        match ours.read.try_fill(&mut network.pipe().unwrap(), 1_024) {
            Ok(more @ 1..) => count += more,
            end => break end.map_err(|error| error.kind()),
        }
    };
    assert_eq!((count, end), ("beforeafter".len(), Err(io::ErrorKind::ConnectionReset)));
}

#[tokio::test]
async fn read_that_drains_socket_clears_readiness() {
    let listener = SystemNetwork::default().tcp_listen(LOOPBACK.parse().unwrap()).unwrap();
    let client = std::net::TcpStream::connect(listener.local_address().unwrap()).unwrap();
    for (mut ours, mut peer) in [(soon(listener.accept()).await.unwrap(), client), pair().await] {
        peer.write_all(b"small").unwrap();
        assert_eq!(soon(read(&mut ours)).await.unwrap(), b"small");
        assert!(ours.read.poll_readable(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}

#[tokio::test]
async fn half_close_leaves_other_direction_open() {
    let (mut ours, mut peer) = pair().await;
    let slices = [IoSlice::new(b"to "), IoSlice::new(b"the peer")];
    let written = soon(poll_fn(|context| ours.write.poll_write(context, &slices))).await.unwrap();
    assert_eq!(written, 11);
    shutdown(&mut ours).await;
    let mut output = String::new();
    peer.read_to_string(&mut output).unwrap();
    assert_eq!(output, "to the peer");
    peer.write_all(b"answer").unwrap();
    assert_eq!(soon(read(&mut ours)).await.unwrap(), b"answer");
    peer.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(soon(read(&mut ours)).await.unwrap().is_empty());
    assert!(!closed_now(&mut ours), "a clean shutdown in both directions should not count as a reset");
    drop(ours);
    assert_eq!(peer.read(&mut [0]).unwrap(), 0, "closing after a clean shutdown should not send a reset");
}

#[tokio::test]
async fn peer_eof_alone_is_not_a_close() {
    let (mut ours, peer) = pair().await;
    peer.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(soon(read(&mut ours)).await.unwrap().is_empty());
    assert!(!closed_now(&mut ours));
    // The same peer then resets the connection, which is detected even though EOF has already been read.
    reset(peer);
    soon(poll_fn(|context| ours.write.poll_closed(context))).await;
    assert!(closed_now(&mut ours), "a second check should also report the socket as closed");
}

#[tokio::test]
async fn a_reset_of_the_peer_is_detected_without_reading_or_writing() {
    let (mut ours, mut peer) = pair().await;
    peer.write_all(b"unread").unwrap();
    assert!(!closed_now(&mut ours));
    reset(peer);
    soon(poll_fn(|context| ours.write.poll_closed(context))).await;
}

#[tokio::test]
async fn peer_sees_local_reset_as_connection_reset() {
    let (mut ours, mut peer) = pair().await;
    ours.write.reset();
    drop(ours);
    assert_eq!(peer.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn dropping_halves_without_shutdown_resets_connection() {
    let (mut ours, mut peer) = pair().await;
    soon(poll_fn(|context| ours.write.poll_write(context, &[IoSlice::new(b"half of it")]))).await.unwrap();
    let mut output = [0; 10];
    peer.read_exact(&mut output).unwrap();
    drop(ours);
    assert_eq!(peer.read(&mut output).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn write_waits_while_peer_buffer_is_full() {
    let (mut ours, mut peer) = pair().await;
    let chunk = vec![7; 1 << 20];
    let mut sent = 0;
    let full = loop {
        match ours.write.poll_write(&mut Context::from_waker(Waker::noop()), &[IoSlice::new(&chunk)]) {
            Poll::Ready(written) => sent += written.unwrap(),
            Poll::Pending if sent == 0 => tokio::task::yield_now().await,
            Poll::Pending => break sent,
        }
    };
    let reader = std::thread::spawn(move || {
        let mut received = Vec::new();
        peer.read_to_end(&mut received).map(|_| received.len())
    });
    let more = soon(poll_fn(|context| ours.write.poll_write(context, &[IoSlice::new(&chunk)]))).await.unwrap();
    assert!(more > 0);
    shutdown(&mut ours).await;
    assert_eq!(reader.join().unwrap().unwrap(), full + more);
}

#[tokio::test]
async fn a_listener_accepts_connections_and_knows_its_address() {
    let network = SystemNetwork::default();
    let listener = network.tcp_listen(LOOPBACK.parse().unwrap()).unwrap();
    let address = listener.local_address().unwrap();
    assert_ne!(address.port(), 0);
    let (accepted, connected) = soon(async { tokio::join!(listener.accept(), network.tcp_connect(address)) }).await;
    let mut accepted = accepted.unwrap();
    let mut connected = connected.unwrap();
    soon(poll_fn(|context| connected.write.poll_write(context, &[IoSlice::new(b"hello")]))).await.unwrap();
    assert_eq!(soon(read(&mut accepted)).await.unwrap(), b"hello");
    assert_eq!(connected.peer, address);
    let taken = network.tcp_listen(address).unwrap_err();
    assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
    assert!(taken.to_string().starts_with(&format!("listen on TCP {address}: ")), "{taken}");
}

#[tokio::test]
async fn errors_describe_failed_operation() {
    let network = SystemNetwork::default();
    let closed = free_address();
    let refused = soon(network.tcp_connect(closed)).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    assert!(refused.to_string().contains(&closed.to_string()), "{refused}");
    let addresses = soon(network.resolve("127.0.0.1:9443")).await.unwrap();
    assert_eq!(addresses, ["127.0.0.1:9443".parse::<SocketAddr>().unwrap()]);
    assert!(soon(network.resolve("no port")).await.unwrap_err().to_string().starts_with("look up no port: "));
}
