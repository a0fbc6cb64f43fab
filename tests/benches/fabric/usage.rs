//! Measures the CPU time, memory and outgoing traffic of groups of processes over a period.

use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::bench::cost;
use serde_json::{Value, json};

use crate::{
    cluster::{GrowingCluster, Node},
    tools::Tool,
};

/// Processes that do the same work, and whose mean is reported.
pub(crate) struct Group {
    pids: Vec<u32>,
    /// An nftables expression that matches the packets that they send.
    packets: String,
    /// The number of hosts that they represent.
    hosts: usize,
}

impl Group {
    pub(crate) fn of_nodes(cluster: &GrowingCluster, nodes: &[Node]) -> Self {
        let addresses: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
        let pids = nodes.iter().map(|node| cluster.pid(*node)).collect();
        // Count only UDP, because a node's TCP packets here are keepalives on its local applications' connections.
        let packets = format!("ip saddr {{ {} }} meta l4proto udp", addresses.join(", "));
        Self { pids, packets, hosts: nodes.len() }
    }

    /// Both ends of these ssh tunnels, which are the only programs that use 127.0.0.1.
    pub(crate) fn of_tunnels(tunnels: &[Tool], hosts: usize) -> Self {
        let pids = tunnels.iter().flat_map(|tool| &tool.parts).flat_map(|(_, pids)| pids).copied().collect();
        Self { pids, packets: "ip saddr 127.0.0.1 ip daddr 127.0.0.1".to_owned(), hosts }
    }
}

/// The mean of a group's hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// Includes the IP and UDP or TCP headers.
    pub(crate) bytes_per_second: f64,
    /// The percentage of one core.
    pub(crate) cpu_percent: f64,
    pub(crate) own_megabytes: f64,
}

impl Usage {
    pub(crate) fn cells(self, name: String) -> [String; 4] {
        let Self { bytes_per_second, cpu_percent, own_megabytes } = self;
        [name, format!("{bytes_per_second:.0}"), format!("{cpu_percent:.2}"), format!("{own_megabytes:.1}")]
    }

    pub(crate) fn json(self, name: &str) -> Value {
        let Self { bytes_per_second, cpu_percent, own_megabytes } = self;
        json!({
            "name": name,
            "bytes_per_second": bytes_per_second,
            "cpu_percent": cpu_percent,
            "own_megabytes": own_megabytes,
        })
    }
}

/// The headings of [`Usage::cells`].
pub(crate) const HEADINGS: [&str; 4] = ["", "sends B/s", "% of a core", "own MB"];

/// Observes the groups for `duration`. Also returns how many cores the processes in `all` used in total.
pub(crate) fn watch(groups: &[Group], all: &[u32], duration: Duration) -> Result<(Vec<Usage>, f64), String> {
    let cpu = || {
        let pids = groups.iter().map(|group| &group.pids[..]).chain([all]);
        pids.map(|pids| (Instant::now(), cost::exact_cpu_seconds(pids))).collect::<Vec<_>>()
    };
    let rules = groups.iter().map(|group| format!("add rule ip usage output {} counter\n", group.packets));
    let rules: String = rules.collect();
    let before = cpu();
    nft(&format!("add table ip usage\nadd chain ip usage output {{ type filter hook output priority 0; }}\n{rules}"))?;
    let began = Instant::now();
    thread::sleep(duration);
    let listed = nft("list chain ip usage output")?;
    let seconds = began.elapsed().as_secs_f64();
    let cores = cpu()
        .into_iter()
        .zip(before)
        .map(|(after, before)| (after.1 - before.1) / after.0.duration_since(before.0).as_secs_f64());
    let cores: Vec<f64> = cores.collect();
    nft("delete table ip usage")?;
    let sent = listed.lines().filter_map(|line| line.rsplit_once(" bytes ")?.1.trim().parse::<f64>().ok());
    let sent: Vec<f64> = sent.collect();
    if sent.len() != groups.len() {
        return Err(format!("nft lists {} counters instead of {}: {listed}", sent.len(), groups.len()));
    }
    let usage = groups.iter().zip(sent).zip(&cores).map(|((group, sent), cores)| {
        let hosts = group.hosts as f64;
        Usage {
            bytes_per_second: sent / seconds / hosts,
            cpu_percent: 100.0 * cores / hosts,
            own_megabytes: cost::own_bytes(&group.pids) as f64 / 1e6 / hosts,
        }
    });
    Ok((usage.collect(), cores[groups.len()]))
}

fn nft(commands: &str) -> Result<String, String> {
    let output = Command::new("nft").arg(commands).output().map_err(|error| format!("cannot run nft: {error}"))?;
    if !output.status.success() {
        return Err(format!("nft rejected {commands}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
