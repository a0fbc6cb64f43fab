//! Generates `docs/reference/metrics.md` from the real metrics output of a node that uses every capability.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_actors::{
    relays::status::{Flows, RelayService, Stall},
    workload::routing::requests::HttpRequests,
};
use postroad_admin::{
    api::compat,
    console::metrics::{
        self, Servers, Totals, Workloads,
        summary::{Leadership, ReplicaCounts, Summary},
    },
};
use postroad_cluster::{
    health::{
        prober::{Event, ProbeSuccess, Prober},
        server::ProbeSpec,
        view::{HealthView, ProbeStep, Target},
    },
    id::{Name, NodeId, Version},
    media::view::BalancerReport,
    workload::{rollout::RolloutState, view::ReplicaUsage},
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::{MonotonicTime, WallTime},
};
use postroad_test_support::source;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::page::{Page, prose, sources};

/// Each section with its introduction and its metric name prefixes, in which `postroad_` may be omitted. The first
/// match wins.
const SECTIONS: [(&str, &str, &[&str]); 9] = [
    (
        "Status",
        "Every node exports these metrics.",
        &["severity", "health", "problem", "tolerated", "build", "format", "worker", "log"],
    ),
    (
        "Control plane",
        "The leader and term metrics are exported only by control nodes.",
        &["control", "policy", "certificate"],
    ),
    (
        "Links",
        "A flow is one application connection, and is counted by the nodes at both ends. A tunnel is the request to open a flow.",
        &["link", "flow", "tunnel", "lane", "session", "circuit", "relay_flows", "relay_info"],
    ),
    ("Relays", "Only nodes with the relay role export these metrics.", &["relay"]),
    (
        "Workloads",
        "These series appear once the node has a workload or has forwarded a request.",
        &["workload", "http", "backup"],
    ),
    ("Health checks", "These series appear once the cluster has a server to probe.", &["server", "postroad_knock"]),
    (
        "Database balancer",
        "Each database balancer serves these metrics on its own admin port (`proxy.admin`), even when it runs inside \
         a node. In this section, *node* means a database server.",
        &["database"],
    ),
    (
        "Media balancer",
        "A node with a media balancer adds these metrics to its own. A standalone media balancer serves them on its \
         `--admin` port.",
        &["media"],
    ),
    (
        "Actors",
        "Actors are the internal components of a node. These metrics help with troubleshooting.",
        &["actor", "mailbox"],
    ),
];

const LABELS: &[(&str, &str)] = &[
    ("behavior", "The kind of actor."),
    ("cause", "Why the circuit or lane left its relay."),
    ("circuit", "The index of a circuit to a peer, starting at 0."),
    ("code", "The [problem code](errors.md#problems), or the HTTP status class, such as `2xx`."),
    ("direction", "`sent` or `received`."),
    ("end", "This node's end of the tunnel: `consumer` or `target`."),
    ("host", "The host name of an `https://` address."),
    ("link", "The name of a link."),
    ("name", "The name of a relay."),
    ("node", "The name of the node whose replica responded, or the ID of a database server."),
    ("outcome", "`reached` or `failed`."),
    ("peer", "The number of the node at the other end, such as `n7`."),
    ("port", "The write port `rw` or the read port `ro`."),
    ("reason", "The [error code](errors.md#errors) of a rejection, or why a lane was closed."),
    (
        "relay",
        "The relay's node number, such as `n3`, which `postroad_relay_info` maps to a name. For a media relay, its name.",
    ),
    ("role", "`control` or `relay`."),
    (
        "scope",
        "`cluster` for a problem in the cluster-wide status, or `node` for a problem that this node detected locally.",
    ),
    ("server", "The name of a server."),
    ("severity", "`ok`, `at risk`, `degraded` or `failing`."),
    (
        "state",
        "For a media relay: `up`, `returning`, `draining` or `down`. For a rollout: one of [its states](workloads.md#states). For `postroad_health`: a severity, with `well` for `ok`.",
    ),
    ("step", "A step of a probe, such as `connect`."),
    ("subject", "The object that a problem affects, such as `link db`."),
    ("version", "The release and its commit."),
    ("workload", "The name of a workload."),
];

/// A metric with all its series.
pub(super) struct Family {
    pub(super) name: String,
    pub(super) kind: String,
    /// The label names, without a histogram's `le`.
    pub(super) labels: Vec<String>,
    help: String,
    has_series: bool,
}

fn from<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap_or_else(|error| panic!("{}: {error}", std::any::type_name::<T>()))
}

fn name() -> Name {
    "x".parse().unwrap()
}

fn prober() -> Prober {
    let mut prober = Prober::new(1);
    let changed = Version(1);
    let target = Target {
        changed,
        address: "192.0.2.1:443".to_owned(),
        probe: ProbeSpec::default(),
        is_own: false,
        front: None,
    };
    let view = HealthView { period_seconds: 30, targets: [(name(), target)].into(), ..HealthView::default() };
    let outcome = Ok(ProbeSuccess { steps_us: [(ProbeStep::Connect, 1)].into(), ..ProbeSuccess::default() });
    for event in [Event::View { view }, Event::Probed { server: name(), changed, outcome }] {
        prober.on(Turn { now: MonotonicTime::default(), wall: WallTime(0), random: 1 }, event, &mut Vec::new());
    }
    prober
}

fn of_node() -> String {
    let one = || BTreeMap::from([("x".to_owned(), 1)]);
    let refused_by_reason = [("x".to_owned(), one())].into();
    let mut flows = Flows { refused_by_reason, stalls: vec![Stall::default()], ..Flows::default() };
    flows.lanes.ended = one();
    let relay = RelayService { refused: one(), memory_bytes: Some(1), ..RelayService::default() };
    let stats = from(json!({
        "id": 1, "name": "x", "roles": [], "now": 0, "version": "x", "severity": "ok", "problems": 0, "actors": 1, "down": 0,
        "restarts": 0, "depth": 0, "turns": [], "flows": flows, "relay": relay,
        "ways": [{ "relay": 2, "up": true, "round_trip_us": 1 }],
        "circuits": [
            { "peer": 3, "relay": 2, "choice": "", "moves": 0, "stranded": false, "bytes": 0, "flows": 0, "channels": [] },
        ],
        "watch": { "certificate_expires": 0, "certificate_renews": 0, "snapshot": 1, "lease_ends": 0 },
    }));
    let actor = from(json!({
        "path": "x", "kind": "x", "status": "starting", "supervisor": null, "children": 0, "depth": 0, "wait_p99_us": 0,
        "rate": 0.0, "busy_share": 0.0, "restarts": 0, "refused": 0, "handled": 0,
    }));
    let prober = prober();
    let requests = HttpRequests::default();
    requests.count(&name(), "x", 200, Duration::ZERO);
    let usage = ReplicaUsage { memory_bytes: Some(1), cpu_ms: Some(1), cpu_percent: None, starts: 1 };
    let servers = Servers { verdicts: [(name(), None)].into(), probes: Some(&prober) };
    let certificates = [("x".to_owned(), 1)].into();
    let workloads = Workloads { replicas: [(name(), Some(usage))].into(), requests: requests.counts(), certificates };
    let problem = json!({ "severity": "failing", "code": "X", "subject": "x", "since": 0, "message": "", "hint": "" });
    let summary = Summary {
        problems: vec![from(problem)],
        relay_names: [(NodeId(2), "x".to_owned())].into(),
        link_flows: one(),
        leadership: Some(Leadership { is_leader: true, term: 1 }),
        replicas: [(name(), ReplicaCounts { running: 1, healthy: 1, wanted: 1 })].into(),
        revisions: [(name(), (1, Some(RolloutState::Done)))].into(),
        copies: [(name(), from(json!({})))].into(),
        backup_ages: one(),
        ..Summary::default()
    };
    summary.text() + &metrics::text(&stats, &[actor], &servers, &workloads, &mut Totals::default())
}

fn of_balancers() -> String {
    let database = from(json!({
        "version": "x", "uptime_ms": 0, "generation": 0, "ambiguous": [], "old_write_connections": 0, "connections_max": 0,
        "ports": [{ "port": "Rw", "address": "127.0.0.1:1", "passed": 0, "refused": 0 }],
        "nodes": [{
            "node": "x", "address": "", "writable": true, "epoch": 0, "healthy": true, "connections": 0, "connections_max": 0,
            "active": 0, "lag_bytes": 0, "lag_ms": 0, "reads": true, "failures": 0, "rw": 0, "ro": 0, "score": 0,
        }],
    }));
    let relays = from(json!({ "x": { "state": "up", "reason": "" } }));
    let media = BalancerReport { version: Some(Version(1)), age_ms: Some(1), relays, ..BalancerReport::default() };
    postroad_services::balancer::exposition(&database) + &postroad_host::output::media::metrics(&media)
}

fn parse(text: &str) -> Vec<Family> {
    let mut families: Vec<Family> = Vec::new();
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            let name = name.to_owned();
            let help = help.to_owned();
            families.push(Family { name, kind: String::new(), labels: Vec::new(), help, has_series: false });
            continue;
        }
        let family = families.last_mut().expect("the metrics page should start with a HELP line");
        if line.starts_with("# TYPE ") {
            line.rsplit(' ').next().unwrap_or_default().clone_into(&mut family.kind);
        } else {
            let before_values = line.split('"').step_by(2).filter_map(|part| part.strip_suffix('='));
            let labels = before_values.filter_map(|part| part.rsplit(['{', ',']).next()).filter(|label| *label != "le");
            family.labels = labels.map(str::to_owned).collect();
            family.has_series = true;
        }
    }
    families
}

/// Every metric that a node or a balancer can have.
pub(super) fn families() -> Vec<Family> {
    let node = of_node();
    let mut former = parse(&compat::old_metrics(&node));
    for family in &mut former {
        family.help.push_str(" Earlier releases used this name, and it is kept for existing dashboards.");
    }
    parse(&node).into_iter().chain(former).chain(parse(&of_balancers())).collect()
}

fn section_of(family: &Family) -> &'static str {
    let short = family.name.trim_start_matches("postroad_");
    let is_start = |start: &&str| short.starts_with(start.trim_start_matches("postroad_"));
    let section = SECTIONS.into_iter().find(|(.., starts)| starts.iter().any(is_start));
    section.unwrap_or_else(|| panic!("add {} to SECTIONS", family.name)).0
}

#[test]
fn metrics_reference_is_up_to_date() {
    let mut families = families();
    families.sort_by(|one, other| one.name.cmp(&other.name));
    let mut page = Page::new("Metrics reference", "the metrics that Postroad exports");
    page.paragraph(
        "A node serves its metrics at `/metrics` on its console address. [Monitoring](../monitoring.md) explains how \
         to scrape them, and provides alert rules and a dashboard. Histograms have the usual `_bucket`, `_sum` and \
         `_count` series.",
    );
    page.contents(SECTIONS.into_iter().map(|(title, ..)| title).chain(["Labels"]));
    for (title, introduction, _) in SECTIONS {
        let row = |family: &Family| {
            let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
            [format!("`{}`", family.name), family.kind.clone(), labels.join(", "), prose(&family.help)]
        };
        page.heading(2, title);
        page.paragraph(introduction);
        page.table(
            ["Metric", "Type", "Labels", "Meaning"],
            families.iter().filter(|family| section_of(family) == title).map(row),
        );
    }
    let used: BTreeSet<&str> = families.iter().flat_map(|family| &family.labels).map(String::as_str).collect();
    assert_eq!(
        used,
        LABELS.iter().map(|(label, _)| *label).collect::<BTreeSet<_>>(),
        "LABELS should list exactly the labels in use"
    );
    page.heading(2, "Labels");
    page.table(["Label", "Value"], LABELS.iter().map(|(label, meaning)| [format!("`{label}`"), (*meaning).to_owned()]));
    page.hold("metrics.md");
}

#[test]
fn the_example_node_has_every_metric_with_its_labels() {
    let families = families();
    let mut missing: Vec<&str> =
        families.iter().filter(|family| !family.has_series).map(|family| family.name.as_str()).collect();
    let names_metrics = |path: &str| path.starts_with("src/") || path.starts_with("cluster/api/");
    let files = sources().iter().filter(|file| file.is_rust() && names_metrics(&file.path));
    let lines = files.flat_map(|file| &file.lines);
    let texts = lines.filter(|line| !line.test).flat_map(|line| line.raw.split('"').skip(1).step_by(2));
    let names = texts.filter(|text| text.starts_with("postroad_") && text.chars().all(source::in_word));
    missing.extend(names.filter(|name| !families.iter().any(|family| family.name == *name)));
    assert!(missing.is_empty(), "add a series for {missing:?} to the example in this file");
}
