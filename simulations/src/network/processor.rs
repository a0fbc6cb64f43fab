//! Simulates CPUs that are too slow for their nodes. Received packets and timer wake-ups cost CPU time, and have to
//! queue for it.
//!
//! Only the node is delayed. Keepers, applications and QUIC's own timers are not affected, and sending is free.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use postroad_core::time::{Clock, MonotonicTime, Timer, WallTime};
use postroad_transport::packet::{HEADER_BYTES, Header, PacketType};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{sync::oneshot, time::Instant};

use super::{FREE_PORTS_ABOVE, Host, InFlight, Inner, Packet, VirtualNetwork, tcp::WeakPipe};

/// How often CPU time is handed out. This is the resolution of the simulation's timers.
const TICK: Duration = Duration::from_millis(1);

/// The time slice that a node gets after it has waited for the CPU.
const SLICE: Duration = Duration::from_millis(10);

/// The cost of a wake-up for a timer or one packet.
const WAKE_UP_COST: Duration = Duration::from_micros(40);

/// The cost of each additional packet in a batch.
const SEGMENT_COST: Duration = Duration::from_micros(4);

/// The cost of a QUIC Initial packet. A handshake has three, and takes about 1.5 ms at each end.
const INITIAL_COST: Duration = Duration::from_millis(1);

/// How many datagrams a socket buffers for a node that cannot keep up.
const BACKLOG_MAX: usize = 4_096;

/// A CPU, which is shared by all hosts with an equal value. Each busy host gets an equal share, so the busiest hosts
/// starve first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Processor {
    /// Distinguishes CPUs with the same capacity.
    pub number: usize,
    /// The capacity, in thousandths of a core.
    pub millicores: u32,
    /// The minimum and maximum time for which other programs hold the CPU before each of a node's time slices.
    pub wait_ms: (u64, u64),
}

/// An event that a node receives once it has spent the CPU time for it.
pub(super) enum Work {
    Datagrams(Packet),
    /// The bytes of a TCP connection that had arrived by then.
    Bytes(WeakPipe, Instant),
    /// Timers, which fire when these are dropped.
    Timers(Vec<oneshot::Sender<()>>),
}

impl Work {
    fn cost(&self) -> Duration {
        let Self::Datagrams(parcel) = self else { return WAKE_UP_COST };
        // A relay only forwards the packets of circuits. Their ends have sockets without a fixed port.
        let is_of_circuit = parcel.to.port() > FREE_PORTS_ABOVE
            && Header::parse(&parcel.bytes).is_some_and(|header| header.packet_type == PacketType::Data);
        let first = parcel.bytes.get(if is_of_circuit { HEADER_BYTES } else { 0 });
        let is_initial = first.is_some_and(|byte| byte & 0xF0 == 0xC0);
        let further = (parcel.bytes.len().saturating_sub(1) / parcel.stride) as u32;
        SEGMENT_COST * further + if is_initial { INITIAL_COST } else { WAKE_UP_COST }
    }
}

/// A node on a processor.
struct Process {
    /// `None` once the limit is lifted. The next tick then finishes all queued work.
    processor: Option<Processor>,
    /// The queued work, each item with its remaining CPU time.
    queue: VecDeque<(Duration, Work)>,
    /// When the current or next time slice starts.
    turn: Instant,
}

impl Process {
    /// Works for at most `time`, and returns the time used.
    fn work(&mut self, time: Duration, done: &mut Vec<Work>) -> Duration {
        let mut left = time;
        while let Some((needed, _)) = self.queue.front_mut() {
            let spent = left.min(*needed);
            *needed = needed.saturating_sub(spent);
            left = left.saturating_sub(spent);
            if !needed.is_zero() {
                break;
            }
            done.extend(self.queue.pop_front().map(|(_, work)| work));
        }
        time.saturating_sub(left)
    }
}

/// The nodes that have a CPU limit.
pub(super) struct Processes {
    all: BTreeMap<Host, Process>,
    /// A random stream separate from the network's, so that a CPU limit does not change any random loss or delay.
    rng: StdRng,
    is_ticking: bool,
}

impl Processes {
    pub(super) fn new(seed: u64) -> Self {
        Self { all: BTreeMap::new(), rng: StdRng::seed_from_u64(seed ^ 0x0063_6F72_6573), is_ticking: false }
    }
}

impl Inner {
    /// Queues work for a host's node. Gives it back if the host has no limit.
    pub(super) fn schedule(&mut self, host: Host, work: Work) -> Option<Work> {
        let Some(Process { queue, .. }) = self.processes.all.get_mut(&host) else { return Some(work) };
        match (queue.front_mut(), work) {
            (Some((_, Work::Timers(waiting))), Work::Timers(more)) => waiting.extend(more),
            // A running process sees its timers, no matter how full its socket is.
            (_, work @ Work::Timers(_)) => queue.push_front((work.cost(), work)),
            (_, work) => {
                if queue.len() < BACKLOG_MAX || matches!(work, Work::Bytes(..)) {
                    queue.push_back((work.cost(), work));
                }
            }
        }
        if !std::mem::replace(&mut self.processes.is_ticking, true) {
            self.put(Instant::now() + TICK, InFlight::Tick);
        }
        None
    }

    /// Distributes one tick of CPU time, and returns the completed work.
    pub(super) fn tick(&mut self, now: Instant) -> Vec<Work> {
        let Processes { all, rng, is_ticking } = &mut self.processes;
        let mut done = Vec::new();
        let mut running = BTreeMap::<Processor, Vec<&mut Process>>::new();
        let is_paused = |host: &Host| self.paused_until.get(host).is_some_and(|end| *end > now);
        for (_, process) in all.iter_mut().filter(|(host, process)| !process.queue.is_empty() && !is_paused(host)) {
            let Some(processor @ Processor { wait_ms: (shortest, longest), .. }) = process.processor else {
                process.work(Duration::MAX, &mut done);
                continue;
            };
            if now >= process.turn + SLICE {
                process.turn = now + Duration::from_millis(rng.random_range(shortest..=longest));
            }
            if now >= process.turn {
                running.entry(processor).or_default().push(process);
            }
        }
        for (processor, mut processes) in running {
            let mut left = TICK * processor.millicores / 1_000;
            // Time that one process does not need goes to the others.
            while let Some(part) = left.checked_div(processes.len() as u32).filter(|part| !part.is_zero()) {
                processes.retain_mut(|process| {
                    left = left.saturating_sub(process.work(part, &mut done));
                    !process.queue.is_empty()
                });
            }
        }
        all.retain(|_, process| process.processor.is_some() || !process.queue.is_empty());
        *is_ticking = all.values().any(|process| !process.queue.is_empty());
        if *is_ticking {
            self.put(now + TICK, InFlight::Tick);
        }
        done
    }
}

impl VirtualNetwork {
    /// Sets the CPU that a host's node runs on. `None` removes the limit.
    pub fn set_processor(&self, host: Host, processor: Option<Processor>) {
        let all = &mut self.lock().processes.all;
        let queue = all.remove(&host).map_or_default(|process| process.queue);
        if processor.is_some() || !queue.is_empty() {
            all.insert(host, Process { processor, queue, turn: Instant::now() });
        }
    }

    /// Wraps a host's clock for its node, so that timers have to wait for the CPU.
    pub(crate) fn node_clock(&self, host: Host, clock: impl Clock) -> Arc<dyn Clock> {
        Arc::new(NodeClock { clock, fabric: self.clone(), host })
    }
}

#[derive(Debug)]
struct NodeClock<C> {
    clock: C,
    fabric: VirtualNetwork,
    host: Host,
}

impl<C: Clock> Clock for NodeClock<C> {
    fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    fn wall(&self) -> WallTime {
        self.clock.wall()
    }

    fn was_just_paused(&self) -> bool {
        self.clock.was_just_paused()
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        let timer = self.clock.sleep_until(deadline);
        // The caller is already running. Otherwise, a loop that resets its timer for each packet would never see it
        // fire.
        if deadline <= self.now() {
            return timer;
        }
        let fabric = self.fabric.clone();
        let host = self.host;
        Box::pin(async move {
            timer.await;
            if fabric.lock().processes.all.contains_key(&host) {
                let (waiting, fired) = oneshot::channel();
                fabric.lock().schedule(host, Work::Timers(vec![waiting]));
                fabric.posted.notify_one();
                let _ = fired.await;
            }
        })
    }
}
