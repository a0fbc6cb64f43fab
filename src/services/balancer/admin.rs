//! Serves a database balancer's status and metrics on its admin port (DB-41, DB-46).

use std::{fmt::Write, sync::Arc};

use postroad_actors::balancer::{
    BalancerHandle,
    status::{BalancerStatus, NodeStatus},
};
use postroad_cluster::refusal::Kind;
use postroad_host::{api::admin::AdminListener, output::errors::Failure};

/// The balancer, or the reason why it is not running. A balancer that is part of a node can start and stop at any time.
type BalancerLookup = Result<Arc<BalancerHandle>, Failure>;

/// Serves the balancer that `find` returns, until this future is dropped.
pub(super) async fn serve(listener: AdminListener, find: impl Fn() -> BalancerLookup + Clone + Send + Sync + 'static) {
    listener.serve(move || status(find()), exposition).await;
}

async fn status(found: BalancerLookup) -> Result<BalancerStatus, Failure> {
    found?.status().await.map_err(|error| Failure::new(Kind::Unreachable, error.code(), error.to_string()))
}

/// Extracts a per-node metric, if it has a value.
type NodeMetric = fn(&NodeStatus) -> Option<f64>;

/// Renders the metrics in the Prometheus text format.
pub fn exposition(status: &BalancerStatus) -> String {
    let mut text = String::new();
    let mut write_metric = |name: &str, kind: &str, help: &str, rows: &[(String, f64)]| {
        // Writing to a string does not fail.
        let _ = writeln!(text, "# HELP postroad_database_{name} {help}\n# TYPE postroad_database_{name} {kind}");
        for (labels, value) in rows {
            let _ = writeln!(text, "postroad_database_{name}{labels} {value}");
        }
    };
    let one = |value: f64| vec![(String::new(), value)];
    write_metric("uptime_seconds", "gauge", "Seconds since the balancer started.", &one(status.uptime_ms as f64 / 1e3));
    let changes = one(status.generation as f64);
    write_metric("primary_changes_total", "counter", "Number of primary changes.", &changes);
    write_metric("generation", "counter", "The older name of postroad_database_primary_changes_total.", &changes);
    write_metric("primary_known", "gauge", "1 if there is a primary.", &one(f64::from(status.primary.is_some())));
    let old = one(status.old_write_connections as f64);
    write_metric("old_write_connections", "gauge", "Write connections open to a former primary.", &old);
    for (name, help) in [
        ("passed", "Connections that the balancer has routed to a node."),
        ("refused", "Connections that were rejected because no node was available."),
    ] {
        let rows = status.ports.iter().map(|port| {
            let count = if name == "passed" { port.totals.passed } else { port.totals.refused };
            (format!("{{port=\"{}\"}}", port.port.as_str()), count as f64)
        });
        write_metric(&format!("connections_{name}_total"), "counter", help, &rows.collect::<Vec<_>>());
    }
    let nodes: [(&str, &str, &str, NodeMetric); 9] = [
        ("node_healthy", "gauge", "1 if the node is healthy.", |node| Some(f64::from(node.report.healthy))),
        ("node_reads", "gauge", "1 if the node receives read connections.", |node| Some(f64::from(node.report.reads))),
        ("node_epoch", "gauge", "The node's database epoch.", |node| Some(node.report.epoch as f64)),
        ("node_connections", "gauge", "Open connections to the node from all clients.", |node| {
            Some(node.report.connections as f64)
        }),
        ("node_connections_max", "gauge", "The maximum number of connections that the node accepts.", |node| {
            Some(node.report.connections_max as f64)
        }),
        ("node_active_sessions", "gauge", "Sessions on the node that are running a command.", |node| {
            Some(node.report.active as f64)
        }),
        ("node_score", "gauge", "Load score used to balance reads.", |node| Some(node.score as f64)),
        ("node_lag_bytes", "gauge", "Bytes behind the primary.", |node| node.report.lag_bytes.map(|lag| lag as f64)),
        ("node_lag_seconds", "gauge", "Seconds behind the primary.", |node| {
            node.report.lag_ms.map(|lag| lag as f64 / 1e3)
        }),
    ];
    for (name, kind, help, value) in nodes {
        let rows = status.nodes.iter();
        let rows = rows.filter_map(|node| Some((format!("{{node=\"{}\"}}", node.report.node), value(node)?)));
        write_metric(name, kind, help, &rows.collect::<Vec<_>>());
    }
    let open = status.nodes.iter().flat_map(|node| {
        let row = |port: &str, count: u64| (format!("{{node=\"{}\",port=\"{port}\"}}", node.report.node), count as f64);
        [row("rw", node.open.rw), row("ro", node.open.ro)]
    });
    write_metric("open_connections", "gauge", "Connections open through this balancer.", &open.collect::<Vec<_>>());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_use_prometheus_format() {
        let status = BalancerStatus {
            version: "0".into(),
            uptime_ms: 1_500,
            generation: 3,
            primary: Some("db-1".into()),
            epoch: Some(2),
            no_primary: None,
            ambiguous: vec![],
            old_write_connections: 0,
            connections_max: 10,
            ports: vec![],
            nodes: vec![],
        };
        let text = exposition(&status);
        assert!(
            text.starts_with("# HELP postroad_database_uptime_seconds Seconds since the balancer started.\n"),
            "{text}"
        );
        assert!(text.contains("\npostroad_database_uptime_seconds 1.5\n"), "{text}");
        for line in ["primary_known 1", "primary_changes_total 3", "generation 3"] {
            assert!(text.contains(&format!("\npostroad_database_{line}\n")), "{text}");
        }
    }
}
