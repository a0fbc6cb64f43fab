//! The probe history that the leader keeps for each prober.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use postroad_core::{codec::Since, collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

pub use crate::deprecated::in_health_judge_memory::*;
use crate::{
    health::{
        limits::ADDRESSES_PER_SERVER_MAX,
        view::{HealthReport, HostFigures, ProbeError, ProbeFigures, ProbeReport},
    },
    id::{Name, NodeId, Version},
    vote::{PROBES_KEPT, Probe, is_lossy},
};

/// What a node has reported.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProberMemory {
    /// Identifies the node's current start. Probe counts restart with each start.
    pub run: u64,
    /// Whether its probes recently started late.
    pub is_late: bool,
    /// The time of its last report.
    pub heard: MonotonicTime,
    /// Its probes of each server.
    #[serde(rename = "knocks")]
    pub probes: BTreeMap<Name, ProbeMemory>,
    /// Whether the current cluster state assigns all of these servers to the node.
    pub was_asked: bool,
    /// The relays to which it has a session.
    #[serde(default, with = "Since::<3>")]
    pub sessions: BTreeSet<NodeId>,
    /// See [`HealthReport::host`].
    #[serde(default, with = "Since::<3>")]
    pub host: Option<HostFigures>,
}

/// A node's probes of one server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProbeMemory {
    /// The version of the server's specification.
    pub changed: Version,
    /// The node's probe count in its last report.
    pub count: u64,
    /// Whether each recent probe succeeded and when its result arrived, oldest first.
    pub recent: VecDeque<(bool, MonotonicTime)>,
    /// The result of the last probe.
    pub last: Result<ProbeFigures, ProbeError>,
    /// When the current run of failures started.
    pub failing_since: Option<MonotonicTime>,
    /// Whether the service is up, if it is the node's own service.
    #[serde(rename = "is_well")]
    pub is_healthy: Option<bool>,
    /// See [`ProbeReport::addresses`].
    #[serde(default, with = "Since::<3>")]
    pub addresses: BTreeMap<IpAddr, u16>,
}

impl ProberMemory {
    /// Records a report. Probes are dated by their arrival; the sender's clock is never used (MH-16).
    pub fn hear(&mut self, now: MonotonicTime, report: HealthReport) {
        let same_run = self.run == report.run;
        let mut before = core::mem::take(&mut self.probes);
        self.probes = report
            .probes
            .into_iter()
            .map(|(server, probes)| {
                let known = before.remove(&server).filter(|known| known.changed == probes.changed);
                let memory = ProbeMemory::after(known, same_run, now, probes);
                (server, memory)
            })
            .collect_map();
        self.run = report.run;
        self.is_late = report.is_late;
        self.heard = now;
        self.host = report.host;
    }
}

impl ProbeMemory {
    fn after(known: Option<Self>, same_run: bool, now: MonotonicTime, report: ProbeReport) -> Self {
        // This leader has no history before the first report, so only the newest probe counts.
        let new = match &known {
            Some(known) => report.count.saturating_sub(if same_run { known.count } else { 0 }),
            None => 1,
        };
        let (mut recent, mut failing_since) =
            known.map_or_else(Default::default, |known| (known.recent, known.failing_since));
        for bit in (0..(new as usize).min(PROBES_KEPT)).rev() {
            let answered = report.failed >> bit & 1 == 0;
            failing_since = if answered { None } else { failing_since.or(Some(now)) };
            recent.push_back((answered, now));
        }
        recent.drain(..recent.len().saturating_sub(PROBES_KEPT));
        let last = report.last.map_err(ProbeError::cleaned);
        let changed = report.changed;
        let count = report.count;
        let is_healthy = report.is_healthy;
        let addresses = report.addresses.into_iter().take(ADDRESSES_PER_SERVER_MAX).collect_map();
        Self { changed, count, recent, last, failing_since, is_healthy, addresses }
    }

    /// Returns the recent probes in the form that the vote uses.
    #[must_use]
    pub fn probes(&self, now: MonotonicTime) -> Vec<Probe> {
        let probe =
            |(answered, at): &(bool, MonotonicTime)| Probe { answered: *answered, age: now.duration_since(*at) };
        self.recent.iter().map(probe).collect()
    }

    /// Returns the recent probes of one address of the server. All addresses are probed at the same times.
    pub(super) fn probes_at(&self, address: IpAddr, now: MonotonicTime) -> Option<Vec<Probe>> {
        let failed = self.addresses.get(&address)?;
        let mut probes = self.probes(now);
        for (bit, probe) in probes.iter_mut().rev().enumerate() {
            probe.answered = failed >> bit & 1 == 0;
        }
        Some(probes)
    }

    /// Whether the recent probes show a lossy path.
    #[must_use]
    pub fn is_lossy(&self) -> bool {
        is_lossy(self.recent.iter().map(|(answered, _)| *answered))
    }
}
