//! The demo's traffic: a transfer in each direction and many flows of messages, all of which are verified.
//!
//! This file contains the shared state and the consumer's end. [`super::target`] is the other end.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_trust::Sha256;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::{Interval, MissedTickBehavior, interval, timeout},
};

use super::{
    stall_meter::StallMeter,
    test_data::{Content, MESSAGE_BYTES, message},
    timeouts::WAIT_TIMEOUT,
};

/// The time between two messages of a flow.
pub const CHAT_EVERY: Duration = Duration::from_millis(20);
/// How much a transfer sends between two checks of its pace, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// The time between two pieces of a paced transfer.
const PACE_INTERVAL: Duration = Duration::from_millis(10);
/// The most that a paced transfer sends per tick, in bytes. It sends at least one byte, so it never appears to stall.
const PACE_BYTES_MAX: u64 = 1 << 20;
/// A paced transfer sends at the rate that would finish its remaining bytes in this time. It therefore keeps slowing
/// down, and even 1 MiB lasts for two minutes.
const PACE_DURATION: Duration = Duration::from_secs(16);
/// The length of a flow's hello: its kind and a number.
pub(super) const HELLO_BYTES: usize = 16;
/// The length of a transfer's trailer: the count of its bytes and their hash.
pub(super) const TRAILER_BYTES: usize = 40;

/// The kind of a flow; the first byte of its hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Tests whether the link carries data.
    Probe,
    /// Messages that the target echoes. The number identifies the flow.
    Chat,
    /// The consumer sends; the number is the count of bytes.
    Upload,
    /// The target sends; the number is the count of bytes.
    Download,
}

impl Kind {
    const ALL: [(u8, Self); 4] =
        [(b'P', Self::Probe), (b'C', Self::Chat), (b'U', Self::Upload), (b'D', Self::Download)];

    fn hello(self, number: u64) -> [u8; HELLO_BYTES] {
        let mut hello = [0; HELLO_BYTES];
        hello[0] = Self::ALL.iter().find(|(_, kind)| *kind == self).map_or(0, |(tag, _)| *tag);
        hello[8..].copy_from_slice(&number.to_be_bytes());
        hello
    }

    pub(super) fn from_hello(hello: [u8; HELLO_BYTES]) -> Option<(Self, u64)> {
        let (first, last) = hello.split_at(8);
        let kind = Self::ALL.iter().find(|(tag, _)| *tag == first[0])?.1;
        Some((kind, u64::from_be_bytes(last.try_into().ok()?)))
    }
}

/// A fault of a flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Bytes were lost, changed, repeated or out of order.
    Bytes(String),
    /// A flow ended without a clean EOF, or could not be opened.
    Ending(String),
}

impl Fault {
    pub(super) fn from_io_error(flow: &str, context: &str, error: &io::Error) -> Self {
        let description = format!("{flow} broke while {context}: {error}");
        // An end of file before the end of the data is a loss, not a reset.
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Bytes(description) } else { Self::Ending(description) }
    }

    /// Returns a human-readable description.
    pub fn message(&self) -> &str {
        match self {
            Self::Bytes(said) | Self::Ending(said) => said,
        }
    }
}

/// A transfer in one direction, as both ends see it.
#[derive(Debug)]
pub struct Transfer {
    /// Its number of bytes.
    pub bytes: u64,
    /// The seed of its content.
    seed: u64,
    /// Bytes that have arrived.
    pub received: AtomicU64,
    /// The meter at its receiver.
    pub meter: StallMeter,
    pub sent_hash: OnceLock<[u8; 32]>,
    /// The hash of what arrived.
    pub received_hash: OnceLock<[u8; 32]>,
}

impl Transfer {
    fn new(bytes: u64, seed: u64) -> Self {
        let sent_hash = OnceLock::new();
        let received_hash = OnceLock::new();
        Self { bytes, seed, received: AtomicU64::new(0), meter: StallMeter::new(), sent_hash, received_hash }
    }

    /// Whether both hashes are known and equal.
    pub fn is_equal(&self) -> bool {
        self.sent_hash.get().is_some() && self.sent_hash.get() == self.received_hash.get()
    }

    /// Sends the whole transfer at the given pace, and records its hash.
    pub(super) async fn send(&self, write: &mut (impl AsyncWrite + Unpin), pace: &Pace) -> io::Result<[u8; 32]> {
        let mut content = Content::new(self.seed);
        let mut hash = Sha256::new();
        let mut piece = vec![0; CHUNK_BYTES];
        let mut left = self.bytes;
        let mut ticks = ticks(PACE_INTERVAL);
        while left > 0 {
            let mut share = pace.share(left, &mut ticks).await;
            left -= share;
            while share > 0 {
                let length = share.min(CHUNK_BYTES as u64) as usize;
                content.fill(&mut piece[..length]);
                hash.update(&piece[..length]);
                write.write_all(&piece[..length]).await?;
                share -= length as u64;
            }
        }
        let hash = hash.finish();
        // A transfer is sent only once, so the hash is not set yet.
        let _ = self.sent_hash.set(hash);
        Ok(hash)
    }

    /// Receives until `max` bytes or the end of file have arrived, and returns the count and the hash of the bytes.
    pub(super) async fn receive(&self, read: &mut (impl AsyncRead + Unpin), max: u64) -> io::Result<(u64, [u8; 32])> {
        let mut hash = Sha256::new();
        let mut piece = vec![0; CHUNK_BYTES];
        let mut count = 0;
        while count < max {
            let wanted = (max - count).min(CHUNK_BYTES as u64) as usize;
            let length = read.read(&mut piece[..wanted]).await?;
            if length == 0 {
                break;
            }
            hash.update(&piece[..length]);
            count += length as u64;
            self.received.store(count, Ordering::Relaxed);
            self.meter.progress();
        }
        self.meter.end();
        let hash = hash.finish();
        let _ = self.received_hash.set(hash);
        Ok((count, hash))
    }
}

/// The pace of the transfers: slow until the last event is over, then as fast as possible.
#[derive(Debug, Default)]
pub struct Pace(AtomicBool);

impl Pace {
    /// Lets the transfers run at full speed.
    pub fn full_speed(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    async fn share(&self, left: u64, ticks: &mut Interval) -> u64 {
        if self.0.load(Ordering::Relaxed) {
            return left.min(CHUNK_BYTES as u64);
        }
        ticks.tick().await;
        let share = (left as f64 * PACE_INTERVAL.as_secs_f64() / PACE_DURATION.as_secs_f64()) as u64;
        share.clamp(1, PACE_BYTES_MAX).min(left)
    }
}

fn ticks(every: Duration) -> Interval {
    let mut ticks = interval(every);
    // After a stall the missed bytes are not sent in a burst.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// All flows of a run, as both ends see them.
#[derive(Debug)]
pub struct Traffic {
    /// From the consumer to the target.
    pub upload: Transfer,
    /// From the target to the consumer.
    pub download: Transfer,
    /// A stall meter for each "chat", which is a flow of small messages that the target echoes. It times the replies.
    pub chats: Vec<StallMeter>,
    /// The number of correct replies.
    pub answers: AtomicU64,
    /// The number of flows that delivered everything correctly and then ended with EOF at the target.
    pub clean_ends: AtomicU64,
    /// The pace of the transfers.
    pub pace: Pace,
    over: AtomicBool,
    faults: Mutex<Vec<Fault>>,
}

impl Traffic {
    /// Creates traffic that starts now, with a transfer of `bytes` in each direction (none if 0) and `flows` message
    /// flows.
    pub fn new(bytes: u64, flows: u64) -> Arc<Self> {
        Arc::new(Self {
            upload: Transfer::new(bytes, 0x0075_706c_6f61_6400),
            download: Transfer::new(bytes, 0x646f_776e_6c6f_6164),
            chats: (0..flows).map(|_| StallMeter::new()).collect(),
            answers: AtomicU64::new(0),
            clean_ends: AtomicU64::new(0),
            pace: Pace::default(),
            over: AtomicBool::new(false),
            faults: Mutex::new(Vec::new()),
        })
    }

    /// Tells the message flows to end.
    pub fn end_chats(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// How many flows there are.
    pub fn flows(&self) -> u64 {
        self.chats.len() as u64 + if self.upload.bytes > 0 { 2 } else { 0 }
    }

    /// The faults so far.
    pub fn faults(&self) -> Vec<Fault> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn fault(&self, fault: Fault) {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
    }

    fn gauges(&self) -> impl Iterator<Item = &StallMeter> {
        let transfers = [&self.upload, &self.download].into_iter().filter(|transfer| transfer.bytes > 0);
        transfers.map(|transfer| &transfer.meter).chain(&self.chats)
    }

    /// Begins a new window on every meter.
    pub fn begin_window(&self) {
        for gauge in self.gauges() {
            gauge.begin_window();
        }
    }

    /// The longest stall of any flow since the last call of [`Self::begin_window`].
    pub fn window(&self) -> Duration {
        self.gauges().map(StallMeter::window).max().unwrap_or_default()
    }

    /// The longest stall of any flow since the traffic began.
    pub fn ever(&self) -> Duration {
        self.gauges().map(StallMeter::longest_ever).max().unwrap_or_default()
    }

    /// The share of both transfers that has arrived, from 0 to 1.
    pub fn share(&self) -> f64 {
        let received = |transfer: &Transfer| transfer.received.load(Ordering::Relaxed);
        let all = (self.upload.bytes + self.download.bytes).max(1);
        (received(&self.upload) + received(&self.download)) as f64 / all as f64
    }
}

/// The consumer's running flows. They are reset when dropped.
#[derive(Debug)]
pub struct Flows {
    pub transfers: JoinSet<()>,
    /// The flows of small messages.
    pub chats: JoinSet<()>,
}

/// Opens every flow of `traffic` through the link's listener.
pub fn open(listener: SocketAddr, traffic: &Arc<Traffic>) -> Flows {
    let mut flows = Flows { transfers: JoinSet::new(), chats: JoinSet::new() };
    if traffic.upload.bytes > 0 {
        let shared = Arc::clone(traffic);
        flows.transfers.spawn(async move { record_result(&shared, upload(listener, &shared).await) });
        let shared = Arc::clone(traffic);
        flows.transfers.spawn(async move { record_result(&shared, download(listener, &shared).await) });
    }
    for flow in 0..traffic.chats.len() {
        let shared = Arc::clone(traffic);
        flows.chats.spawn(async move { record_result(&shared, chat(listener, flow, &shared).await) });
    }
    flows
}

fn record_result(traffic: &Traffic, outcome: Result<(), Fault>) {
    if let Err(fault) = outcome {
        traffic.fault(fault);
    }
}

/// Whether the link returns a byte within `limit`.
pub async fn probe(listener: SocketAddr, limit: Duration) -> io::Result<()> {
    let echo_exchange = async {
        let mut stream = TcpStream::connect(listener).await?;
        stream.write_all(&Kind::Probe.hello(0)).await?;
        stream.read_exact(&mut [0; HELLO_BYTES]).await.map(|_| ())
    };
    timeout(limit, echo_exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn connect(listener: SocketAddr, flow: &str, kind: Kind, number: u64) -> Result<TcpStream, Fault> {
    let connected = async {
        let mut stream = TcpStream::connect(listener).await?;
        stream.set_nodelay(true)?;
        stream.write_all(&kind.hello(number)).await?;
        Ok(stream)
    };
    let connected = timeout(WAIT_TIMEOUT, connected).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    connected.map_err(|error| Fault::from_io_error(flow, "connecting", &error))
}

async fn upload(listener: SocketAddr, traffic: &Traffic) -> Result<(), Fault> {
    const FLOW: &str = "the transfer to the target";
    let transfer = &traffic.upload;
    let (mut read, mut write) = connect(listener, FLOW, Kind::Upload, transfer.bytes).await?.into_split();
    let sent = transfer
        .send(&mut write, &traffic.pace)
        .await
        .map_err(|error| Fault::from_io_error(FLOW, "sending", &error))?;
    write.shutdown().await.map_err(|error| Fault::from_io_error(FLOW, "ending", &error))?;
    // The reply arrives after this end has shut down its write half, which tests half-closed connections.
    let (count, hash) = read_trailer(&mut read, FLOW).await?;
    expect_end(&mut read, FLOW).await?;
    check(FLOW, (transfer.bytes, sent), (count, hash))
}

async fn download(listener: SocketAddr, traffic: &Traffic) -> Result<(), Fault> {
    const FLOW: &str = "the transfer from the target";
    let transfer = &traffic.download;
    let (mut read, mut write) = connect(listener, FLOW, Kind::Download, transfer.bytes).await?.into_split();
    // Shut down the write half first, so that all data arrives over a half-closed connection.
    write.shutdown().await.map_err(|error| Fault::from_io_error(FLOW, "ending", &error))?;
    let received = transfer.receive(&mut read, transfer.bytes).await;
    let received = received.map_err(|error| Fault::from_io_error(FLOW, "receiving", &error))?;
    let sent = read_trailer(&mut read, FLOW).await?;
    expect_end(&mut read, FLOW).await?;
    check(FLOW, sent, received)
}

pub(super) fn check(flow: &str, sent: (u64, [u8; 32]), received: (u64, [u8; 32])) -> Result<(), Fault> {
    if sent == received {
        return Ok(());
    }
    let sent = sent.0;
    let received = received.0;
    let what = if sent == received { "the data is corrupted" } else { "bytes are missing" };
    Err(Fault::Bytes(format!("{flow}: {what}: sent {sent} bytes, received {received}")))
}

async fn read_trailer(read: &mut (impl AsyncRead + Unpin), flow: &str) -> Result<(u64, [u8; 32]), Fault> {
    let mut trailer = [0; TRAILER_BYTES];
    read.read_exact(&mut trailer)
        .await
        .map_err(|error| Fault::from_io_error(flow, "waiting for the other end's hash", &error))?;
    let mut count = [0; 8];
    let mut hash = [0; 32];
    count.copy_from_slice(&trailer[..8]);
    hash.copy_from_slice(&trailer[8..]);
    Ok((u64::from_be_bytes(count), hash))
}

pub(super) fn trailer(count: u64, hash: [u8; 32]) -> [u8; TRAILER_BYTES] {
    let mut trailer = [0; TRAILER_BYTES];
    trailer[..8].copy_from_slice(&count.to_be_bytes());
    trailer[8..].copy_from_slice(&hash);
    trailer
}

pub(super) async fn expect_end(read: &mut (impl AsyncRead + Unpin), flow: &str) -> Result<(), Fault> {
    match read.read(&mut [0]).await {
        Ok(0) => Ok(()),
        Ok(_) => Err(Fault::Bytes(format!("{flow}: received more data than was sent"))),
        Err(error) => Err(Fault::from_io_error(flow, "waiting for it to close", &error)),
    }
}

async fn chat(listener: SocketAddr, number: usize, traffic: &Traffic) -> Result<(), Fault> {
    let name = format!("message flow {number}");
    let meter = &traffic.chats[number];
    let flow = number as u64;
    let (mut read, mut write) = connect(listener, &name, Kind::Chat, flow).await?.into_split();
    let send_messages = async {
        let mut ticks = ticks(CHAT_EVERY);
        let mut sent = 0;
        while !traffic.over.load(Ordering::Relaxed) {
            ticks.tick().await;
            let written = write.write_all(&message(flow, sent)).await;
            written.map_err(|error| Fault::from_io_error(&name, &format!("sending message {sent}"), &error))?;
            sent += 1;
        }
        write.shutdown().await.map_err(|error| Fault::from_io_error(&name, "ending", &error))?;
        Ok(sent)
    };
    let receive_messages = async {
        let mut received = 0;
        while read_message(&mut read, &name, flow, received).await? {
            meter.progress();
            traffic.answers.fetch_add(1, Ordering::Relaxed);
            received += 1;
        }
        meter.end();
        Ok(received)
    };
    let (sent, heard) = tokio::try_join!(send_messages, receive_messages)?;
    if sent == heard {
        return Ok(());
    }
    Err(Fault::Bytes(format!("{name}: sent {sent} messages, received {heard} replies")))
}

/// Reads and verifies message `sequence` of a flow. Returns `false` on EOF between two messages.
pub(super) async fn read_message(
    read: &mut (impl AsyncRead + Unpin),
    name: &str,
    flow: u64,
    sequence: u64,
) -> Result<bool, Fault> {
    let mut buffer = [0; MESSAGE_BYTES];
    let context = || format!("waiting for message {sequence}");
    let first = read.read(&mut buffer).await.map_err(|error| Fault::from_io_error(name, &context(), &error))?;
    if first == 0 {
        return Ok(false);
    }
    read.read_exact(&mut buffer[first..]).await.map_err(|error| Fault::from_io_error(name, &context(), &error))?;
    if buffer == message(flow, sequence) {
        return Ok(true);
    }
    Err(Fault::Bytes(format!("{name}: message {sequence} is corrupted")))
}
