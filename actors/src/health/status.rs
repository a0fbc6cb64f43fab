//! Builds the status of health-checked servers that operators see.

use std::collections::BTreeMap;

use postroad_api::status::health::HostReport;
pub use postroad_api::status::health::{HealthSummary, Moment, ServerHealth, ServerState, Sight};
use postroad_cluster::{
    health::{
        judge::{Frame, Judge, evidence, memory::ProbeMemory},
        server::{ServerRecord, VerdictEvent},
    },
    id::{Name, NodeId},
    state::ClusterState,
    vote::{Opinion, Verdict},
};
use postroad_core::{
    collect::StableSort,
    time::{MonotonicTime, WallTime},
};

use crate::component::StatusInput;

fn server_state(record: &ServerRecord) -> ServerState {
    match record.verdict.as_ref().map(|verdict| verdict.verdict) {
        Some(Verdict::Unavailable) => ServerState::Unavailable,
        Some(Verdict::Unreachable) => ServerState::Unreachable,
        Some(Verdict::Blocked) => ServerState::Blocked,
        None if record.mark.is_some() => ServerState::Marked,
        None => ServerState::Ok,
    }
}

pub(super) fn summary(input: &StatusInput<'_>) -> HealthSummary {
    let Some(state) = &input.agreed else { return HealthSummary::default() };
    let servers = &state.health.servers;
    let mut by_verdict = BTreeMap::new();
    for verdict in servers.values().filter_map(|record| record.verdict.as_ref()) {
        *by_verdict.entry(verdict.verdict).or_default() += 1;
    }
    HealthSummary {
        servers: servers.len(),
        hidden: by_verdict.values().sum(),
        by_verdict,
        marked: servers.values().filter(|record| server_state(record) == ServerState::Marked).count(),
    }
}

/// Returns every server, worst first. Without the leader's `judge`, the result contains only what is in the cluster
/// state.
#[must_use]
pub fn servers(state: &ClusterState, judge: Option<&Judge>, now: MonotonicTime, wall: WallTime) -> Vec<ServerHealth> {
    let independent = judge.map_or_default(|judge| judge.agreed.independent_probers());
    let view = HealthView { state, judge, independent, now, wall };
    let mut servers: Vec<_> = state.health.servers.iter().map(|(name, record)| view.server(name, record)).collect();
    servers.stable_sort_by(|one, other| (one.state, &one.name).cmp(&(other.state, &other.name)));
    servers
}

/// The inputs for describing a server.
struct HealthView<'a> {
    state: &'a ClusterState,
    judge: Option<&'a Judge>,
    independent: BTreeMap<Name, usize>,
    now: MonotonicTime,
    wall: WallTime,
}

impl HealthView<'_> {
    fn server(&self, name: &Name, record: &ServerRecord) -> ServerHealth {
        let spec = &record.spec;
        let node = spec.node.and_then(|node| self.state.nodes.get(&node));
        let zone = node.map_or(&spec.domain, |node| &node.domain).zone.as_ref();
        let (since, evidence) = match (&record.verdict, &record.mark) {
            (Some(verdict), _) => (Some(verdict.since), Some(verdict.evidence.clone())),
            (None, Some(mark)) => (Some(mark.since), Some(mark.evidence.clone())),
            (None, None) => (last_recovery(&self.state.health.events, name), None),
        };
        let is_disputed = self.judge.is_some_and(|judge| judge.last.disputed.contains(name));
        let evidence = evidence.map(|votes| if is_disputed { votes + "; the checkers disagree" } else { votes });
        ServerHealth {
            name: name.to_string(),
            address: spec.address.clone(),
            protocol: spec.probe.protocol,
            node: node.map(|node| node.name.to_string()),
            zone: zone.map(ToString::to_string),
            routes: spec.routes.iter().map(ToString::to_string).collect(),
            checker: spec.checker,
            state: server_state(record),
            since,
            evidence,
            clears: clears(record, self.wall),
            no_data: self.judge.is_some_and(|judge| judge.last.no_data.contains(name)),
            independent: self.independent.get(name).copied(),
            probers: self.judge.map_or_default(|judge| self.observations(judge, name)),
            host: spec.node.and_then(|node| self.host(node, name)),
        }
    }

    /// Returns the host's figures. A node measures its host during each check of its service, so they are as old as the
    /// last check.
    fn host(&self, node: NodeId, server: &Name) -> Option<HostReport> {
        let judge = self.judge?;
        let figures = judge.probers.get(&node)?.host?;
        let (_, at) = judge.probes(node, server)?.recent.back()?;
        let age = self.now.duration_since(*at);
        Some(HostReport { figures, age_ms: age.as_millis() as u64, stale: age > judge.agreed.rules.fresh })
    }

    fn observations(&self, judge: &Judge, server: &Name) -> BTreeMap<String, Sight> {
        let observation_of = |(node, (name, domain)): (&NodeId, &(Name, _))| {
            let domain: &postroad_cluster::failure_domain::FailureDomain = domain;
            let probes = judge.probes(*node, server)?;
            let opinion = judge.last.opinions.get(server).and_then(|opinions| opinions.get(node)).copied();
            let doubt = judge.last.discarded.get(node).map(|doubt| evidence::describe(*doubt));
            let zone = domain.zone.as_ref().map(ToString::to_string);
            Some((name.to_string(), self.observation(probes, zone, opinion, doubt)))
        };
        judge.agreed.nodes.iter().filter_map(observation_of).collect()
    }

    fn observation(
        &self,
        probes: &ProbeMemory,
        zone: Option<String>,
        opinion: Option<Opinion>,
        doubt: Option<String>,
    ) -> Sight {
        let age = |at: MonotonicTime| self.now.duration_since(at);
        let figures = probes.last.as_ref().ok();
        Sight {
            zone,
            opinion,
            lossy: probes.is_lossy(),
            doubt,
            took_ms: figures.map(|figures| figures.took_ms),
            usual_ms: figures.map(|figures| figures.usual_ms),
            error: probes.last.as_ref().err().map(|error| format!("{}: {}", error.step.as_str(), error.detail)),
            failing_since: probes.failing_since.map(|at| self.wall.before(age(at))),
            age_ms: probes.recent.back().map_or(0, |(_, at)| age(*at).as_millis() as u64),
            certificate_ends: figures.and_then(|figures| figures.certificate_ends),
        }
    }
}

fn last_recovery(events: &[VerdictEvent], name: &Name) -> Option<WallTime> {
    events.iter().rev().find(|event| event.server == *name && event.verdict.is_none()).map(|event| event.at)
}

/// Describes what would clear a server's verdict or mark (MH-24).
fn clears(record: &ServerRecord, now: WallTime) -> Option<String> {
    let Some(verdict) = &record.verdict else {
        if record.is_unreached() {
            return Some(
                "it ends 5 min after a node reaches the server; its address records return immediately".to_owned(),
            );
        }
        if record.mark.as_ref().is_some_and(|mark| !mark.bad_addresses.is_empty()) {
            return Some(
                "it ends 5 min after the address is reachable again; the address returns to DNS immediately".to_owned(),
            );
        }
        let end = |is_new| if is_new { "once a node reaches the server" } else { "5 min after the last such failure" };
        return record.mark.as_ref().map(|mark| format!("it ends {}", end(mark.is_of_new_server())));
    };
    Some(match verdict.verdict {
        Verdict::Unavailable => "it ends once the server's own node reports that the service is up".to_owned(),
        Verdict::Blocked => {
            "it ends once a checker reaches the server, or the checker itself becomes unreliable".to_owned()
        }
        Verdict::Unreachable if verdict.is_by_address() => {
            "it ends once one of the server's addresses is reachable from where probes currently fail".to_owned()
        }
        Verdict::Unreachable => {
            let who = match verdict.accusers.iter().flatten().map(Name::as_str).collect::<Vec<_>>() {
                zones if zones.is_empty() => "probers reach the server".to_owned(),
                zones => format!("a prober in {} reaches the server", zones.join(" and one in ")),
            };
            format!("it ends once {who} {} times in a row", 2 * record.times_hidden(now).max(1))
        }
    })
}

pub(super) fn history_entry(state: Option<&ClusterState>, at: WallTime, frame: &Frame) -> Moment {
    let name = |node: &NodeId| {
        state.and_then(|state| state.nodes.get(node)).map_or_else(|| node.to_string(), |record| record.name.to_string())
    };
    let named =
        |opinions: &BTreeMap<NodeId, Opinion>| opinions.iter().map(|(node, opinion)| (name(node), *opinion)).collect();
    Moment {
        at,
        opinions: frame.opinions.iter().map(|(server, opinions)| (server.to_string(), named(opinions))).collect(),
        verdicts: frame.verdicts.iter().map(|(server, verdict)| (server.to_string(), *verdict)).collect(),
    }
}
