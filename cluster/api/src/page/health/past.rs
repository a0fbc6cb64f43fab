//! The history of server health. It reconstructs the health page for an earlier point in time.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    health::server::{Protocol, VerdictEvent},
    printable::some,
    vote::{Opinion, Verdict},
};
use postroad_core::{collect::StableSort, time::WallTime};

use super::Mesh;
use crate::status::health::{Moment, ServerHealth, ServerState, Sight};

/// A period during which the problems did not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch<'a> {
    /// The start of the period.
    pub from: WallTime,
    /// The end of the period.
    pub to: WallTime,
    /// The problems during the period.
    pub moment: &'a Moment,
}

impl Stretch<'_> {
    /// Returns the number of pairs in which the prober could not reach the server.
    pub fn missed(&self) -> usize {
        let opinions = self.moment.opinions.values().flat_map(BTreeMap::values);
        opinions.filter(|opinion| **opinion == Opinion::Missed).count()
    }

    /// Describes the problems in one sentence.
    pub fn describe(&self) -> String {
        let hidden = &self.moment.verdicts;
        match (hidden.len(), self.missed()) {
            (0, 0) => "all servers were reachable".to_owned(),
            (0, 1) => "one prober could not reach one server".to_owned(),
            (0, missed) => format!("{missed} prober-to-server paths were down"),
            _ => format!("{} received no new connections", some(hidden.keys())),
        }
    }
}

impl Mesh {
    /// Returns the last history entry at or before `at`, or the first entry if there is none.
    pub fn moment(&self, at: WallTime) -> Option<&Moment> {
        self.past.iter().rfind(|moment| moment.at <= at).or(self.past.first())
    }

    /// Returns the history with consecutive identical entries merged, oldest first.
    pub fn stretches(&self) -> Vec<Stretch<'_>> {
        let mut stretches: Vec<Stretch<'_>> = Vec::new();
        for moment in &self.past {
            if let Some(last) = stretches.last_mut() {
                last.to = moment.at;
                if (&last.moment.opinions, &last.moment.verdicts) == (&moment.opinions, &moment.verdicts) {
                    continue;
                }
            }
            stretches.push(Stretch { from: moment.at, to: moment.at, moment });
        }
        if let Some(last) = stretches.last_mut() {
            last.to = self.now;
        }
        stretches
    }

    /// Reconstructs the page as it was at `moment`. Only problems are recorded, so all other probes count as
    /// successful.
    #[must_use]
    pub fn at(&self, moment: &Moment) -> Self {
        let events: Vec<VerdictEvent> = self.events.iter().filter(|event| event.at <= moment.at).cloned().collect();
        let view = PastView { moment, events: &events, zones: self.zones() };
        let mut servers: Vec<ServerHealth> = self.servers.iter().map(|server| view.server(server)).collect();
        let known: BTreeSet<&String> = self.servers.iter().map(|server| &server.name).collect();
        let named: BTreeSet<&String> = moment.verdicts.keys().chain(moment.opinions.keys()).collect();
        servers.extend(named.difference(&known).map(|name| view.server(&removed(name))));
        servers.stable_sort_by(|one, other| (one.state, &one.name).cmp(&(other.state, &other.name)));
        let judged_by = self.judged_by.clone();
        let rules = self.rules.clone();
        Self { now: moment.at, judged_by, rules, servers, events, past: Vec::new(), names: Vec::new() }
    }

    /// Returns the zone of each prober.
    fn zones(&self) -> BTreeMap<&str, Option<&str>> {
        let sights = self.servers.iter().flat_map(|server| &server.probers);
        sights.map(|(prober, sight)| (prober.as_str(), sight.zone.as_deref())).collect()
    }
}

/// Returns a placeholder for a server that has since been removed.
fn removed(name: &str) -> ServerHealth {
    ServerHealth {
        name: name.to_owned(),
        address: None,
        protocol: Protocol::default(),
        node: None,
        zone: None,
        routes: Vec::new(),
        checker: false,
        state: ServerState::Ok,
        since: None,
        evidence: None,
        clears: None,
        no_data: false,
        independent: None,
        host: None,
        probers: BTreeMap::new(),
    }
}

/// The data that is available for an earlier point in time.
struct PastView<'a> {
    moment: &'a Moment,
    /// The verdict changes up to that time, newest first.
    events: &'a [VerdictEvent],
    zones: BTreeMap<&'a str, Option<&'a str>>,
}

impl PastView<'_> {
    fn server(&self, server: &ServerHealth) -> ServerHealth {
        let opinions = self.moment.opinions.get(&server.name);
        let missing: Vec<&String> = opinions
            .into_iter()
            .flatten()
            .filter(|(_, opinion)| **opinion == Opinion::Missed)
            .map(|(name, _)| name)
            .collect();
        let state = match self.moment.verdicts.get(&server.name) {
            Some(Verdict::Unavailable) => ServerState::Unavailable,
            Some(Verdict::Unreachable) => ServerState::Unreachable,
            Some(Verdict::Blocked) => ServerState::Blocked,
            None if !missing.is_empty() => ServerState::Marked,
            None => ServerState::Ok,
        };
        let event = self.events.iter().find(|event| event.server.as_str() == server.name);
        let (since, evidence) = match (state, event) {
            (ServerState::Ok, _) => (None, None),
            (ServerState::Marked, _) | (_, None) if missing.is_empty() => (None, None),
            (ServerState::Marked, _) | (_, None) => (None, Some(format!("not reached by {}", some(missing)))),
            (_, Some(event)) => (Some(event.at), Some(event.evidence.clone())),
        };
        let now = server.probers.keys().map(|prober| (prober, Opinion::Reached));
        let then = opinions.into_iter().flatten().map(|(prober, opinion)| (prober, *opinion));
        let probers: BTreeMap<&String, Opinion> = now.chain(then).collect();
        ServerHealth {
            state,
            since,
            evidence,
            clears: None,
            no_data: false,
            independent: None,
            host: None,
            probers: probers.into_iter().map(|(name, opinion)| (name.clone(), self.sight(name, opinion))).collect(),
            ..server.clone()
        }
    }

    fn sight(&self, prober: &str, opinion: Opinion) -> Sight {
        Sight {
            zone: self.zones.get(prober).copied().flatten().map(ToOwned::to_owned),
            opinion: Some(opinion),
            lossy: false,
            doubt: None,
            took_ms: None,
            usual_ms: None,
            error: None,
            failing_since: None,
            age_ms: 0,
            certificate_ends: None,
        }
    }
}
