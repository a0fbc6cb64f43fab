//! Measures latency over long distances, with and without packet loss. Compares a link through a relay with ssh through
//! a jump host.

use std::{io, net::SocketAddr, thread, time::Duration};

use postroad_test_support::{
    bench::{
        figures::{median, quantile},
        report::{Report, Table},
    },
    networks::Networks,
    process::program,
};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::{
    cluster::{GrowingCluster, until},
    load, ssh,
    steps::{REST, Size},
    wan::Wan,
};

/// The hosts. The first is also the jump host, and the second has another relay.
const JUMP: usize = 0;
const CONSUMER: usize = 2;
const TARGET: usize = 3;

/// The one-way delay between two hosts. A round trip through a relay or a jump host takes four times as long.
const DELAY: Duration = Duration::from_millis(10);

/// The end-to-end packet loss rates. Half of the loss occurs on each hop.
const LOSSES: [f64; 2] = [0.0, 0.005];

/// The name and size of each download, and how often it runs per round.
const DOWNLOADS: [(&str, u64, u32); 3] = [("the first byte", 1, 3), ("100 kB", 100_000, 3), ("1 MB", 1_000_000, 3)];

const LARGE_BYTES: u64 = 100_000_000;

/// The maximum number of rounds for loads that take seconds.
const LONG_ROUNDS_MAX: u32 = 5;

pub(crate) fn measure(size: Size, report: &mut Report) -> Result<(), String> {
    let Some(namespaces) = program("ip")?.and_then(|_| Networks::make(TARGET + 1)) else { return Ok(()) };
    let networks = namespaces.networks;
    let wan = Wan::connect(networks, TARGET + 1, DELAY)?;
    let (_server, target) = networks.on(TARGET, crate::begin)?;
    let mut cluster = GrowingCluster::found(Some(networks))?;
    cluster.add_relay()?;
    let ends = (cluster.add_node()?, cluster.add_node()?);
    let link = cluster.link(ends.0, ends.1, target)?;
    let mut taken = std::mem::take(report);
    *report = networks.on(CONSUMER, move || {
        let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        let Some(ssh) = ssh::through_jump_host(directory.path(), networks, [JUMP, TARGET], target)? else {
            return Ok(taken);
        };
        let runtime = crate::runtime()?;
        until("the link forwards connections", || {
            runtime.block_on(load::probe(link)).map_err(|error| error.to_string())
        })?;
        let distance = Distance { runtime, tools: [ssh.address, link], size };
        for loss in LOSSES {
            wan.lose(loss / 2.0);
            thread::sleep(REST);
            distance.compare(loss, &mut taken).map_err(|error| format!("with a loss of {loss}: {error}"))?;
        }
        Ok::<_, String>(taken)
    })?;
    Ok(())
}

struct Distance {
    runtime: Runtime,
    /// The addresses of the ssh tunnel and the link.
    tools: [SocketAddr; 2],
    size: Size,
}

impl Distance {
    fn compare(&self, loss: f64, report: &mut Report) -> io::Result<()> {
        let download = |to, bytes| Ok(vec![self.runtime.block_on(load::download(to, bytes))?.as_secs_f64() * 1e3]);
        let mut rows = Vec::new();
        for (name, bytes, count) in DOWNLOADS {
            rows.push((name, self.in_turn(self.size.rounds.max(3) * count, |to| download(to, bytes))?));
        }
        let long_rounds = self.size.rounds.min(LONG_ROUNDS_MAX);
        rows.push(("100 MB", self.in_turn(long_rounds, |to| download(to, LARGE_BYTES))?));
        rows.push(("a message during a transfer", self.in_turn(long_rounds, |to| self.beside_transfer(to))?));

        let mut table = Table::new(["ms", "ssh -J, median", "p90", "postroad, median", "p90"]);
        let mut json = Vec::new();
        for (name, [theirs, ours]) in &rows {
            let figures = [median(theirs), quantile(theirs, 0.9), median(ours), quantile(ours, 0.9)];
            let [a, b, c, d] = figures.map(|ms| format!("{ms:.0}"));
            table.row([(*name).to_owned(), a, b, c, d]);
            json.push(json!({ "load": name, "ssh_ms": figures[..2], "postroad_ms": figures[2..] }));
        }
        let percent = loss * 100.0;
        let title = format!("With a round trip of {} ms and {percent} % loss", (DELAY * 4).as_millis());
        report.part(&format!("distance_{percent}"), &title, &table, json!(json));
        for (name, [theirs, ours]) in &rows {
            let what = format!("{name} with {percent} % loss, as a multiple of ssh's time");
            report.goal(&what, median(ours) / median(theirs), 1.0, " ×");
        }
        println!();
        Ok(())
    }

    /// Runs the load on the tools alternately, and returns the times for each tool.
    fn in_turn(&self, rounds: u32, load: impl Fn(SocketAddr) -> io::Result<Vec<f64>>) -> io::Result<[Vec<f64>; 2]> {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for (times, tool) in times.iter_mut().zip(self.tools) {
                times.extend(load(tool)?);
            }
        }
        Ok(times)
    }

    /// The round trips of one flow's messages while another flow downloads.
    fn beside_transfer(&self, to: SocketAddr) -> io::Result<Vec<f64>> {
        let round_trips = self.runtime.block_on(async {
            let (mut transfer, _) = load::endless(to);
            tokio::time::sleep(Duration::from_secs(1)).await;
            let round_trips = load::exchange(to, 1, self.size.duration).await?;
            transfer.try_join_next().transpose()?.transpose()?;
            io::Result::Ok(round_trips)
        })?;
        // Wait until the data in flight has arrived.
        thread::sleep(Duration::from_millis(500));
        Ok(round_trips.into_iter().map(|micros| micros / 1e3).collect())
    }
}
