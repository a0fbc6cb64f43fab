//! Measures how quickly the write port switches to a new primary, after an announced switchover and after a failure.

use std::{
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::bench::{
    figures::quantile,
    report::{Report, Table},
};
use serde_json::json;

use crate::{load, node::Node, tools};

const PERIOD_MS: u64 = 200;
/// Period × `unhealthy_after` + timeout, as `tools::monitor` sets them.
const BOUND_MS: f64 = 200.0 * 3.0 + 500.0;

/// How long an application waits for a response before it retries. This is much longer than a normal response, and much
/// shorter than the probe period, because an attempt from before the change never gets a response.
const ATTEMPT: Duration = Duration::from_millis(3);

/// How a primary is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// The old primary reports that it has stepped down, and the new primary reports its role.
    Announced,
    /// The old primary stops responding. The new primary has a higher epoch, which is sufficient.
    Lost,
    /// The old primary stops responding. The new primary has the same epoch, so the old one must be excluded first.
    LostSameEpoch,
}

impl Change {
    const ALL: [Self; 3] = [Self::Announced, Self::Lost, Self::LostSameEpoch];

    const fn name(self) -> &'static str {
        match self {
            Self::Announced => "announced",
            Self::Lost => "primary lost",
            Self::LostSameEpoch => "primary lost, same epoch",
        }
    }
}

/// Measures `count` primary changes of each kind.
pub(crate) fn measure(count: u32, report: &mut Report) -> Result<(), String> {
    let nodes = [Node::start("n1", true), Node::start("n2", false)];
    let nodes = nodes.into_iter().collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    let balancer = tools::balance(&[&nodes[0], &nodes[1]], PERIOD_MS);
    let to = ([127, 0, 0, 1], balancer.rw).into();
    let mut epoch = 1;
    let mut old = 0;
    wait(to, "n1")?;
    let mut table = Table::new(["change", "p50 ms", "p90 ms", "p99 ms", "longest ms"]);
    let mut found = serde_json::Map::new();
    for change in Change::ALL {
        let mut took = Vec::new();
        for round in 0..count {
            // Spread the changes over the probe period.
            thread::sleep(Duration::from_millis(PERIOD_MS + u64::from(round * 37) % PERIOD_MS));
            let new = 1 - old;
            epoch += u64::from(change != Change::LostSameEpoch);
            let began = Instant::now();
            match change {
                Change::Announced => nodes[old].set(|state| state.primary = false),
                Change::Lost | Change::LostSameEpoch => nodes[old].set(|state| state.silent = true),
            }
            nodes[new].set(|state| {
                state.primary = true;
                state.epoch = epoch;
            });
            wait(to, &format!("n{}", new + 1))?;
            took.push(began.elapsed().as_secs_f64() * 1e3);
            nodes[old].set(|state| {
                state.primary = false;
                state.silent = false;
                state.epoch = epoch;
            });
            old = new;
        }
        let name = change.name();
        let at = |share: f64| quantile(&took, share);
        let cells = [0.5, 0.9, 0.99, 1.0].map(|share| format!("{:.0}", at(share)));
        let [p50, p90, p99, longest] = cells;
        table.row([name.to_owned(), p50, p90, p99, longest]);
        let goal = if change == Change::Announced { PERIOD_MS as f64 } else { BOUND_MS };
        report.goal(&format!("failover, {name}, longest of {count}"), at(1.0), goal, " ms");
        found.insert(name.replace(", ", "_").replace(' ', "_"), json!({ "count": count, "ms": took }));
    }
    let title = format!("New primary on the write port (probes every {PERIOD_MS} ms)");
    report.part("failover", &title, &table, found.into());
    Ok(())
}

/// Waits until new connections reach that node.
fn wait(to: std::net::SocketAddr, node: &str) -> Result<(), String> {
    let until = Instant::now() + Duration::from_secs(20);
    // Retry as an application would, if the connection is refused or routed to an unresponsive node.
    while load::serving_node(to, ATTEMPT).ok().as_deref() != Some(node) {
        if Instant::now() > until {
            return Err(format!("{node} is unreachable"));
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
