//! An attacker at a relay, who reads all lanes and tampers with them while a fault is active.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    io::{self, ErrorKind, IoSlice},
    net::SocketAddr,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use postroad_runtime::locks::lock;
use postroad_transport::{
    lane::record::{HEADER_BYTES, record_length},
    network::{Network as _, TcpRead},
    tcp_fallback::stream::FOR_LANE,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::network::{Host, SimNetwork, VirtualNetwork};

/// The length of a lane's greeting, including its token.
const GREETING_BYTES: usize = FOR_LANE.len() + 8;

/// How many bytes of a record identify its key stream. Each byte contributes one bit.
const FINGERPRINT_BYTES: usize = 96;

/// A host outside the cluster.
const ATTACKER: Host = Host(60_000);

/// How a lane's connection is attacked, starting at a random byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tampering {
    /// The connection is reset, which both ends notice immediately.
    Reset,
    /// The connection is closed cleanly, as if all data had been sent.
    Truncate,
    /// All further data is silently dropped.
    Swallow,
    /// A bit is flipped.
    Alter,
    /// The data is replaced by earlier bytes from this or another lane.
    Mix,
    /// An outside host replays the lane's token.
    Replay,
}

impl Tampering {
    /// Every kind.
    pub const ALL: [Self; 6] = [Self::Reset, Self::Truncate, Self::Swallow, Self::Alter, Self::Mix, Self::Replay];
}

/// Statistics about the observed lanes. Scenario traffic has no byte above 127, so the top bits of a record equal the
/// top bits of its key stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Reads of records or acknowledgments. A relay that is itself the lane's sender reads only acknowledgments.
    pub reads: u64,
    /// Records that were long enough to fingerprint.
    pub records: u64,
    /// Records that reused a key stream or were not encrypted.
    pub readable: u64,
    /// Connections that were tampered with.
    pub tampered: u64,
    /// Replayed tokens that gave the outside host any data from a lane.
    pub hijacked: u64,
}

struct State {
    rng: StdRng,
    tampering: BTreeMap<Host, Tampering>,
    key_streams: BTreeSet<u128>,
    /// The most recently read bytes, for mixing into other lanes.
    last: Vec<u8>,
    seen: Seen,
}

/// A tap on all lanes of a network. Clones share their state.
#[derive(Clone)]
pub struct LaneTap(Arc<Mutex<State>>);

impl LaneTap {
    /// Taps the connections that are accepted on `port` from now on.
    #[must_use]
    pub fn new(seed: u64, fabric: &VirtualNetwork, port: u16) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        let seen = Seen::default();
        let state = State { rng, tampering: BTreeMap::new(), key_streams: [0].into(), last: Vec::new(), seen };
        let tap = Self(Arc::new(Mutex::new(state)));
        let own = tap.clone();
        let incarnation = fabric.boot(ATTACKER).incarnation;
        fabric.lock().tap = Some(Box::new(move |fabric, relay, read| {
            if relay.port() != port {
                return read;
            }
            let attacker = SimNetwork { fabric: fabric.clone(), host: ATTACKER, incarnation, worker: None };
            let greeting = Vec::new();
            let unparsed = Some(Vec::new());
            Box::new(Tapped { read, tap: own.clone(), relay, attacker, greeting, unparsed, applied_tampering: None })
        }));
        tap
    }

    /// Sets which relays tamper with lanes, and how.
    pub fn tamper(&self, tampering: BTreeMap<Host, Tampering>) {
        lock(&self.0).tampering = tampering;
    }

    /// What was seen so far.
    #[must_use]
    pub fn seen(&self) -> Seen {
        lock(&self.0).seen
    }
}

/// The relay's read half of one tapped connection.
struct Tapped {
    read: Box<dyn TcpRead>,
    tap: LaneTap,
    relay: SocketAddr,
    attacker: SimNetwork,
    greeting: Vec<u8>,
    /// The received part of the next record. `None` in the direction that carries acknowledgments.
    unparsed: Option<Vec<u8>>,
    applied_tampering: Option<Tampering>,
}

impl Tapped {
    fn inspect(&mut self, bytes: &[u8]) {
        let Some(unparsed) = &mut self.unparsed else { return };
        unparsed.extend_from_slice(bytes);
        while let Ok(length) = record_length(unparsed) {
            let Some(length) = length.filter(|length| *length <= unparsed.len()) else { return };
            if let Some(content) = unparsed[HEADER_BYTES..length].first_chunk::<FINGERPRINT_BYTES>() {
                let top_bits = content.iter().fold(0, |bits, byte| bits << 1 | u128::from(byte >> 7));
                let mut state = lock(&self.tap.0);
                state.seen.records += 1;
                state.seen.readable += u64::from(!state.key_streams.insert(top_bits));
            }
            unparsed.drain(..length);
        }
        self.unparsed = None;
    }

    /// Returns how many of the bytes are passed on.
    fn tamper(&mut self, bytes: &mut [u8]) -> usize {
        if self.applied_tampering.is_some() {
            return bytes.len();
        }
        let mut state = lock(&self.tap.0);
        let tampering = Host::of(self.relay.ip()).and_then(|host| state.tampering.get(&host).copied());
        let Some(tampering) = tampering else { return bytes.len() };
        let before = std::mem::replace(&mut state.last, bytes.to_vec());
        if before.is_empty() || state.rng.random_bool(0.5) {
            return bytes.len();
        }
        let at = state.rng.random_range(0..bytes.len());
        state.seen.tampered += 1;
        self.applied_tampering = Some(tampering);
        match tampering {
            Tampering::Reset | Tampering::Truncate | Tampering::Swallow => return at,
            Tampering::Alter => bytes[at] ^= 1,
            Tampering::Mix => bytes.iter_mut().zip(before).for_each(|(byte, other)| *byte = other),
            Tampering::Replay => {
                tokio::spawn(replay(self.tap.clone(), self.attacker.clone(), self.relay, self.greeting.clone()));
            }
        }
        bytes.len()
    }
}

async fn replay(tap: LaneTap, attacker: SimNetwork, relay: SocketAddr, greeting: Vec<u8>) -> io::Result<()> {
    let mut tcp = attacker.tcp_connect(relay).await?;
    poll_fn(|context| tcp.write.poll_write(context, &[IoSlice::new(&greeting)])).await?;
    poll_fn(|context| tcp.read.poll_readable(context)).await?;
    let bytes = tcp.read.try_read(&mut [0])?;
    lock(&tap.0).seen.hijacked += bytes as u64;
    Ok(())
}

impl TcpRead for Tapped {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.applied_tampering {
            Some(Tampering::Reset | Tampering::Truncate) => Poll::Ready(Ok(())),
            _ => self.read.poll_readable(context),
        }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.applied_tampering {
            Some(Tampering::Reset) => return Err(ErrorKind::ConnectionReset.into()),
            Some(Tampering::Truncate) => 0,
            _ => self.read.try_read(buffer)?,
        };
        // A relay reads the greeting in a separate call.
        if self.greeting.len() < GREETING_BYTES {
            self.greeting.extend_from_slice(&buffer[..count]);
            return Ok(count);
        }
        if count == 0 || !self.greeting.starts_with(&FOR_LANE) {
            return Ok(count);
        }
        lock(&self.tap.0).seen.reads += 1;
        self.inspect(&buffer[..count]);
        let passed =
            if self.applied_tampering == Some(Tampering::Swallow) { 0 } else { self.tamper(&mut buffer[..count]) };
        if passed == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(passed) }
    }
}
