//! Tests request tracing. Everything that a message causes carries its trace, across actors, the log and nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use postroad_cluster::command::Action;
use postroad_core::{
    context::{TraceContext, in_context},
    time::Clock as _,
    trace::TraceId,
};
use postroad_simulations::network::PathCondition;

use crate::support::{AMS, Fleet, run, seconds, until};

/// One span: the node, the component that handled the message, the message kind, and the sender.
type SpanSummary = (String, String, String, String);

impl Fleet {
    /// Every span of a trace in the whole fleet. Each node's spans are ordered by its own clock.
    fn steps(&self, trace: TraceId) -> Vec<SpanSummary> {
        let mut steps = Vec::new();
        for host in &self.world.hosts {
            let Some(node) = &host.node else { continue };
            let (turns, _) = node.registry().traced(trace, 1_000);
            let turns = turns.into_iter().map(|(path, turn)| (turn.now_ns, path.to_string(), turn.kind, turn.sender));
            let own = node.context().trace_spans.of(trace).into_iter();
            let own = own.map(|step| (step.at.0, step.place.to_owned(), step.kind, step.by.to_string()));
            let mut all: Vec<_> = turns.chain(own).collect();
            all.sort();
            let name = host.name.to_string();
            steps.extend(all.into_iter().map(|(_, place, kind, sender)| (name.clone(), place, kind, sender)));
        }
        steps
    }

    fn has(&self, trace: TraceId, node: &str, place: &str, kind: &str) -> bool {
        self.steps(trace).iter().any(|(step_node, step_place, what, _)| {
            (step_node.as_str(), step_place.as_str(), what.as_str()) == (node, place, kind)
        })
    }
}

fn operator(number: u64) -> (TraceId, TraceContext) {
    let trace = TraceId::sampled(number);
    (trace, TraceContext { trace: Some(trace), by: Some("api".into()) })
}

/// Creates a link and drains a relay, and returns the trace of each over the whole fleet.
fn followed(seed: u64) -> [Vec<SpanSummary>; 2] {
    let traced = Arc::new(Mutex::new(Vec::new()));
    let results = Arc::clone(&traced);
    run(move || async move {
        let fleet = Fleet::new(seed, PathCondition::default(), 2).await;
        let (making, context) = operator(1);
        in_context(context, fleet.world.link("cache", &[fleet.web], 7_500, fleet.db, 7_501)).await.unwrap();
        until("the consumer listens", seconds(10), || fleet.has(making, "web", "node/links/link-2", "listening")).await;
        until("a relay has registered the target", seconds(10), || {
            fleet.has(making, "fra", "node/relay", "request") || fleet.has(making, "par", "node/relay", "request")
        })
        .await;
        let relay = fleet.relays[1];
        let (draining, context) = operator(2);
        in_context(context, fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining: true }))
            .await
            .unwrap();
        until("the consumer is notified of the drain", seconds(10), || {
            fleet.node(fleet.web).relays().is_draining(fleet.id(relay))
                && fleet.has(draining, "fra", "node/relay", "policy")
        })
        .await;
        // Work in progress must finish, and requested traces must be retained long after the journals have dropped
        // them.
        tokio::time::sleep(seconds(5)).await;
        let ended = [making, draining].map(|trace| fleet.steps(trace));
        tokio::time::sleep(seconds(120)).await;
        assert_eq!(ended, [making, draining].map(|trace| fleet.steps(trace)), "finished traces must not grow");
        let now = fleet.node(AMS).context().clock.now();
        assert!(now.0 > 0);
        results.lock().unwrap().extend(ended);
    });
    let traced = Arc::try_unwrap(traced).unwrap().into_inner().unwrap();
    traced.try_into().unwrap()
}

#[test]
fn request_trace_spans_all_nodes_in_one_timeline() {
    let [making, draining] = followed(70);
    let at = |steps: &[SpanSummary], node: &str, place: &str, kind: &str, sender: &str| {
        let is = |step: &&SpanSummary| (&*step.0, &*step.1, &*step.2, &*step.3) == (node, place, kind, sender);
        assert!(steps.iter().any(|step| is(&step)), "{node} {place} {kind} from {sender} is not in {steps:#?}");
    };
    // The trace goes from the request into the log, and from there as a snapshot to the affected nodes.
    at(&making, "ams", "group", "propose link_add", "api");
    at(&making, "ams", "group", "apply link_add", "log");
    at(&making, "ams", "node/leader", "state-changed", "log");
    for node in ["web", "db"] {
        at(&making, node, "node/self", "snapshot", "n1");
    }
    at(&making, "web", "node/links", "add", "node/self");
    at(&making, "web", "node/links/link-2", "started", "node/links/link-2");
    at(&making, "web", "node/links/link-2", "listening", "node/links/link-2");
    // The target registers its endpoint at the relays, so the trace crosses a session to another node's actor.
    assert!(making.iter().any(|step| step.1 == "node/relay" && step.2 == "request" && step.3 == "n5"), "{making:#?}");
    let nodes: BTreeSet<&str> = making.iter().map(|step| &*step.0).collect();
    assert_eq!(nodes, BTreeSet::from(["ams", "db", "fra", "par", "web"]));

    at(&draining, "ams", "group", "propose relay_drain", "api");
    at(&draining, "fra", "node/self", "snapshot", "n1");
    at(&draining, "fra", "node/relay", "policy", "node/self");
    at(&draining, "web", "node/self", "snapshot", "n1");
    assert!(draining.iter().all(|step| !making.contains(step) || step.1 != "group"));
}

#[test]
fn trace_timeline_is_deterministic() {
    assert_eq!(followed(71), followed(71));
}

#[test]
fn every_message_has_a_trace_and_timers_start_new_ones() {
    run(|| async {
        let fleet = Fleet::new(72, PathCondition::default(), 1).await;
        let directory = fleet.node(fleet.web).registry();
        let mut traces: BTreeMap<TraceId, BTreeSet<String>> = BTreeMap::new();
        for view in directory.inspect() {
            for turn in directory.journal(&view.path, 256).unwrap_or_default() {
                traces.entry(turn.trace).or_default().insert(turn.kind);
            }
        }
        // Each ping starts its own trace, because work triggered by a timer is not part of an earlier trace.
        let pings = traces.values().filter(|kinds| kinds.contains("timer")).count();
        assert!(pings > 3 && traces.len() > pings, "{} traces, {pings} of timers", traces.len());
    });
}
