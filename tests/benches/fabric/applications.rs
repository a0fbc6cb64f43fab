//! The load that runs while tools are upgraded, and the disruption that it observes. It consists of open flows with
//! small messages, a bulk transfer, a paused reader, and a new connection every 20 ms.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::load::{self, BLOCK_BYTES, ENDLESS, MESSAGE_BYTES};

/// The interval between messages across all small flows. The flows take turns, so that the load does not grow with
/// their number and some flow sees the start of every pause.
const MESSAGE_EVERY: Duration = Duration::from_micros(500);

/// The pause after each block of the transfer. Without it, the transfer would starve all eight nodes of CPU.
const BLOCK_EVERY: Duration = Duration::from_millis(1);

const CONNECTION_EVERY: Duration = Duration::from_millis(20);

/// How much the paused reader reads at the end. 64 MiB exceeds all buffers on its path.
const PAUSED_BLOCKS: u64 = 1_024;

/// A flow or a new connection that gets no response for this long counts as lost.
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);

/// What the applications observed.
#[derive(Debug)]
pub(crate) struct Observations {
    /// The number of flows, including the transfer and the paused reader.
    pub(crate) flows: usize,
    /// Flows that were reset, closed early, or received corrupt data.
    pub(crate) lost: usize,
    pub(crate) connections: usize,
    /// New connections that got no response.
    pub(crate) refused: usize,
    /// The longest that a flow waited for a message or block that did arrive.
    pub(crate) pause_ms: f64,
    /// The longest that a new connection waited for its response.
    pub(crate) connection_ms: f64,
    /// Why the first flow or connection failed.
    pub(crate) first_error: Option<String>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    pause_us: AtomicU64,
    connection_us: AtomicU64,
}

/// The running load.
pub(crate) struct Applications {
    shared: Arc<Shared>,
    flows: JoinSet<io::Result<()>>,
    connections: JoinHandle<Vec<io::Result<()>>>,
}

impl Applications {
    /// Opens `count` flows, including the transfer and the paused reader.
    pub(crate) async fn start(to: SocketAddr, count: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut flows = JoinSet::new();
        let small = load::idle(to, count - 2).await?;
        let began = tokio::time::Instant::now();
        let period = MESSAGE_EVERY * small.len() as u32;
        for (number, stream) in small.into_iter().enumerate() {
            let turns = tokio::time::interval_at(began + MESSAGE_EVERY * number as u32, period);
            flows.spawn(exchange(stream, turns, Arc::clone(&shared)));
        }
        flows.spawn(transfer(load::connect(to, ENDLESS).await?, Arc::clone(&shared)));
        flows.spawn(read_late(load::connect(to, ENDLESS).await?, Arc::clone(&shared)));
        Ok(Self { connections: tokio::spawn(connect_often(to, Arc::clone(&shared))), shared, flows })
    }

    /// Resets the recorded wait times.
    pub(crate) fn begin(&self) {
        self.shared.pause_us.store(0, Relaxed);
        self.shared.connection_us.store(0, Relaxed);
    }

    /// Checks once more that every flow is still open, and stops the load.
    pub(crate) async fn end(self) -> io::Result<Observations> {
        self.shared.is_over.store(true, Relaxed);
        let connections = self.connections.await?;
        let flows = self.flows.join_all().await;
        let failed = |all: &[io::Result<()>]| all.iter().filter(|ended| ended.is_err()).count();
        Ok(Observations {
            flows: flows.len(),
            lost: failed(&flows),
            connections: connections.len(),
            refused: failed(&connections),
            pause_ms: self.shared.pause_us.load(Relaxed) as f64 / 1e3,
            connection_ms: self.shared.connection_us.load(Relaxed) as f64 / 1e3,
            first_error: flows.iter().chain(&connections).find_map(|ended| Some(ended.as_ref().err()?.to_string())),
        })
    }
}

/// Waits for a response, and records the longest wait.
async fn timed(longest_us: &AtomicU64, response: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let began = Instant::now();
    timeout(GIVE_UP_AFTER, response).await??;
    longest_us.fetch_max(began.elapsed().as_micros() as u64, Relaxed);
    Ok(())
}

async fn read_numbered(stream: &mut TcpStream, buffer: &mut [u8], number: u64) -> io::Result<()> {
    stream.read_exact(buffer).await?;
    if buffer[..8] == number.to_be_bytes() { Ok(()) } else { Err(io::Error::other("bytes are out of order")) }
}

async fn exchange(mut stream: TcpStream, mut turns: tokio::time::Interval, shared: Arc<Shared>) -> io::Result<()> {
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut message = [0; MESSAGE_BYTES];
    for number in 0..u64::MAX {
        turns.tick().await;
        let is_last = shared.is_over.load(Relaxed);
        message[..8].copy_from_slice(&number.to_be_bytes());
        let response = async {
            stream.write_all(&message).await?;
            read_numbered(&mut stream, &mut message, number).await
        };
        timed(&shared.pause_us, response).await?;
        if is_last {
            break;
        }
    }
    Ok(())
}

async fn transfer(mut stream: TcpStream, shared: Arc<Shared>) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES];
    let mut number = 0;
    while !shared.is_over.load(Relaxed) {
        timed(&shared.pause_us, read_numbered(&mut stream, &mut block, number)).await?;
        number += 1;
        sleep(BLOCK_EVERY).await;
    }
    Ok(())
}

async fn read_late(mut stream: TcpStream, shared: Arc<Shared>) -> io::Result<()> {
    while !shared.is_over.load(Relaxed) {
        sleep(CONNECTION_EVERY).await;
    }
    let mut block = vec![0; BLOCK_BYTES];
    for number in 0..PAUSED_BLOCKS {
        timeout(GIVE_UP_AFTER, read_numbered(&mut stream, &mut block, number)).await??;
    }
    Ok(())
}

/// Each connection has its own task, so that a stalled connection does not delay the next.
async fn connect_often(to: SocketAddr, shared: Arc<Shared>) -> Vec<io::Result<()>> {
    let mut all = JoinSet::new();
    let mut ticks = tokio::time::interval(CONNECTION_EVERY);
    while !shared.is_over.load(Relaxed) {
        ticks.tick().await;
        let shared = Arc::clone(&shared);
        all.spawn(async move { timed(&shared.connection_us, load::probe(to)).await });
    }
    all.join_all().await
}
