//! Measures the overhead of an idle fleet: single nodes with few and many links, and whole fleets of several sizes.

use std::{
    net::SocketAddr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::bench::{
    figures::median,
    report::{Report, Table},
};
use serde_json::json;
use tokio::{net::TcpStream, runtime::Runtime};

use crate::{
    cluster::{GrowingCluster, Node, until},
    load, ssh,
    steps::{Size, connections_max},
    tools::Tool,
    usage::{self, Group, HEADINGS},
};

/// The probes that follow a new circuit have finished after this time.
const SETTLE: Duration = Duration::from_secs(25);

/// Like [`SETTLE`], for a fleet that has grown suddenly. The growth delays its pings, and circuits compare their relays
/// again after seven pings. In a large pool, pings are several seconds apart.
const FLEET_SETTLE: Duration = Duration::from_secs(70);

const PEERS: usize = 20;
const CONNECTIONS_PER_PEER: usize = 5;

/// The fleet for which the CPU time of all processes has a goal.
const GOAL_NODES: usize = 200;

/// How many links are timed at each size.
const TIMED_LINKS: usize = 5;

pub(crate) struct Rest<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) target: SocketAddr,
    pub(crate) size: Size,
}

impl Rest<'_> {
    /// Measures nodes with no links, one link and many links, in a cluster with three relays.
    pub(crate) fn nodes(&self, report: &mut Report) -> Result<(), String> {
        let mut cluster = GrowingCluster::found(None)?;
        let relays = [cluster.add_relay()?, cluster.add_relay()?];
        let [alone, consumer, target, hub] = [(); 4].map(|()| cluster.add_node());
        let alone = alone?;
        let consumer = consumer?;
        let target = target?;
        let hub = hub?;
        drop(self.connect(cluster.link(consumer, target, self.target)?, 1)?);
        let mut open = Vec::new();
        for _ in 0..PEERS {
            let peer = cluster.add_node()?;
            open.extend(self.connect(cluster.link(hub, peer, self.target)?, CONNECTIONS_PER_PEER)?);
        }
        let many = format!("a node with idle links to {PEERS} peers and {} idle connections", open.len());
        let mut rows = vec![
            ("a node without links".to_owned(), Group::of_nodes(&cluster, &[alone]), Some(1_000.0)),
            ("the consumer of one idle link".to_owned(), Group::of_nodes(&cluster, &[consumer]), Some(1_200.0)),
            ("the target of one idle link".to_owned(), Group::of_nodes(&cluster, &[target]), Some(1_200.0)),
            (many, Group::of_nodes(&cluster, &[hub]), Some(2_000.0)),
            ("a relay of these nodes".to_owned(), Group::of_nodes(&cluster, &relays), None),
        ];
        let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        let tunnels = self.tunnels(directory.path(), 1)?;
        if !tunnels.is_empty() {
            rows.push(("one end of an ssh -L tunnel with keepalives".to_owned(), Group::of_tunnels(&tunnels, 2), None));
        }
        let (named, groups): (Vec<_>, Vec<_>) =
            rows.into_iter().map(|(name, group, goal)| ((name, goal), group)).unzip();
        thread::sleep(SETTLE);
        let (usages, _) = usage::watch(&groups, &[], self.size.rest)?;
        self.runtime
            .block_on(load::use_each(&mut open))
            .map_err(|error| format!("an idle connection broke: {error}"))?;

        let mut table = Table::new(HEADINGS);
        let mut json = Vec::new();
        for ((name, _), usage) in named.iter().zip(&usages) {
            table.row(usage.cells(name.clone()));
            json.push(usage.json(name));
        }
        report.part("rest", "Idle usage with three relays", &table, json!(json));
        for ((name, goal), usage) in named.iter().zip(&usages) {
            if let Some(goal) = goal {
                report.goal(&format!("traffic of {name}"), usage.bytes_per_second, *goal, " B/s");
                report.goal(&format!("CPU of {name}"), usage.cpu_percent, 0.3, " %");
            }
        }
        report.goal("own memory of a node with one link", usages[1].own_megabytes, 9.0, " MB");
        Ok(())
    }

    /// Measures one fleet as it grows. Each node has a link to the previous node, so all except the first and last have
    /// two.
    pub(crate) fn fleets(&self, report: &mut Report) -> Result<(), String> {
        connections_max();
        let mut cluster = GrowingCluster::found(None)?;
        let mut relays = Vec::<Node>::new();
        let mut nodes = Vec::<Node>::new();
        let mut open = Vec::new();
        let mut json = Vec::new();
        for &(node_count, relay_count) in self.size.fleets {
            eprintln!("{node_count} nodes …");
            while relays.len() + 1 < relay_count {
                relays.push(cluster.add_relay()?);
            }
            let first_new = nodes.len().max(1);
            let mut added_ms = Vec::new();
            while nodes.len() < node_count {
                nodes.push(cluster.add_node()?);
            }
            for index in first_new..node_count {
                let began = Instant::now();
                let connected = self.connect(cluster.link(nodes[index], nodes[index - 1], self.target)?, 1);
                open.extend(connected.map_err(|reason| format!("{reason}; {}", cluster.log(nodes[index])))?);
                added_ms.push(began.elapsed().as_secs_f64() * 1e3);
            }
            let link_add_ms = median(&added_ms[added_ms.len().saturating_sub(TIMED_LINKS)..]);

            let mut names = vec!["a node", "a relay", "the leader, with its relay"];
            let mut groups =
                Vec::from([&nodes[..], &relays, &[Node::LEADER]].map(|members| Group::of_nodes(&cluster, members)));
            let directory =
                tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
            let tunnels = self.tunnels(directory.path(), if node_count < GOAL_NODES { open.len() } else { 0 })?;
            if !tunnels.is_empty() {
                names.push("a host with two ssh -L and keepalives");
                groups.push(Group::of_tunnels(&tunnels, node_count));
            }
            thread::sleep(FLEET_SETTLE);
            let (usages, cores) = usage::watch(&groups, &cluster.pids(), self.size.rest / 2)?;

            let mut table = Table::new(HEADINGS);
            names.iter().zip(&usages).for_each(|(name, usage)| table.row(usage.cells((*name).to_owned())));
            println!("{node_count} nodes and {relay_count} relays, idle\n\n{table}");
            if node_count == GOAL_NODES {
                report.goal("CPU of all processes", cores, 1.0, " cores");
            } else {
                println!("  CPU of all processes: {cores:.2} cores");
            }
            report.goal("time from `link add` to the first response", link_add_ms, 1_000.0, " ms");
            println!();
            let rows: Vec<_> = names.iter().zip(&usages).map(|(name, usage)| usage.json(name)).collect();
            json.push(json!({
                "nodes": node_count, "relays": relay_count, "cores": cores, "link_add_ms": link_add_ms, "rows": rows,
            }));
        }

        // It is not known here which relays the circuits use, so kill a third of the relays.
        let killed = relays.len().div_ceil(3);
        relays.iter().take(killed).for_each(|relay| cluster.kill(*relay));
        let flows = open.len();
        let longest = self.runtime.block_on(load::use_each(&mut open));
        let longest =
            longest.map_err(|error| format!("a flow did not survive the loss of its relay: {error}"))?.as_secs_f64();
        let mut table = Table::new(["flows", "relays killed", "time until all respond, s"]);
        table.row([flows.to_string(), killed.to_string(), format!("{longest:.2}")]);
        report.part("scale", "After relays have died", &table, json!({ "fleets": json, "failover_seconds": longest }));
        report.goal("time until all flows resume", longest, 5.0, " s");
        Ok(())
    }

    /// Opens connections through a link as soon as it carries them.
    pub(crate) fn connect(&self, link: SocketAddr, count: usize) -> Result<Vec<TcpStream>, String> {
        let attempt = || self.runtime.block_on(load::idle(link, count)).map_err(|error| error.to_string());
        until("a new link forwards connections", attempt)
    }

    /// Starts `count` ssh tunnels, or none if ssh is not installed.
    fn tunnels(&self, directory: &Path, count: usize) -> Result<Vec<Tool>, String> {
        let start = |number: usize| {
            let own = directory.join(number.to_string());
            let created =
                std::fs::create_dir(&own).map_err(|error| format!("cannot create a temporary directory: {error}"));
            created.and_then(|()| ssh::forward(&own, self.target)).transpose()
        };
        (0..count).map_while(start).collect()
    }
}
