//! The simulation's view of one flow: its plan, its content, and the progress of each end.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng};
use tokio::time::Instant;

use super::Route;

/// The two directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the consumer to the target.
    Up,
    /// From the target to the consumer.
    Down,
}

/// The write rate of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of bytes per write.
    pub bytes: usize,
    pub every: Duration,
}

/// How a flow ends, if nothing breaks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The consumer closes its half when the run ends. The target then sends some final bytes and closes too.
    AtTheEnd,
    /// Like `AtTheEnd`, but after this time.
    ClientFirst(Duration),
    /// The target closes its half after this time. The consumer sends some final bytes and closes too.
    ServerFirst(Duration),
    /// The consumer resets after a while.
    ClientReset(Duration),
    /// The target resets after a while.
    ServerReset(Duration),
    /// One end sends more than the other's socket can buffer, and closes. The other starts reading only after this
    /// time.
    ReadLate(Direction, Duration),
    /// One end sends thousands of messages of mixed sizes, and closes. The other reads slowly for this time.
    ReadSlowly(Direction, Duration),
}

impl Ending {
    /// Returns a human-readable description.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AtTheEnd => "stays open",
            Self::ClientFirst(_) => "the consumer closes first",
            Self::ServerFirst(_) => "the target closes first",
            Self::ClientReset(_) => "the consumer resets",
            Self::ServerReset(_) => "the target resets",
            Self::ReadLate(..) => "its reader pauses",
            Self::ReadSlowly(..) => "its reader is slow",
        }
    }
}

/// The plan of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// From the consumer.
    pub up: Pace,
    /// From the target.
    pub down: Pace,
    /// How the flow ends.
    pub ending: Ending,
    /// How many bytes the end that closes last sends after it reads EOF.
    pub rest_bytes: usize,
}

/// 64 kbit/s in small writes.
const STEADY: Pace = Pace { bytes: 1_600, every: Duration::from_millis(200) };
/// 64 kbit/s in bursts of some twenty packets and more.
const BURSTS: Pace = Pace { bytes: 40_000, every: Duration::from_secs(5) };
/// The opposite direction: requests and confirmations.
const LOW_RATE: Pace = Pace { bytes: 100, every: Duration::from_secs(1) };

impl Plan {
    /// Generates a random plan. Every second slot keeps its flow open for the whole run.
    pub fn draw(slot: usize, rng: &mut StdRng) -> Self {
        let main = if rng.random_bool(0.7) { STEADY } else { BURSTS };
        let (up, down) = if rng.random_bool(0.5) { (main, LOW_RATE) } else { (LOW_RATE, main) };
        let after = Duration::from_millis(rng.random_range(1_000..25_000));
        let ending = match rng.random_range(0..4) {
            _ if slot.is_multiple_of(2) => Ending::AtTheEnd,
            0 => Ending::ClientFirst(after),
            1 => Ending::ServerFirst(after),
            2 => Ending::ClientReset(after),
            _ => Ending::ServerReset(after),
        };
        Self { up, down, ending, rest_bytes: rng.random_range(0..20_000) }
    }

    /// A transfer whose reader pauses for longer than a host remembers a closed connection.
    pub(super) fn draw_late_reader(rng: &mut StdRng) -> Self {
        let direction = if rng.random_bool(0.5) { Direction::Up } else { Direction::Down };
        let ending = Ending::ReadLate(direction, Duration::from_secs(rng.random_range(70..=130)));
        Self { up: LOW_RATE, down: LOW_RATE, ending, rest_bytes: rng.random_range(300_000..500_000) }
    }

    /// A subscriber that falls far behind its publisher.
    pub(super) fn draw_slow_reader(rng: &mut StdRng) -> Self {
        let direction = if rng.random_bool(0.5) { Direction::Up } else { Direction::Down };
        let ending = Ending::ReadSlowly(direction, Duration::from_secs(rng.random_range(20..=45)));
        Self { up: LOW_RATE, down: LOW_RATE, ending, rest_bytes: rng.random_range(1_200_000..1_500_000) }
    }

    /// How a direction is written.
    #[must_use]
    pub const fn pace(&self, direction: Direction) -> Pace {
        match direction {
            Direction::Up => self.up,
            Direction::Down => self.down,
        }
    }
}

/// How a flow ended, as seen by one of its ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowOutcome {
    /// Both halves ended cleanly.
    Whole,
    /// It was reset, or failed, with this error.
    Failed(String),
}

/// The progress of a flow.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// Bytes written, by direction.
    pub sent: [u64; 2],
    /// Bytes read and verified, by direction.
    pub got: [u64; 2],
    /// Whether the writer has closed its half, by direction.
    pub closed: [bool; 2],
    /// Whether the reader has seen the end of file, by direction.
    pub ended: [bool; 2],
    /// When an end reset the flow on purpose.
    pub reset: Option<Instant>,
    /// When the node or host of an end went down.
    pub broken: Option<Instant>,
    /// Whether the consumer's host or node is gone. If so, the consumer does not observe the end of the flow.
    pub client_gone: bool,
    /// Whether the target's host or node is gone.
    pub server_gone: bool,
    /// When the target accepted it.
    pub accepted: Option<Instant>,
    /// How and when the flow ended for the consumer.
    pub client: Option<(FlowOutcome, Instant)>,
    /// How and when the flow ended for the target.
    pub server: Option<(FlowOutcome, Instant)>,
    /// When a byte was read last, by direction.
    pub last: [Option<Instant>; 2],
    /// The longest gap between reads, in excess of the write interval.
    pub longest_stall: Duration,
    /// The first content error.
    pub wrong: Option<String>,
}

/// One flow.
#[derive(Debug)]
pub struct Flow {
    /// The flow's number, which determines its content.
    pub number: u64,
    pub slot: usize,
    /// The link that the flow uses.
    pub route: Route,
    pub plan: Plan,
    /// When the consumer connected.
    pub began: Instant,
    state: Mutex<State>,
}

impl Flow {
    pub(super) fn new(number: u64, slot: usize, route: Route, plan: Plan) -> Self {
        Self { number, slot, route, plan, began: Instant::now(), state: Mutex::default() }
    }

    /// Reads or changes its progress.
    pub fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether both ends have finished, or are gone with their host.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.with(|state| {
            let server_open = state.accepted.is_some() && state.server.is_none() && !state.server_gone;
            (state.client.is_some() || state.client_gone) && !server_open
        })
    }

    /// Fills `bytes` with the content from `position` on.
    pub fn fill(&self, direction: Direction, position: u64, bytes: &mut [u8]) {
        let mut at = position;
        let mut rest = bytes;
        while !rest.is_empty() {
            let word = self.word(direction, at / 8).to_le_bytes();
            let skip = (at % 8) as usize;
            let count = rest.len().min(8 - skip);
            let (now, later) = rest.split_at_mut(count);
            now.copy_from_slice(&word[skip..skip + count]);
            at += count as u64;
            rest = later;
        }
    }

    /// `SplitMix64` of the flow, direction and position, so that any lost, repeated or moved byte is detected.
    fn word(&self, direction: Direction, word_index: u64) -> u64 {
        let mut bits = (self.number << 1 | direction as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ word_index;
        bits = bits.wrapping_add(0x9E37_79B9_7F4A_7C15);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        // Clear the top bits as in ASCII text, so that an eavesdropper knows one bit of each byte.
        (bits ^ (bits >> 31)) & 0x7F7F_7F7F_7F7F_7F7F
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn content_is_independent_of_chunking_and_differs_by_offset_flow_and_direction() {
        let plan = Plan::draw(1, &mut StdRng::seed_from_u64(1));
        let one = Flow::new(1, 0, super::super::ROUTES[0], plan);
        let two = Flow::new(2, 0, super::super::ROUTES[0], plan);
        let mut in_one_piece = [0; 100];
        one.fill(Direction::Up, 0, &mut in_one_piece);
        for cut in 1..100 {
            let mut pieces = [0; 100];
            let (left, right) = pieces.split_at_mut(cut);
            one.fill(Direction::Up, 0, left);
            one.fill(Direction::Up, cut as u64, right);
            assert_eq!(pieces, in_one_piece);
        }
        let mut other = [0; 100];
        for (flow, direction, position) in
            [(&two, Direction::Up, 0), (&one, Direction::Down, 0), (&one, Direction::Up, 8), (&one, Direction::Up, 1)]
        {
            flow.fill(direction, position, &mut other);
            assert_ne!(other, in_one_piece);
        }
    }
}
