//! A scenario holds all inputs of a simulation run. It is generated from a random seed or read from a file.

use std::collections::BTreeSet;

use postroad_cluster::limits::LANE_AFTER_BYTES;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    deploys::{Deploy, Kind, OUTAGE},
    faults::{Fault, Mishap, ScheduledFault},
    growth::Growth,
    mutation::Mutation,
    orders::Orders,
    owners::{Accident, DataEvent},
    traffic::ROUTES,
    world::{CONTROLS, HOSTS, RELAYS},
};

/// How long faults are injected, in virtual seconds.
pub const SECONDS: u64 = 60;

/// Flows that are open at any time.
pub const FLOWS: usize = 20;

/// The maximum number of basic faults per seed: enough that some overlap, but few enough for a person to follow.
const FAULTS_MAX: usize = 10;

/// The maximum number of times per seed that a relay tampers with lanes.
const TAMPERINGS_MAX: usize = 3;

/// The maximum number of drains per seed. It is below the number of relays, so some relay always accepts new flows.
const DRAINS_MAX: usize = 2;

/// The maximum number of resolver failures and full disks per seed.
const HOST_FAULTS_MAX: usize = 2;

/// One in this many seeds has rollouts, unless it starts at format level 1.
pub const ROLLOUTS_EVERY: u64 = 5;

/// One in this many seeds has rollouts and ends with a control plane outage.
const OUTAGES_EVERY: u64 = 4 * ROLLOUTS_EVERY;

/// One in this many seeds has container rollouts on faulty engines. These seeds have no process rollouts.
const CONTAINERS_EVERY: u64 = 2 * ROLLOUTS_EVERY;

/// One in this many seeds updates its nodes, unless it starts at format level 1. Three in four releases crash.
const UPDATES_EVERY: u64 = 10;

/// One in this many seeds has a workload with data, unless it starts at format level 1. A third of them use containers.
const DATA_EVERY: u64 = 10;

/// The number of moves, discards and full disks in such a seed. Half of these seeds also lose the owner, and the rest
/// have an accident.
const DATA_EVENTS: usize = 4;

/// The number of engine faults in a seed with containers, about one per host.
const ENGINE_FAULTS: usize = 6;

/// The number of updates per workload in a seed with rollouts. Some follow a failed update, and some interrupt another.
const DEPLOYS: usize = 3;

/// One in this many seeds starts with a host whose clock is wrong.
const CLOCKS_EVERY: u64 = 6;

/// One in this many seeds has an overload. The number is prime, so that overloads combine with every other class of
/// seed.
const OVERLOADS_EVERY: u64 = 11;

/// One in this many seeds has slow or full disks, also on control nodes.
const DISKS_EVERY: u64 = 3;

/// The first seed that may have such disks. Tests depend on the scenarios of earlier seeds.
const DISKS_FIRST_SEED: u64 = 100;

/// The maximum number of such faults per seed, so that some overlap.
const DISK_FAULTS_MAX: usize = 3;

fn draw_disk_faults(seed: u64) -> Vec<ScheduledFault> {
    if seed < DISKS_FIRST_SEED || !seed.is_multiple_of(DISKS_EVERY) {
        return Vec::new();
    }
    let mut rng = StdRng::seed_from_u64(seed ^ 0x0064_6973_6B73);
    let count = rng.random_range(1..=DISK_FAULTS_MAX);
    let draw = |_| {
        let at_ms = rng.random_range(1_000..SECONDS * 1_000 - 5_000);
        ScheduledFault { at_ms, fault: Fault::draw_of_disk(&mut rng) }
    };
    (0..count).map(draw).collect()
}

/// How many times nodes reload in a seed with reloads. About a third of the seeds have reloads.
const RELOADS: usize = 3;

/// Generates a reload of one node, or of two at nearly the same time, and the faults around it. A handover takes
/// about ten milliseconds, so other faults would rarely hit one by chance.
fn draw_reload(rng: &mut StdRng) -> Vec<ScheduledFault> {
    let at_ms = rng.random_range(3_000..SECONDS * 1_000 - 5_000);
    let route = ROUTES[rng.random_range(0..ROUTES.len())];
    let mut ends = [route.consumer, route.target];
    ends.rotate_left(rng.random_range(0..2));
    let mut faults = Vec::new();
    for host in ends.into_iter().take(rng.random_range(1..=2)) {
        let mishap = match rng.random_range(0..8) {
            0 => Some(Mishap::Forced),
            1 => Some(Mishap::ParcelsCut),
            2 => Some(Mishap::WorkerDies(rng.random_range(0..40))),
            _ => None,
        };
        if mishap == Some(Mishap::ParcelsCut) {
            // Only a flow with pending bytes can lose one of them.
            faults.push(ScheduledFault { at_ms: at_ms - 2_000, fault: Fault::FullBuffers { host, for_ms: 3_000 } });
        }
        let fault = Fault::Reload { host, for_ms: rng.random_range(0..300), mishap };
        faults.push(ScheduledFault { at_ms: at_ms + rng.random_range(0..15), fault });
    }
    if rng.random_ratio(2, 3) {
        let fault = Fault::FullBuffers { host: ends[rng.random_range(0..2)], for_ms: 3_000 };
        faults.push(ScheduledFault { at_ms: at_ms - 2_000, fault });
    }
    if rng.random_ratio(1, 4) {
        let fault = Fault::Kill { host: rng.random_range(0..RELAYS), for_ms: rng.random_range(50..2_000) };
        faults.push(ScheduledFault { at_ms: at_ms + rng.random_range(0..30), fault });
    }
    faults
}

/// Two of the three control nodes lose power while the last rollouts may still be in progress, and one more fault
/// follows. The replicas on their hosts are lost, and there is no leader to replace them.
fn draw_outage(rng: &mut StdRng) -> Vec<ScheduledFault> {
    let at_ms = rng.random_range(SECONDS * 1_000 - 5_000..SECONDS * 1_000);
    let left = rng.random_range(0..CONTROLS);
    let for_ms = 2 * OUTAGE.as_millis() as u64;
    let crash = |host| ScheduledFault { at_ms, fault: Fault::Crash { host, for_ms } };
    let other = ScheduledFault { at_ms: at_ms + rng.random_range(0..10_000), fault: Fault::draw(rng) };
    (0..CONTROLS).filter(|host| *host != left).map(crash).chain([other]).collect()
}

/// The initial state of a run and all of its faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The random seed.
    pub seed: u64,
    /// How long faults are injected, in virtual seconds.
    pub seconds: u64,
    /// How many flows are open at any time.
    pub flows: usize,
    /// The faults in order of time.
    pub faults: Vec<ScheduledFault>,
    /// An injected bug, in a build with mutations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutation: Option<Mutation>,
    /// The certificates that it orders, if any.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orders: Option<Orders>,
    /// The growth simulation that follows the main run, if any.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
}

impl Scenario {
    /// Generates the scenario for a random seed.
    #[must_use]
    pub fn draw(seed: u64, mutation: Option<Mutation>) -> Self {
        // Use a random stream separate from the run's, so that removing a fault changes nothing else.
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5363_656E_6172_696F);
        let count = rng.random_range(3..=FAULTS_MAX);
        let mut faults: Vec<ScheduledFault> = (0..count)
            .map(|_| ScheduledFault {
                at_ms: rng.random_range(1_000..SECONDS * 1_000 - 5_000),
                fault: Fault::draw(&mut rng),
            })
            .collect();
        // Each class of faults has its own stream, so that it does not change a seed's other faults.
        let mut drains = StdRng::seed_from_u64(seed ^ 0x6472_6169_6E73);
        for _ in 0..drains.random_range(0..=DRAINS_MAX) {
            let at_ms = drains.random_range(1_000..SECONDS * 1_000 - 5_000);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_drain(&mut drains) });
        }
        let mut blocked = StdRng::seed_from_u64(seed ^ 0x6669_7265_7761_6C6C);
        if blocked.random_ratio(1, 3) {
            let at_ms = blocked.random_range(1_000..SECONDS * 1_000 - 5_000);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_blocked_udp(&mut blocked) });
        }
        let mut lanes = StdRng::seed_from_u64(seed ^ 0x006C_616E_6573);
        for _ in 0..lanes.random_range(0..=TAMPERINGS_MAX) {
            let at_ms = lanes.random_range(0..SECONDS * 1_000 - 5_000);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_tampering(&mut lanes) });
        }
        let mut upgrades = StdRng::seed_from_u64(seed ^ 0x0075_7067_7261_6465);
        if upgrades.random_ratio(1, 5) {
            let first = upgrades.random_range(0..HOSTS);
            for host in (first..first + upgrades.random_range(1..=HOSTS)).map(|host| host % HOSTS) {
                // Upgrade in the first half, so that the level can rise while other faults are active.
                let at_ms = upgrades.random_range(1_000..SECONDS * 500);
                let for_ms = upgrades.random_range(50..2_000);
                faults.push(ScheduledFault { at_ms, fault: Fault::Upgrade { host, for_ms } });
            }
        }
        let mut hosts = StdRng::seed_from_u64(seed ^ 0x0068_6F73_7473);
        for _ in 0..hosts.random_range(0..=HOST_FAULTS_MAX) {
            let at_ms = hosts.random_range(1_000..SECONDS * 1_000 - 5_000);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_of_host(&mut hosts) });
        }
        let is_upgraded = faults.iter().any(|timed| matches!(timed.fault, Fault::Upgrade { .. }));
        let has_containers = seed % CONTAINERS_EVERY == CONTAINERS_EVERY - 1;
        if (seed.is_multiple_of(ROLLOUTS_EVERY) || has_containers) && !is_upgraded {
            let mut deploys = StdRng::seed_from_u64(seed ^ 0x0064_6570_6C6F_7973);
            let kinds = Kind::ALL.into_iter().filter(|kind| kind.containers().is_some() == has_containers);
            for workload in kinds.flat_map(|kind| [kind; DEPLOYS]) {
                let at_ms = deploys.random_range(1_000..SECONDS * 1_000 - 15_000);
                faults.push(ScheduledFault { at_ms, fault: Fault::Deploy(Deploy::draw(workload, &mut deploys)) });
            }
            for _ in 0..if has_containers { ENGINE_FAULTS } else { 0 } {
                let at_ms = deploys.random_range(1_000..SECONDS * 1_000 - 5_000);
                faults.push(ScheduledFault { at_ms, fault: Fault::draw_of_engine(&mut deploys) });
            }
        }
        if seed % UPDATES_EVERY == 7 && !is_upgraded {
            let mut updates = StdRng::seed_from_u64(seed ^ 0x0075_7064_6174_6573);
            let crashes_after_ms = updates.random_ratio(3, 4).then(|| updates.random_range(200..9_000));
            let at_ms = updates.random_range(1_000..SECONDS * 500);
            faults.push(ScheduledFault { at_ms, fault: Fault::Update { crashes_after_ms } });
        }
        let mut reloads = StdRng::seed_from_u64(seed ^ 0x0072_656C_6F61_6473);
        if reloads.random_ratio(1, 3) {
            faults.extend((0..RELOADS).flat_map(|_| draw_reload(&mut reloads)));
        }
        let mut clocks = StdRng::seed_from_u64(seed ^ 0x636C_6F63_6B73);
        if seed % CLOCKS_EVERY == CLOCKS_EVERY - 1 {
            let at_ms = clocks.random_range(1_000..SECONDS * 500);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_clock_fault(&mut clocks) });
        }
        if seed % DATA_EVERY == 3 && !is_upgraded {
            let mut data = StdRng::seed_from_u64(seed ^ 0x6F77_6E65_7273);
            for _ in 0..DATA_EVENTS {
                let at_ms = data.random_range(1_000..SECONDS * 1_000 - 5_000);
                faults.push(ScheduledFault { at_ms, fault: Fault::Data(DataEvent::draw(&mut data)) });
            }
            if data.random_bool(0.5) {
                let at_ms = data.random_range(10_000..SECONDS * 500);
                faults.push(ScheduledFault { at_ms, fault: Fault::Data(DataEvent::draw_loss(&mut data)) });
            } else {
                let mut accidents = StdRng::seed_from_u64(seed ^ 0x6163_6369_6465_6E74);
                let is_full_disk =
                    |timed: &ScheduledFault| matches!(timed.fault, Fault::Data(DataEvent::FullDisk { .. }));
                let accident = Accident::draw(&mut accidents, faults.iter().any(is_full_disk));
                let at_ms = accidents.random_range(5_000..SECONDS * 500);
                faults.push(ScheduledFault { at_ms, fault: Fault::Data(DataEvent::Accident(accident)) });
            }
        }
        if seed % OVERLOADS_EVERY == 6 {
            let mut overloads = StdRng::seed_from_u64(seed ^ 0x6F76_6572_6C6F_6164);
            let at_ms = overloads.random_range(1_000..SECONDS * 500);
            faults.push(ScheduledFault { at_ms, fault: Fault::draw_overload(&mut overloads) });
        }
        faults.extend(draw_disk_faults(seed));
        let mut seconds = SECONDS;
        if seed % OUTAGES_EVERY == 3 * ROLLOUTS_EVERY && !is_upgraded {
            faults.extend(draw_outage(&mut StdRng::seed_from_u64(seed ^ 0x6F75_7461_6765)));
            seconds += OUTAGE.as_secs() + 2;
        }
        faults.extend(crate::faults::paths::draw(seed));
        faults.sort_by_key(|timed| timed.at_ms);
        let orders = if is_upgraded { None } else { Orders::draw(seed) };
        let growth = if mutation.is_some() { None } else { Growth::draw(seed) };
        Self { seed, seconds, flows: FLOWS, faults, mutation, orders, growth }
    }

    #[must_use]
    pub const fn without_faults(seed: u64, seconds: u64) -> Self {
        Self { seed, seconds, flows: FLOWS, faults: Vec::new(), mutation: None, orders: None, growth: None }
    }

    /// The workloads that it updates.
    #[must_use]
    pub fn workloads(&self) -> BTreeSet<Kind> {
        let updated = |timed: &ScheduledFault| match timed.fault {
            Fault::Deploy(deploy) => Some(deploy.workload),
            _ => None,
        };
        self.faults.iter().filter_map(updated).collect()
    }

    /// Whether the workload with data uses containers, or `None` if there is no such workload.
    #[doc(hidden)]
    #[must_use]
    pub fn data_in_containers(&self) -> Option<bool> {
        let has_data = self.faults.iter().any(|timed| matches!(timed.fault, Fault::Data(_)));
        has_data.then_some(self.seed / DATA_EVERY % 3 == 1)
    }

    /// How many bytes a host's flow must send before it gets a lane. Simulated flows are small, so half of the hosts
    /// use a low threshold. The other hosts keep the circuits busy.
    #[must_use]
    pub const fn lane_after_bytes(&self, host: usize) -> u64 {
        if self.seed % 2 == host as u64 % 2 { 2_000 } else { LANE_AFTER_BYTES }
    }

    /// Returns each host's memory, which fits between zero and four replicas. In some runs, not all replicas fit.
    pub(crate) fn memory_bytes(&self) -> [u64; HOSTS] {
        let mut sizes = StdRng::seed_from_u64(self.seed ^ 0x0073_697A_6573);
        [(); HOSTS].map(|()| sizes.random_range(1..10_u64) * crate::deploys::REPLICA_BYTES / 2)
    }

    /// Returns the relay that is advertised at its host's second address. Every third seed has one.
    #[must_use]
    pub const fn floating_relay(&self) -> Option<usize> {
        if self.seed % 3 == 2 { Some((self.seed / 3) as usize % RELAYS) } else { None }
    }

    /// Serializes the scenario for [`Scenario::read`].
    #[must_use]
    pub fn text(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_else(|error| error.to_string())
    }

    /// Parses a scenario that [`Scenario::text`] wrote.
    ///
    /// # Errors
    /// Fails if the scenario is invalid. A syntax error includes its line and column.
    pub fn read(text: &str) -> Result<Self, String> {
        let scenario: Self =
            serde_json::from_str(text).map_err(|error| format!("the scenario cannot be read: {error}"))?;
        if scenario.seconds > 3_600 || scenario.flows > 1_000 || scenario.faults.len() > 1_000 {
            return Err("a scenario may have at most 3600 seconds, 1000 flows and 1000 faults".to_owned());
        }
        if scenario.growth.is_some_and(|growth| !growth.is_sound()) {
            return Err("a growing fleet must have 3 to 8 hosts, and must not refer to other hosts".to_owned());
        }
        match scenario.faults.iter().find(|timed| !timed.fault.is_sound()) {
            Some(timed) => Err(format!("the fault at {} ms names a host beyond {}", timed.at_ms, HOSTS - 1)),
            None => Ok(scenario),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_round_trips_and_invalid_file_is_rejected() {
        for seed in 0..50 {
            let scenario = Scenario::draw(seed, None);
            assert_eq!(Scenario::read(&scenario.text()), Ok(scenario.clone()));
            assert_eq!(Scenario::draw(seed, None), scenario);
            assert!(scenario.faults.is_sorted_by_key(|timed| timed.at_ms));
        }
        assert!(Scenario::read("{").unwrap_err().contains("line 1"));
        let stranger =
            r#"{"seed":1,"seconds":60,"flows":1,"faults":[{"at_ms":1,"fault":{"pause":{"host":9,"for_ms":1}}}]}"#;
        assert!(Scenario::read(stranger).unwrap_err().contains("host beyond 4"));
    }
}
