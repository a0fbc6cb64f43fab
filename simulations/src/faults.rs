//! The faults that a run can inject. Paths lose, delay, duplicate or drop packets, and hosts crash, restart or freeze.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    deploys::Deploy,
    disk::Failure,
    lanes::Tampering,
    network::{PathCondition, Processor},
    owners::DataEvent,
    replicas::EngineFault,
    world::{CONTROLS, HOSTS, RELAYS, World, host},
};

pub(crate) mod paths;

/// A fault and its start time, measured from when the cluster is ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduledFault {
    /// The start time, in virtual milliseconds.
    pub at_ms: u64,
    pub fault: Fault,
}

/// One fault. Hosts are counted from 0; the first three are the control nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Every path loses packets.
    Loss {
        /// The percentage of packets.
        percent: u8,
        for_ms: u64,
    },
    /// Every path adds a delay that varies per packet, so packets are reordered.
    Delay {
        /// The minimum additional delay.
        min_ms: u64,
        /// The maximum random delay on top of the minimum.
        jitter_ms: u64,
        for_ms: u64,
    },
    /// Every path duplicates packets.
    Duplicate {
        /// The percentage of packets.
        percent: u8,
        for_ms: u64,
    },
    /// One direction between two hosts drops everything.
    Cut { from: usize, to: usize, for_ms: u64 },
    /// These hosts and the remaining hosts cannot reach each other.
    Partition {
        /// One side.
        hosts: Vec<usize>,
        for_ms: u64,
    },
    /// The paths from and to one host are slow.
    Slow {
        host: usize,
        /// The bandwidth in bytes per second, for each direction and each peer.
        bytes_per_second: u64,
        for_ms: u64,
    },
    /// A firewall drops all UDP from and to one host, and no TCP.
    BlockUdp { host: usize, for_ms: u64 },
    /// A host's resolver fails every lookup.
    Resolver { host: usize, for_ms: u64 },
    /// A host's disk is temporarily full.
    FullDisk { host: usize, for_ms: u64 },
    /// Each commit on the disks of these hosts takes `commit_ms`. The disks are stalled if that is the whole duration.
    #[doc(hidden)]
    SlowDisk { hosts: Vec<usize>, commit_ms: u64, for_ms: u64 },
    /// A relay tampers with the lanes that it carries.
    Tamper {
        /// The host of the relay.
        host: usize,
        /// How it tampers.
        tampering: Tampering,
        for_ms: u64,
    },
    /// Power fails: unsynced writes are lost. Then the host starts again.
    Crash {
        host: usize,
        /// How long it is down.
        for_ms: u64,
    },
    /// The process is killed: writes survive. Then it is started again.
    Kill {
        host: usize,
        /// How long it is down.
        for_ms: u64,
    },
    /// The node is stopped gracefully and started again.
    Restart {
        host: usize,
        /// How long it is down.
        for_ms: u64,
    },
    /// The node freezes, as after a SIGSTOP, and resumes.
    Pause { host: usize, for_ms: u64 },
    /// Power fails on the control plane's leader, and then on the first other control node that votes, at the instant
    /// of its vote.
    Election {
        /// How long the leader is down.
        for_ms: u64,
        /// How long the voter is down.
        voter_for_ms: u64,
    },
    /// A relay is drained and resumed. That is not a failure: flows move, and new ones open elsewhere.
    Drain {
        /// The host of the relay.
        host: usize,
        for_ms: u64,
    },
    /// The node reads only format level 1 until it is stopped gracefully and started with this release.
    Upgrade {
        host: usize,
        /// How long it is down.
        for_ms: u64,
    },
    /// An operator updates a workload. A run has exactly the workloads that its updates name.
    Deploy(Deploy),
    /// The host's container engine misbehaves.
    Engine { host: usize, how: EngineFault, for_ms: u64 },
    /// The node replaces its worker. This is not a failure, so no flow may be affected unless there is a mishap.
    Reload {
        host: usize,
        /// How long it has no worker.
        for_ms: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mishap: Option<Mishap>,
    },
    /// The connections between a host's node and its applications stop accepting bytes.
    FullBuffers { host: usize, for_ms: u64 },
    /// The run started after a power outage of several hours, with a wrong clock on this host. The clock is now
    /// corrected.
    ClockSet {
        host: usize,
        /// How far the clock was ahead, or negative if it was behind.
        ahead_ms: i64,
    },
    /// An operator updates every node to a new release.
    Update {
        /// For a bad release, how long each of its workers runs before it crashes.
        crashes_after_ms: Option<u64>,
    },
    /// An event for the workload with data. A run has that workload only if it has such a fault.
    #[doc(hidden)]
    Data(DataEvent),
    /// The nodes on these hosts share a small CPU with other programs.
    Overload {
        hosts: Vec<usize>,
        /// The CPU capacity, in thousandths of a core.
        millicores: u32,
        /// The longest time for which the other programs hold the CPU.
        wait_ms: u64,
        for_ms: u64,
    },
    /// Two hosts cannot reach each other, and all other paths work.
    #[doc(hidden)]
    BrokenPair { one: usize, other: usize, for_ms: u64 },
    /// The paths from and to one host become longer by `delay_ms` in each direction, and lose packets.
    #[doc(hidden)]
    Reroute { host: usize, delay_ms: u64, loss_percent: u8, for_ms: u64 },
}

/// A problem that makes a reload lose some flows. Those flows must be reset, and must never deliver a wrong byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mishap {
    /// The operator forces the reload without waiting for flows.
    Forced,
    /// Every parcel loses its last byte.
    ParcelsCut,
    /// The new worker is killed this many milliseconds after it starts, and another worker replaces it.
    WorkerDies(u64),
}

impl Fault {
    /// A random fault.
    #[must_use]
    pub fn draw(rng: &mut StdRng) -> Self {
        let for_ms = rng.random_range(200..12_000);
        let host = rng.random_range(0..HOSTS);
        match rng.random_range(0..14) {
            0 => Self::Loss { percent: rng.random_range(1..=30), for_ms },
            1 => Self::Delay { min_ms: rng.random_range(0..60), jitter_ms: rng.random_range(1..40), for_ms },
            2 => Self::Duplicate { percent: rng.random_range(1..=50), for_ms },
            3 | 4 => {
                let to = (host + rng.random_range(1..HOSTS)) % HOSTS;
                Self::Cut { from: host, to, for_ms }
            }
            5 | 6 => {
                let hosts: Vec<usize> = (0..HOSTS).filter(|_| rng.random_bool(0.4)).collect();
                Self::Partition { hosts: if hosts.is_empty() { vec![host] } else { hosts }, for_ms }
            }
            7 => Self::Slow { host, bytes_per_second: rng.random_range(20_000..200_000), for_ms },
            8 | 9 => Self::Crash { host, for_ms },
            10 => Self::Kill { host, for_ms: for_ms / 4 },
            11 => Self::Restart { host, for_ms: for_ms / 4 },
            12 => Self::Pause { host, for_ms: for_ms / 2 },
            _ => Self::Election { for_ms: for_ms / 2, voter_for_ms: rng.random_range(50..3_000) },
        }
    }

    /// A random drain.
    #[must_use]
    pub fn draw_drain(rng: &mut StdRng) -> Self {
        Self::Drain { host: rng.random_range(0..RELAYS), for_ms: rng.random_range(500..15_000) }
    }

    /// Blocks UDP on a random host, for long enough that it finds another path.
    #[must_use]
    pub fn draw_blocked_udp(rng: &mut StdRng) -> Self {
        Self::BlockUdp { host: rng.random_range(0..HOSTS), for_ms: rng.random_range(2_000..40_000) }
    }

    /// A random failure of a host's resolver or disk.
    #[must_use]
    pub fn draw_of_host(rng: &mut StdRng) -> Self {
        let for_ms = rng.random_range(2_000..30_000);
        if rng.random_bool(0.5) {
            Self::Resolver { host: rng.random_range(0..HOSTS), for_ms }
        } else {
            // `draw_of_disk` also fills the disks of control nodes.
            Self::FullDisk { host: rng.random_range(CONTROLS..HOSTS), for_ms }
        }
    }

    /// A random full, slow or stalled disk on any host. Shared storage slows down all hosts at the same time.
    #[must_use]
    pub(crate) fn draw_of_disk(rng: &mut StdRng) -> Self {
        let host = rng.random_range(0..HOSTS);
        let for_ms = rng.random_range(2_000..50_000);
        let hosts = if rng.random_ratio(1, 4) { (0..HOSTS).collect() } else { vec![host] };
        match rng.random_range(0..3) {
            0 => Self::FullDisk { host, for_ms },
            1 => Self::SlowDisk { hosts, commit_ms: rng.random_range(20..2_000), for_ms },
            _ => Self::SlowDisk { hosts, commit_ms: for_ms, for_ms },
        }
    }

    /// A random wrong clock at startup. A clock that is more than an hour ahead would need an operator.
    #[must_use]
    pub(crate) fn draw_clock_fault(rng: &mut StdRng) -> Self {
        const AHEAD_MINUTES: [i64; 5] = [-180, -180, -90, -20, 20];
        let ahead_ms = AHEAD_MINUTES[rng.random_range(0..AHEAD_MINUTES.len())] * 60_000;
        Self::ClockSet { host: rng.random_range(0..HOSTS), ahead_ms }
    }

    /// A random overload of some or all hosts. The smallest CPUs cannot keep up with a run's flows.
    #[must_use]
    pub(crate) fn draw_overload(rng: &mut StdRng) -> Self {
        let first = rng.random_range(0..HOSTS);
        let count = rng.random_range(1..2 * HOSTS).min(HOSTS);
        Self::Overload {
            hosts: (first..first + count).map(|host| host % HOSTS).collect(),
            millicores: 10 << rng.random_range(0..5),
            wait_ms: if rng.random_bool(0.5) { rng.random_range(20..500) } else { 0 },
            for_ms: rng.random_range(5_000..40_000),
        }
    }

    /// A random fault of an engine.
    #[must_use]
    pub fn draw_of_engine(rng: &mut StdRng) -> Self {
        let how = EngineFault::ALL[rng.random_range(0..EngineFault::ALL.len())];
        Self::Engine { host: rng.random_range(0..HOSTS), how, for_ms: rng.random_range(2_000..30_000) }
    }

    /// A random relay that tampers with lanes.
    #[must_use]
    pub fn draw_tampering(rng: &mut StdRng) -> Self {
        // Half of them swallow data, because only then do acknowledgments still return after a cut in the middle of a
        // record.
        let any = Tampering::ALL[rng.random_range(0..Tampering::ALL.len())];
        let tampering = if rng.random_bool(0.4) { Tampering::Swallow } else { any };
        Self::Tamper { host: rng.random_range(0..RELAYS), tampering, for_ms: rng.random_range(500..15_000) }
    }

    /// Whether every host that it names exists.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        match self {
            Self::Loss { percent, .. } | Self::Duplicate { percent, .. } => *percent <= 100,
            Self::Delay { .. } | Self::Election { .. } | Self::Deploy(_) | Self::Update { .. } | Self::Data(_) => true,
            Self::Cut { from, to, .. } | Self::BrokenPair { one: from, other: to, .. } => *from < HOSTS && *to < HOSTS,
            Self::Reroute { host, loss_percent, .. } => *host < HOSTS && *loss_percent <= 100,
            Self::Partition { hosts, .. } | Self::Overload { hosts, .. } | Self::SlowDisk { hosts, .. } => {
                hosts.iter().all(|host| *host < HOSTS)
            }
            Self::Slow { host, .. }
            | Self::BlockUdp { host, .. }
            | Self::Resolver { host, .. }
            | Self::FullDisk { host, .. }
            | Self::Engine { host, .. }
            | Self::Reload { host, .. }
            | Self::FullBuffers { host, .. }
            | Self::ClockSet { host, .. }
            | Self::Crash { host, .. }
            | Self::Kill { host, .. }
            | Self::Restart { host, .. }
            | Self::Upgrade { host, .. }
            | Self::Pause { host, .. } => *host < HOSTS,
            Self::Drain { host, .. } | Self::Tamper { host, .. } => *host < RELAYS,
        }
    }

    /// How long it lasts.
    #[must_use]
    pub fn lasts(&self) -> Duration {
        let ms = match self {
            Self::Loss { for_ms, .. }
            | Self::Delay { for_ms, .. }
            | Self::Duplicate { for_ms, .. }
            | Self::Cut { for_ms, .. }
            | Self::BrokenPair { for_ms, .. }
            | Self::Reroute { for_ms, .. }
            | Self::Partition { for_ms, .. }
            | Self::Slow { for_ms, .. }
            | Self::BlockUdp { for_ms, .. }
            | Self::Resolver { for_ms, .. }
            | Self::FullDisk { for_ms, .. }
            | Self::SlowDisk { for_ms, .. }
            | Self::Engine { for_ms, .. }
            | Self::Reload { for_ms, .. }
            | Self::FullBuffers { for_ms, .. }
            | Self::Crash { for_ms, .. }
            | Self::Kill { for_ms, .. }
            | Self::Restart { for_ms, .. }
            | Self::Upgrade { for_ms, .. }
            | Self::Pause { for_ms, .. }
            | Self::Tamper { for_ms, .. }
            | Self::Overload { for_ms, .. }
            | Self::Drain { for_ms, .. } => *for_ms,
            Self::Election { for_ms, voter_for_ms } => *for_ms.max(voter_for_ms),
            // The node needs time to notice the change, get it confirmed and reconnect.
            Self::ClockSet { .. } => 40_000,
            Self::Deploy(_) | Self::Update { .. } | Self::Data(_) => 0,
        };
        Duration::from_millis(ms)
    }

    /// Applies this fault to the condition of one path.
    fn shape(&self, from: usize, to: usize, condition: &mut PathCondition) {
        match self {
            Self::Loss { percent, .. } => condition.loss = condition.loss.max(f64::from(*percent) / 100.0),
            Self::Delay { min_ms, jitter_ms, .. } => {
                condition.delay += Duration::from_millis(*min_ms);
                condition.jitter += Duration::from_millis(*jitter_ms);
            }
            Self::Duplicate { percent, .. } => {
                condition.duplicate = condition.duplicate.max(f64::from(*percent) / 100.0);
            }
            Self::Cut { from: source, to: target, .. } => condition.cut |= (*source, *target) == (from, to),
            Self::BrokenPair { one, other, .. } => condition.cut |= [(from, to), (to, from)].contains(&(*one, *other)),
            Self::Reroute { host, delay_ms, loss_percent, .. } if from == *host || to == *host => {
                condition.delay += Duration::from_millis(*delay_ms);
                condition.loss = condition.loss.max(f64::from(*loss_percent) / 100.0);
            }
            Self::Partition { hosts, .. } => condition.cut |= hosts.contains(&from) != hosts.contains(&to),
            Self::Slow { host, bytes_per_second, .. } if from == *host || to == *host => {
                condition.bytes_per_second = *bytes_per_second;
            }
            Self::BlockUdp { host, .. } if from == *host || to == *host => condition.udp_blocked = true,
            _ => {}
        }
    }
}

/// The active faults of paths, CPUs, resolvers, disks and engines.
#[derive(Debug, Default)]
pub struct ActiveFaults {
    present: BTreeMap<usize, Fault>,
}

impl ActiveFaults {
    /// Starts a fault. `number` identifies it when it ends.
    pub fn begin(&mut self, number: usize, fault: Fault, world: &World) {
        self.present.insert(number, fault);
        self.apply(world);
    }

    pub fn end(&mut self, number: usize, world: &World) {
        self.present.remove(&number);
        self.apply(world);
    }

    /// Ends all faults.
    pub fn clear(&mut self, world: &World) {
        self.present.clear();
        self.apply(world);
    }

    /// Whether the disk of a host is full.
    #[must_use]
    pub fn fills_disk(&self, index: usize) -> bool {
        self.present.values().any(|fault| matches!(fault, Fault::FullDisk { host, .. } if *host == index))
    }

    /// Whether a host's resolver is failing.
    #[must_use]
    pub fn fails_resolver(&self, index: usize) -> bool {
        self.present.values().any(|fault| matches!(fault, Fault::Resolver { host, .. } if *host == index))
    }

    fn apply(&self, world: &World) {
        let tampering = self.present.values().filter_map(|fault| match fault {
            Fault::Tamper { host: index, tampering, .. } => Some((host(*index), *tampering)),
            _ => None,
        });
        world.lanes.tamper(tampering.collect());
        let fabric = &world.fabric;
        fabric.heal();
        for (index, machine) in world.hosts.iter().enumerate() {
            fabric.fail_resolver(machine.host, self.fails_resolver(index));
            let fills = |fault: &Fault| matches!(fault, Fault::FullBuffers { host, .. } if *host == index);
            fabric.fill_buffers(machine.host, self.present.values().any(fills));
            machine.disk.fail(self.fills_disk(index).then_some(Failure::FullToTheLastBlock));
            let delays = self.present.values().filter_map(|fault| match fault {
                Fault::SlowDisk { hosts, commit_ms, .. } if hosts.contains(&index) => Some(*commit_ms),
                _ => None,
            });
            machine.disk.delay_commits(delays.max().map(Duration::from_millis));
            let engine_fault = self.present.values().find_map(|fault| match fault {
                Fault::Engine { host, how, .. } if *host == index => Some(*how),
                _ => None,
            });
            world.engines.fail(machine.host, engine_fault);
            let processor = self.present.iter().find_map(|(number, fault)| match fault {
                Fault::Overload { hosts, millicores, wait_ms, .. } if hosts.contains(&index) => {
                    Some(Processor { number: *number, millicores: *millicores, wait_ms: (0, *wait_ms) })
                }
                _ => None,
            });
            fabric.set_processor(machine.host, processor);
        }
        for from in 0..HOSTS {
            for to in (0..HOSTS).filter(|to| *to != from) {
                let mut condition = fabric.condition(host(from), host(to));
                for fault in self.present.values() {
                    fault.shape(from, to, &mut condition);
                }
                fabric.set(host(from), host(to), condition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn faults_on_one_path_stack_and_end_independently() {
        let world = World::new(1, PathCondition::default(), None);
        let fabric = &world.fabric;
        let mut faults = ActiveFaults::default();
        faults.begin(1, Fault::Cut { from: 0, to: 1, for_ms: 1 }, &world);
        faults.begin(2, Fault::Partition { hosts: vec![0, 4], for_ms: 1 }, &world);
        faults.begin(3, Fault::Loss { percent: 10, for_ms: 1 }, &world);
        let cut = |from, to| fabric.condition(host(from), host(to)).cut;
        assert!(cut(0, 1) && cut(1, 0) && cut(3, 4) && !cut(0, 4) && !cut(1, 2));
        faults.end(2, &world);
        assert!(cut(0, 1) && !cut(1, 0) && !cut(3, 4));
        assert!((fabric.condition(host(1), host(2)).loss - 0.1).abs() < 1e-9);
        faults.clear(&world);
        assert!(!cut(0, 1));
        assert_eq!(fabric.condition(host(1), host(2)), PathCondition::default());
    }
}
