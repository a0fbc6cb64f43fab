//! Measures how long a client waits if the first node fails, either by refusing the connection or by dropping the
//! attempt.

use std::{
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use postroad_cluster::balancer::limits::CONNECT_TIMEOUT;
use postroad_test_support::bench::{
    figures::quantile,
    report::{Report, Table},
};
use serde_json::json;
use socket2::{Domain, Socket, Type};

use crate::{load, node::Node, tools};

/// The latency that retrying on the next node may add.
const MAX_MS: f64 = 50.0;

/// Measures `count` connections with a node that refuses, and a tenth as many with a node that drops attempts.
pub(crate) fn measure(count: u32, report: &mut Report) -> Result<(), String> {
    let output = |error: std::io::Error| error.to_string();
    let nodes = [("n1", true), ("n2", false), ("n3", false)].map(|(id, primary)| Node::start(id, primary));
    let nodes = nodes.into_iter().collect::<Result<Vec<_>, _>>().map_err(output)?;
    nodes[0].set(|state| "n2,n3".clone_into(&mut state.replicas));
    // The period is so long that no probe after the first reveals that a node refuses connections.
    let balancer = tools::balance(&nodes.iter().collect::<Vec<_>>(), 60_000);
    let until = Instant::now() + Duration::from_secs(20);
    while balancer.readers() != ["n2", "n3"] {
        if Instant::now() > until {
            return Err("n2 and n3 are not serving reads".to_owned());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let to = SocketAddr::from(([127, 0, 0, 1], balancer.ro));
    // Nodes with equal load take turns, so every second connection tries n2 first.
    let times = |count: u32| -> Result<Vec<f64>, String> {
        (0..2 * count)
            .map(|_| {
                let began = Instant::now();
                let node = load::serving_node(to, Duration::from_secs(5)).map_err(output)?;
                if node == "n3" { Ok(began.elapsed().as_secs_f64() * 1e3) } else { Err(format!("{node} answered")) }
            })
            .collect()
    };
    // The node still counts as healthy, but refuses new connections.
    nodes[1].stop_listening();
    let refused = times(count)?;
    // Nothing accepts connections and the backlog is full, so the next attempt is dropped.
    let listen_socket = Socket::new(Domain::IPV4, Type::STREAM, None).map_err(output)?;
    listen_socket.set_reuse_address(true).map_err(output)?;
    listen_socket.bind(&nodes[1].address.into()).map_err(output)?;
    listen_socket.listen(0).map_err(output)?;
    let _waits = TcpStream::connect(nodes[1].address).map_err(output)?;
    let swallowed = times(count.div_ceil(10))?;
    let mut table = Table::new(["the first node", "p50 ms", "p99 ms", "longest ms"]);
    let limit_ms = CONNECT_TIMEOUT.as_millis() as f64;
    for (name, found, goal) in [("refuses", &refused, MAX_MS), ("drops", &swallowed, limit_ms + MAX_MS)] {
        let cells = [0.5, 0.99, 1.0].map(|share| format!("{:.1}", quantile(found, share)));
        let [p50, p99, longest] = cells;
        table.row([name.to_owned(), p50, p99, longest]);
        report.goal(&format!("longest read when the first node {name} connections"), quantile(found, 1.0), goal, " ms");
    }
    report.part(
        "retries",
        "Reads that are retried because the first node does not accept the connection",
        &table,
        json!({ "refused": refused, "swallowed": swallowed }),
    );
    Ok(())
}
