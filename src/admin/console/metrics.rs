//! Exports a node's metrics in the Prometheus text format. They follow its naming conventions, use base units, and have
//! few labels.

pub mod summary;
mod totals;

use std::collections::BTreeMap;

use postroad_actors::workload::routing::requests::{REQUEST_BOUNDS_MS, RequestCounts};
use postroad_cluster::{
    health::{limits::PROBE_BOUNDS_MS, prober::Prober},
    id::Name,
    vote::Verdict,
    workload::view::ReplicaUsage,
};
use postroad_host::{
    output::metrics::Text,
    system::{handover::worker, logging},
};
use postroad_runtime::inspect::{ActorRow, Status};

use self::totals::ActorCounts;
pub use self::totals::Totals;
use crate::model::node_stats::NodeStats;

/// A node's data about health-checked servers.
#[derive(Debug, Default)]
pub struct Servers<'a> {
    /// The cluster's verdicts. Only available on control nodes.
    pub verdicts: BTreeMap<Name, Option<Verdict>>,
    /// The node's own probes.
    pub probes: Option<&'a Prober>,
}

/// A node's data about workloads.
#[derive(Debug, Default)]
pub struct Workloads {
    /// The workloads that the node may run, each with the resource usage of its local replica, if there is one.
    pub replicas: BTreeMap<Name, Option<ReplicaUsage>>,
    /// The HTTP requests that the node has proxied.
    pub requests: RequestCounts,
    /// The expiry of the certificate that the node serves for each host name, as a Unix time in seconds.
    pub certificates: BTreeMap<String, u64>,
}

/// Renders a node's metrics. Actors are aggregated by behavior, because a label per path would mean thousands of
/// series.
pub fn text(
    stats: &NodeStats,
    rows: &[ActorRow],
    known: &Servers<'_>,
    workload_metrics: &Workloads,
    totals: &mut Totals,
) -> String {
    totals.add(rows, &stats.circuits);
    let mut text = Text(String::new());
    let severity = ["ok", "at risk", "degraded", "failing"];
    let mut family = text.family(
        "postroad_severity",
        "gauge",
        "The severity of the worst problem: 1 for the current severity, 0 for the others.",
    );
    for word in severity {
        family.value(&[("severity", word)], u8::from(word == stats.severity.as_str()));
    }
    text.family("postroad_build_info", "gauge", "This node's release, in the `version` label. Always 1.")
        .value(&[("version", &stats.version)], 1);
    text.gauge("postroad_format_level", "The cluster's format level, as last seen by this node.", stats.level.0);
    let help = "Worker processes that exited without a handover since the node's service started.";
    text.counter("postroad_worker_restarts_total", help, worker::report().map_or(0, |report| report.restarts));
    let help = "Log lines that this worker has dropped, because the log's destination was too slow or failed.";
    text.counter("postroad_log_lines_dropped_total", help, logging::dropped_lines());
    text.gauge("postroad_problems", "Number of problems known to this node.", stats.problems);
    text.gauge("postroad_flows", "Open connections (flows) of links and workloads at this node.", stats.flows.open);
    text.counter("postroad_flows_ended_total", "Flows that have closed at this node.", stats.flows.ended);
    refusals(&mut text, stats);
    stalls(&mut text, stats);
    lanes(&mut text, stats);
    sessions(&mut text, stats);
    moves(&mut text, totals);
    relay(&mut text, stats);
    watch(&mut text, stats);
    servers(&mut text, known);
    replicas(&mut text, &workload_metrics.replicas);
    requests(&mut text, &workload_metrics.requests);
    certificates(&mut text, &workload_metrics.certificates);
    actors(&mut text, rows, &totals.behaviors);
    text.0
}

fn certificates(text: &mut Text, expiries: &BTreeMap<String, u64>) {
    let help = "Expiry time of the certificate that this ingress serves for a host name.";
    let mut family = text.family("postroad_http_certificate_expires_timestamp_seconds", "gauge", help);
    for (host, seconds) in expiries {
        family.value(&[("host", host)], seconds);
    }
}

fn requests(text: &mut Text, requests: &RequestCounts) {
    let help = "HTTP requests that this ingress has handled, by workload, replica node and status class.";
    let mut family = text.family("postroad_http_requests_total", "counter", help);
    for ((workload, node, class), count) in &requests.answered {
        let class = format!("{class}xx");
        family.value(&[("workload", workload.as_str()), ("node", node), ("code", &class)], count);
    }
    let help = "Time from an HTTP request to the start of its response.";
    let mut family = text.family("postroad_http_request_seconds", "histogram", help);
    for (workload, took) in &requests.took {
        let labels = [("workload", workload.as_str())];
        family.histogram(&labels, &took.within_ms(&REQUEST_BOUNDS_MS), took.count(), took.sum().as_secs_f64());
    }
}

fn replicas(text: &mut Text, replicas: &BTreeMap<Name, Option<ReplicaUsage>>) {
    let help = "Whether a replica of the workload runs on this node.";
    let mut family = text.family("postroad_workload_running", "gauge", help);
    for (workload, used) in replicas {
        family.value(&[("workload", workload.as_str())], u8::from(used.is_some()));
    }
    let running = || replicas.iter().filter_map(|(workload, used)| Some((workload, (*used)?)));
    let mut figure = |name, kind, help, value: fn(ReplicaUsage) -> Option<f64>| {
        let mut family = text.family(name, kind, help);
        for (workload, value) in running().filter_map(|(workload, used)| Some((workload, value(used)?))) {
            family.value(&[("workload", workload.as_str())], value);
        }
    };
    let help = "Memory used by the replica on this node.";
    figure("postroad_workload_memory_bytes", "gauge", help, |used| Some(used.memory_bytes? as f64));
    let help = "CPU time used by the replica on this node since it started.";
    figure("postroad_workload_cpu_seconds_total", "counter", help, |used| Some(used.cpu_ms? as f64 / 1_000.0));
    let help = "Replicas that this node has started.";
    figure("postroad_workload_starts_total", "counter", help, |used| Some(f64::from(used.starts)));
}

fn refusals(text: &mut Text, stats: &NodeStats) {
    let help = "Connections refused at this node, by its end of the link (consumer or target) and reason code.";
    let mut family = text.family("postroad_tunnels_refused_total", "counter", help);
    for (end, reasons) in &stats.flows.refused_by_reason {
        for (reason, count) in reasons {
            family.value(&[("end", end), ("reason", reason)], count);
        }
    }
}

fn stalls(text: &mut Text, stats: &NodeStats) {
    let help = "Bytes that this node buffers for slow readers and for incomplete HTTP requests.";
    text.gauge("postroad_flow_buffered_bytes", help, stats.flows.buffered_bytes);
    let help = "How long connections stalled after losing their relay or lane, by cause.";
    let mut family = text.family("postroad_flow_stall_seconds", "histogram", help);
    for stall in &stats.flows.stalls {
        family.histogram(&[("cause", &stall.cause)], &stall.within_ms, stall.count, stall.sum_us as f64 / 1e6);
    }
}

fn lanes(text: &mut Text, stats: &NodeStats) {
    let lanes = &stats.flows.lanes;
    text.gauge("postroad_lanes", "Open lanes (TCP connections for bulk transfers) of this node.", lanes.open);
    text.gauge("postroad_lane_memory_bytes", "Memory that the open lanes of this node may use.", lanes.memory_bytes);
    let mut family =
        text.family("postroad_lane_bytes_total", "counter", "Bytes that this node has sent and received over lanes.");
    family.value(&[("direction", "sent")], lanes.sent_bytes);
    family.value(&[("direction", "received")], lanes.received_bytes);
    let mut family =
        text.family("postroad_lanes_ended_total", "counter", "Lanes that this node has closed, by reason.");
    for (reason, count) in &lanes.ended {
        family.value(&[("reason", reason)], count);
    }
}

fn sessions(text: &mut Text, stats: &NodeStats) {
    let mut family = text.family("postroad_session_up", "gauge", "Whether the session with a relay is established.");
    for session in &stats.ways {
        family.value(&[("relay", &session.relay.to_string())], u8::from(session.up));
    }
    let help = "Whether packets to a relay travel over TCP because UDP gets no response.";
    let mut family = text.family("postroad_session_over_tcp", "gauge", help);
    for session in &stats.ways {
        family.value(&[("relay", &session.relay.to_string())], u8::from(session.over_tcp));
    }
    let mut family =
        text.family("postroad_session_round_trip_seconds", "gauge", "The last round-trip time to a relay.");
    for session in &stats.ways {
        if let Some(us) = session.round_trip_us {
            family.value(&[("relay", &session.relay.to_string())], us as f64 / 1e6);
        }
    }
    let mut flows: BTreeMap<String, u64> = BTreeMap::new();
    for circuit in &stats.circuits {
        if let Some(relay) = circuit.relay {
            *flows.entry(relay.to_string()).or_default() += circuit.flows;
        }
    }
    let mut family =
        text.family("postroad_relay_flows", "gauge", "Open connections of this node, by the relay that carries them.");
    for (relay, flows) in flows {
        family.value(&[("relay", &relay)], flows);
    }
}

fn moves(text: &mut Text, totals: &Totals) {
    let help =
        "Times that a circuit to a peer has changed its relay. A new circuit reuses the lowest free circuit label.";
    let mut family = text.family("postroad_circuit_moves_total", "counter", help);
    for (peer, slots) in &totals.slots {
        for (number, slot) in slots.iter().enumerate() {
            family.value(&[("peer", &peer.to_string()), ("circuit", &number.to_string())], slot.moves);
        }
    }
}

fn relay(text: &mut Text, stats: &NodeStats) {
    let Some(relay) = &stats.relay else { return };
    text.gauge("postroad_relay_sessions", "Sessions at this relay.", relay.sessions);
    text.gauge("postroad_relay_nodes_over_tcp", "Nodes whose packets reach this relay over TCP.", relay.over_tcp);
    text.gauge("postroad_relay_registrations", "Endpoints registered at this relay.", relay.registrations);
    text.gauge("postroad_relay_lanes", "Open lanes of this relay.", relay.lanes);
    text.gauge("postroad_relay_channels", "Open channels of this relay.", relay.channels);
    text.counter(
        "postroad_relay_admissions_total",
        "Tunnels that this relay has admitted, including those requested in advance.",
        relay.admitted,
    );
    text.counter("postroad_relay_packets_total", "Packets that this relay has forwarded.", relay.packets);
    text.counter("postroad_relay_bytes_total", "Bytes that this relay has forwarded.", relay.bytes);
    let help = "Sessions opened by nodes that reconnected to this relay.";
    text.counter("postroad_relay_reconnects_total", help, relay.reconnects.unwrap_or_default());
    if let Some(bytes) = relay.memory_bytes {
        text.gauge("postroad_relay_memory_bytes", "Resident memory of this relay's worker.", bytes);
    }
    let mut family =
        text.family("postroad_relay_refusals_total", "counter", "Requests that this relay has rejected, by reason.");
    for (reason, count) in &relay.refused {
        family.value(&[("reason", reason)], count);
    }
}

fn watch(text: &mut Text, stats: &NodeStats) {
    let seconds = |at: postroad_core::time::WallTime| at.0 as f64 / 1e3;
    let watch = &stats.watch;
    let expires = seconds(watch.certificate_expires);
    text.gauge("postroad_certificate_expires_timestamp_seconds", "When the node's certificate expires.", expires);
    if let Some(ends) = watch.lease_ends {
        text.gauge(
            "postroad_policy_lease_ends_timestamp_seconds",
            "When the node's policy lease expires.",
            seconds(ends),
        );
    }
    if let Some(version) = watch.snapshot {
        text.gauge(
            "postroad_policy_version",
            "The version of the cluster configuration (snapshot) that the node has applied.",
            version,
        );
    }
}

fn servers(text: &mut Text, known: &Servers<'_>) {
    let help = "Whether the cluster routes new connections to a server. Control nodes only.";
    let mut family = text.family("postroad_server_reachable", "gauge", help);
    for (server, verdict) in &known.verdicts {
        family.value(&[("server", server.as_str())], u8::from(verdict.is_none()));
    }
    let probed = || known.probes.iter().flat_map(|prober| &prober.servers);
    let help = "This node's probes of a server, by their outcome.";
    let mut family = text.family("postroad_knocks_total", "counter", help);
    for (server, probes) in probed() {
        let reached = probes.took.count();
        for (outcome, count) in [("reached", reached), ("failed", probes.count.saturating_sub(reached))] {
            family.value(&[("server", server.as_str()), ("outcome", outcome)], count);
        }
    }
    let help = "The duration of each step in this node's successful probes, by server and step.";
    let mut family = text.family("postroad_knock_seconds", "histogram", help);
    for (server, probes) in probed() {
        for (step, took) in &probes.steps {
            let labels = [("server", server.as_str()), ("step", step.as_str())];
            family.histogram(&labels, &took.within_ms(&PROBE_BOUNDS_MS), took.count(), took.sum().as_secs_f64());
        }
    }
}

fn actors(text: &mut Text, rows: &[ActorRow], behaviors: &BTreeMap<String, ActorCounts>) {
    let mut gauge = |name, help, figure: fn(&ActorRow) -> usize| {
        let mut family = text.family(name, "gauge", help);
        for behavior in behaviors.keys() {
            let sum: usize = rows.iter().filter(|row| row.kind == *behavior).map(figure).sum();
            family.value(&[("behavior", behavior)], sum);
        }
    };
    let down = |row: &ActorRow| usize::from(matches!(row.status, Status::Restarting | Status::Failed));
    gauge("postroad_actors", "Number of actors on the node.", |_| 1);
    gauge("postroad_actors_down", "Actors that have failed and have not been restarted yet.", down);
    gauge("postroad_mailbox_depth", "Events waiting in the mailboxes of actors.", |row| row.depth);
    let mut counter = |name, help, figure: fn(&ActorCounts) -> u64| {
        let mut family = text.family(name, "counter", help);
        for (behavior, counts) in behaviors {
            family.value(&[("behavior", behavior)], figure(counts));
        }
    };
    counter("postroad_actor_turns_total", "Events that actors have handled.", |counts| counts.turns);
    counter("postroad_actor_restarts_total", "Times that an actor has been restarted.", |counts| counts.restarts);
    counter("postroad_mailbox_refused_total", "Events rejected by full mailboxes.", |counts| counts.refused);
}

#[cfg(test)]
mod tests {
    use postroad_actors::relays::status::{Flows, Stall};
    use std::time::Duration;

    use postroad_actors::workload::routing::requests::HttpRequests;
    use postroad_cluster::{
        health::{
            prober::{Event, ProbeSuccess},
            server::ProbeSpec,
            view::{HealthView, ProbeError, ProbeStep, Target},
        },
        id::{NodeId, Version},
        media::view::BalancerReport,
    };
    use postroad_core::{
        behavior::{Behavior as _, Turn},
        time::{MonotonicTime, WallTime},
    };

    use super::*;
    use crate::model::node_stats::CircuitStats;

    /// Checks the rules of the Prometheus linter: a metric's name must match its type.
    #[test]
    fn names_follow_the_conventions() {
        let card = crate::model::fleet_checks::tests::card("web", 0);
        let mut stats = card.heard.stats.unwrap();
        stats.flows = counted();
        let prober = prober();
        let media = BalancerReport { version: Some(Version(1)), age_ms: Some(1), ..BalancerReport::default() };
        let text = text(&stats, &[], &known(&prober), &of_workloads(), &mut Totals::default())
            + &postroad_host::output::media::metrics(&media);
        let mut families = std::collections::BTreeSet::new();
        let lines: Vec<&str> = text.lines().collect();
        for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.starts_with("# HELP ")) {
            let mut words = line.split(' ').skip(2);
            let name = words.next().unwrap();
            assert!(words.next().is_some() && line.ends_with('.'), "{line}");
            let kind = lines[index + 1].strip_prefix(&format!("# TYPE {name} ")).unwrap_or_else(|| panic!("{line}"));
            assert!(families.insert(name), "{name} twice");
            assert!(
                name.starts_with("postroad_") && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'),
                "{name}"
            );
            assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
            for unit in ["_ms", "_us", "_millis", "_kb", "_minutes", "_percent", "_count", "_gauge"] {
                assert!(!name.contains(unit), "{name} does not use a base unit");
            }
        }
        let figures = lines.iter().filter(|line| !line.starts_with('#'));
        for line in figures {
            let (name, value) = line.rsplit_once(' ').unwrap();
            let name = name.split('{').next().unwrap();
            let is_histogram_part = || {
                let part = ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
                part.is_some_and(|family| text.contains(&format!("# TYPE {family} histogram\n")))
            };
            assert!(families.contains(name) || is_histogram_part(), "{line}");
            assert!(value.parse::<f64>().is_ok(), "{line}");
        }
        assert!(families.len() > 15, "{families:?}");
    }

    /// A node that has probed a server three times and reached it twice.
    fn prober() -> Prober {
        let mut prober = Prober::new(1);
        let turn = Turn { now: MonotonicTime::default(), wall: WallTime(0), random: 1 };
        let server: Name = "fra-1".parse().unwrap();
        let target = Target {
            changed: Version(1),
            address: "192.0.2.1:443".to_owned(),
            probe: ProbeSpec::default(),
            is_own: false,
            front: None,
        };
        let view =
            HealthView { period_seconds: 30, targets: [(server.clone(), target)].into(), ..HealthView::default() };
        prober.on(turn, Event::View { view }, &mut Vec::new());
        let reached = |us| Ok(ProbeSuccess { steps_us: [(ProbeStep::Connect, us)].into(), ..ProbeSuccess::default() });
        let failed = Err(ProbeError { step: ProbeStep::Connect, detail: "refused".to_owned() });
        for outcome in [reached(1_500), failed, reached(60_000)] {
            let event = Event::Probed { server: server.clone(), changed: Version(1), outcome };
            prober.on(turn, event, &mut Vec::new());
        }
        prober
    }

    fn known(prober: &Prober) -> Servers<'_> {
        let verdicts = [("fra-1", None), ("fra-2", Some(Verdict::Unreachable))];
        let verdicts = verdicts.map(|(name, verdict)| (name.parse().unwrap(), verdict)).into();
        Servers { verdicts, probes: Some(prober) }
    }

    fn of_workloads() -> Workloads {
        let used = ReplicaUsage { memory_bytes: Some(4_096), cpu_ms: Some(1_500), cpu_percent: None, starts: 2 };
        let replicas = [("api", Some(used)), ("mail", None)].map(|(name, used)| (name.parse().unwrap(), used)).into();
        let requests = HttpRequests::default();
        requests.count(&"api".parse().unwrap(), "web-1", 204, Duration::from_millis(20));
        Workloads { replicas, requests: requests.counts(), certificates: [("a.test".to_owned(), 7)].into() }
    }

    #[test]
    fn exports_server_and_workload_metrics() {
        let card = crate::model::fleet_checks::tests::card("web", 0);
        let text = text(&card.heard.stats.unwrap(), &[], &known(&prober()), &of_workloads(), &mut Totals::default());
        for line in [
            "postroad_server_reachable{server=\"fra-1\"} 1",
            "postroad_server_reachable{server=\"fra-2\"} 0",
            "postroad_workload_running{workload=\"api\"} 1",
            "postroad_workload_running{workload=\"mail\"} 0",
            "postroad_http_requests_total{workload=\"api\",node=\"web-1\",code=\"2xx\"} 1",
            "postroad_http_request_seconds_bucket{workload=\"api\",le=\"0.025\"} 1",
            "postroad_http_certificate_expires_timestamp_seconds{host=\"a.test\"} 7",
            "postroad_workload_memory_bytes{workload=\"api\"} 4096",
            "postroad_workload_cpu_seconds_total{workload=\"api\"} 1.5",
            "postroad_workload_starts_total{workload=\"api\"} 2",
            "postroad_knocks_total{server=\"fra-1\",outcome=\"reached\"} 2",
            "postroad_knocks_total{server=\"fra-1\",outcome=\"failed\"} 1",
            "postroad_knock_seconds_bucket{server=\"fra-1\",step=\"connect\",le=\"0.001\"} 0",
            "postroad_knock_seconds_bucket{server=\"fra-1\",step=\"connect\",le=\"0.002\"} 1",
            "postroad_knock_seconds_bucket{server=\"fra-1\",step=\"connect\",le=\"+Inf\"} 2",
            "postroad_knock_seconds_sum{server=\"fra-1\",step=\"connect\"} 0.0615",
            "postroad_knock_seconds_count{server=\"fra-1\",step=\"connect\"} 2",
        ] {
            assert!(text.lines().any(|written| written == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn counters_never_decrease_and_new_circuits_add_no_series() {
        let actor = |&(path, handled): &(&str, u64)| ActorRow {
            path: path.into(),
            kind: "peer".into(),
            status: Status::Restarting,
            supervisor: None,
            children: 0,
            depth: 0,
            wait_p99_us: 0,
            rate: 0.0,
            busy_share: 0.0,
            busy_for_ms: None,
            restarts: 1,
            refused: 0,
            handled,
        };
        let circuit = |&(circuit, moves): &(u64, u64)| CircuitStats {
            peer: NodeId(7),
            circuit,
            relay: None,
            choice: String::new(),
            moves,
            move_reason: None,
            stranded: false,
            bytes: 0,
            flows: 0,
            channels: Vec::new(),
        };
        let mut stats = crate::model::fleet_checks::tests::card("web", 0).heard.stats.unwrap();
        let mut totals = Totals::default();
        // Each row is one scrape: the actors' turns, the circuits' moves, and the expected turns, restarts and moves.
        for (actors, circuits, turns, restarts, moves) in [
            (&[("a", 10), ("b", 5)][..], &[(900, 2), (901, 1)][..], 15, 2, [2, 1]),
            (&[("b", 6)], &[(901, 3)], 16, 2, [2, 3]),
            (&[("b", 2)], &[(901, 3), (55, 1)], 18, 3, [3, 3]),
            (&[], &[], 18, 3, [3, 3]),
            (&[("a", 20)], &[(77, 4)], 38, 4, [7, 3]),
        ] {
            stats.circuits = circuits.iter().map(circuit).collect();
            let rows: Vec<_> = actors.iter().map(actor).collect();
            let text = text(&stats, &rows, &Servers::default(), &Workloads::default(), &mut totals);
            let values = |name: &str| -> Vec<u64> {
                let series = text.lines().filter(|line| line.starts_with(name));
                series.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
            };
            assert_eq!(values("postroad_actor_turns_total{behavior=\"peer\"}"), [turns]);
            assert_eq!(values("postroad_actor_restarts_total{"), [restarts]);
            assert_eq!(values("postroad_actors{"), [rows.len() as u64]);
            assert_eq!(values("postroad_circuit_moves_total{"), moves);
            assert!(text.contains(",circuit=\"0\"}") && text.contains(",circuit=\"1\"}"), "{text}");
        }
    }

    fn counted() -> Flows {
        let by_reason = BTreeMap::from([("RELAY_DRAINING".to_owned(), 3), ("PATH_ABSENT".to_owned(), 1)]);
        let within_ms = BTreeMap::from([(75, 0), (150, 2)]);
        Flows {
            refused: 4,
            refused_by_reason: BTreeMap::from([("consumer".to_owned(), by_reason)]),
            stalls: vec![Stall { cause: "ack-timeout".to_owned(), count: 3, sum_us: 500_250, within_ms }],
            ..Flows::default()
        }
    }

    #[test]
    fn rejections_have_reason_label_and_stalls_are_a_histogram() {
        let card = crate::model::fleet_checks::tests::card("web", 0);
        let text = text(
            &NodeStats { flows: counted(), ..card.heard.stats.unwrap() },
            &[],
            &Servers::default(),
            &of_workloads(),
            &mut Totals::default(),
        );
        for line in [
            "postroad_tunnels_refused_total{end=\"consumer\",reason=\"RELAY_DRAINING\"} 3",
            "# TYPE postroad_flow_stall_seconds histogram",
            "postroad_flow_stall_seconds_bucket{cause=\"ack-timeout\",le=\"0.075\"} 0",
            "postroad_flow_stall_seconds_bucket{cause=\"ack-timeout\",le=\"0.15\"} 2",
            "postroad_flow_stall_seconds_bucket{cause=\"ack-timeout\",le=\"+Inf\"} 3",
            "postroad_flow_stall_seconds_sum{cause=\"ack-timeout\"} 0.50025",
            "postroad_flow_stall_seconds_count{cause=\"ack-timeout\"} 3",
        ] {
            assert!(text.lines().any(|written| written == line), "{line} is not in\n{text}");
        }
    }
}
