//! The diagnostic checks for one relay, based on its own report and on the other nodes' sessions with it.

use postroad_actors::{
    problem::Problem,
    relays::status::{Relay, RelayState},
};
use postroad_cluster::{
    limits::{POLICY_STALE_AFTER, REASON_BYTES_MAX},
    printable::{shortened, some},
    relays::session::failure::SessionFailure,
};
use postroad_core::time::WallTime;
use postroad_host::output::format::duration;

use crate::model::{
    incidents,
    node_stats::NodeStats,
    overview::{NodeCard, Overview},
};

pub(super) enum Finding {
    Ok,
    /// Only the relay would know, and it is not responding.
    Unknown,
    Failed {
        found: String,
        advice: String,
    },
}

fn failed(found: impl Into<String>, advice: impl Into<String>) -> Finding {
    // A finding may quote another node.
    Finding::Failed { found: shortened(&found.into(), 2 * REASON_BYTES_MAX), advice: advice.into() }
}

type RelayCheck = fn(&RelayFacts<'_>) -> Finding;

/// The checks in dependency order. Each depends on the previous check.
pub(super) const CHECKS: [(&str, RelayCheck); 7] = [
    ("relay process", process),
    ("identity", identity),
    ("authorization", authorization),
    ("advertised address", address),
    ("listener", listener),
    ("policy freshness", policy),
    ("reachability", reachability),
];

pub(super) struct RelayFacts<'a> {
    pub(super) relay: &'a Relay,
    /// The relay's latest report about itself.
    own: Option<&'a NodeStats>,
    /// Whether it failed to respond to a request, or is not reporting to the leader.
    is_unresponsive: bool,
    /// How many other nodes have a session with it.
    reached_by: usize,
    /// The nodes whose session with it is down, each with the reason.
    missed_by: Vec<(&'a str, &'a str)>,
    /// The problem that is reported if the relay trusts none of the control nodes.
    trust_problem: Option<&'a Problem>,
    /// The problem that is reported if its worker keeps exiting.
    restarts: Option<&'a Problem>,
    /// Without a leader, no node can be enrolled.
    has_leader: bool,
    now: WallTime,
}

/// An older response cannot be from the request for this page.
const STALE_RESPONSE_MS: u64 = 5_000;

fn restarts<'a>(overview: &'a Overview, node: &str) -> Option<&'a Problem> {
    let is_its = |problem: &&Problem| problem.code == "WORKER_RESTARTS" && problem.name() == node;
    overview.problems.iter().find(is_its)
}

impl<'a> RelayFacts<'a> {
    pub(super) fn new(overview: &'a Overview, relay: &'a Relay) -> Self {
        let card = overview.cards.iter().find(|card| card.id == relay.id);
        let node_stats = || overview.cards.iter().filter_map(|card| Some((card, card.current()?)));
        let sessions = node_stats().filter(|(card, _)| card.id != relay.id).filter_map(|(card, stats)| {
            Some((card.name.as_str(), stats.ways.iter().find(|session| session.relay == relay.id)?))
        });
        let (up, down): (Vec<_>, Vec<_>) = sessions.partition(|(_, session)| session.up);
        // A card keeps its last response until the next request times out, and nodes are only polled while someone is
        // looking.
        let is_lost = overview
            .problems
            .iter()
            .any(|problem| incidents::is_loss(problem) && incidents::name(problem) == relay.name);
        let is_old = |card: &NodeCard| card.heard.age_ms.is_some_and(|ms| ms > STALE_RESPONSE_MS);
        let is_gone = is_lost && card.is_some_and(is_old);
        Self {
            relay,
            own: card.and_then(|card| card.current()).filter(|_| !is_gone),
            is_unresponsive: is_gone || card.is_some_and(NodeCard::silent) || relay.connected == Some(false),
            reached_by: up.len(),
            // A worker that just started has no sessions yet, regardless of the network.
            missed_by: down
                .iter()
                .filter(|(node, _)| restarts(overview, node).is_none())
                .map(|(node, session)| (*node, session.last_error.as_deref().unwrap_or("being dialled")))
                .collect(),
            trust_problem: overview
                .problems
                .iter()
                .find(|problem| problem.code == "RELAY_DISTRUSTS_CLUSTER" && problem.name() == relay.name),
            restarts: restarts(overview, &relay.name),
            has_leader: overview.problems.iter().all(|problem| problem.code != "CONTROL_NO_LEADER"),
            now: overview.now,
        }
    }

    /// The first session failure reason that matches `is_meant`. Returns `None` if any node reaches the relay, because
    /// the fault is then elsewhere.
    fn all_fail_with(&self, is_meant: fn(SessionFailure<'a>) -> bool) -> Option<&'a str> {
        let mut reasons = self.missed_by.iter().map(|(_, reason)| *reason).filter(|_| self.reached_by == 0);
        reasons.find(|reason| is_meant(SessionFailure(reason)))
    }

    /// The relay's own problem with this code.
    fn problem(&self, code: &str) -> Option<Finding> {
        let problem = self.own?.alerts.iter().find(|problem| problem.code == code)?;
        Some(failed(&problem.message, shortened(&problem.hint, 2 * REASON_BYTES_MAX)))
    }

    /// The result of a check that found nothing. It passes if the relay responds or serves nodes, and is otherwise
    /// unknown.
    const fn passed(&self) -> Finding {
        if self.own.is_some() || self.reached_by > 0 { Finding::Ok } else { Finding::Unknown }
    }

    /// Advice on how to give the relay an identity that the cluster accepts again (RP-56).
    fn new_identity(&self) -> String {
        let name = &self.relay.name;
        if !self.has_leader {
            return "Restore the control plane's quorum first so that it can elect a leader, then check again"
                .to_owned();
        }
        if self.relay.local {
            return format!(
                "Re-enroll it, which keeps its name and its place in the cluster: postroad node re-enroll {name}"
            );
        }
        format!("Re-enroll it, which keeps its name and its place in the cluster: postroad relay re-enroll {name}")
    }
}

fn process(facts: &RelayFacts<'_>) -> Finding {
    if let Some(problem) = facts.restarts {
        return failed(&problem.message, shortened(&problem.hint, 2 * REASON_BYTES_MAX));
    }
    // A relay that rejects a handshake is at least running.
    let is_responding = facts.reached_by > 0 || facts.all_fail_with(SessionFailure::is_refusal).is_some();
    match facts.own {
        Some(_) => facts.problem("ACTOR_DOWN").unwrap_or(Finding::Ok),
        None if is_responding => Finding::Ok,
        None if facts.is_unresponsive => {
            // Re-enrolling requires a leader. Without one, the step about the lost quorum covers lost hosts.
            let advice = if facts.has_leader {
                format!("On its host, run: postroad status. If its disk is lost: {}", facts.new_identity())
            } else {
                "On its host, run: postroad status".to_owned()
            };
            failed("no node can reach it, so its process or host is down or disconnected", advice)
        }
        None => Finding::Unknown,
    }
}

fn identity(facts: &RelayFacts<'_>) -> Finding {
    let renewals = facts.own.map(|own| &own.watch);
    let is_expired = renewals.is_some_and(|renewals| renewals.certificate_expires <= facts.now);
    let failure = renewals.and_then(|renewals| renewals.certificate_failure.as_deref());
    if is_expired || failure.is_some() {
        let what = if is_expired { "has expired" } else { "was not renewed" };
        let why = failure.map_or_default(|failure| format!(": {failure}"));
        let advice = format!("Renew it: postroad relay renew-certificate {}", facts.relay.name);
        return failed(format!("its certificate {what}{why}"), advice);
    }
    match facts.all_fail_with(SessionFailure::is_of_identity) {
        Some(reason) if facts.trust_problem.is_none() => {
            failed(format!("nodes reject its identity: {reason}"), facts.new_identity())
        }
        _ => facts.problem("STORE_UNWRITABLE").unwrap_or_else(|| facts.passed()),
    }
}

fn authorization(facts: &RelayFacts<'_>) -> Finding {
    if let Some(problem) = facts.trust_problem {
        return failed("it does not trust any of the cluster's policy signing keys", &problem.hint);
    }
    match facts.all_fail_with(SessionFailure::is_of_authorization) {
        Some(reason) => failed(
            format!("it rejects all nodes: {reason}"),
            "Check that it can reach a control node to fetch its policy",
        ),
        None => facts.problem("SNAPSHOT_REFUSED").unwrap_or_else(|| facts.passed()),
    }
}

fn address(facts: &RelayFacts<'_>) -> Finding {
    let is_missed = facts.relay.state == RelayState::Pending || facts.reached_by == 0 && !facts.missed_by.is_empty();
    if let Some(finding) = facts.problem("CONFIGURATION_REFUSED") {
        return finding;
    }
    if !is_missed || facts.own.is_none() {
        return facts.passed();
    }
    let reason = facts.missed_by.first().map_or_default(|(_, reason)| format!(": {reason}"));
    failed(
        format!("it is running, but nodes cannot reach {}{reason}", facts.relay.address),
        "Check relay.advertised and its DNS name, listen.relay, the port forward, and the firewall for UDP and TCP",
    )
}

fn listener(facts: &RelayFacts<'_>) -> Finding {
    match facts.own.map(|own| own.relay.as_ref().map(|service| service.tcp_failure.as_deref())) {
        Some(None) => {
            failed("its relay service is not running", "Check listen.relay on its host, and restart the node")
        }
        Some(Some(Some(reason))) => failed(
            format!("it is not listening on TCP: {reason}"),
            "Free the TCP port; the relay retries automatically",
        ),
        _ => facts.passed(),
    }
}

fn policy(facts: &RelayFacts<'_>) -> Finding {
    let advice = "Check that it can reach a control node and that there is a leader: postroad control list";
    let Some(own) = facts.own else {
        let is_cut_off = facts.is_unresponsive && facts.reached_by > 0;
        let found = "it cannot reach the control nodes, and is serving nodes with its last policy";
        return if is_cut_off { failed(found, advice) } else { Finding::Unknown };
    };
    let Some((issued, ends)) = own.watch.snapshot_issued.zip(own.watch.lease_ends) else {
        return failed("it has no policy yet", advice);
    };
    let age = facts.now.since(issued);
    let left = ends.since(facts.now);
    if left.is_zero() {
        failed("it rejects new connections, because its policy has expired", advice)
    } else if age >= POLICY_STALE_AFTER {
        failed(format!("its policy is {} old and expires in {}", duration(age), duration(left)), advice)
    } else {
        Finding::Ok
    }
}

fn reachability(facts: &RelayFacts<'_>) -> Finding {
    let Some((_, reason)) = facts.missed_by.first() else { return Finding::Ok };
    let nodes = some(facts.missed_by.iter().map(|(node, _)| node));
    failed(
        format!("it is unreachable from {nodes}: {reason}"),
        format!(
            "Fix the routing, DNS, firewall or NAT between those nodes and {}. Do not change any identities",
            facts.relay.address
        ),
    )
}
