//! Measures a transfer that never pauses: round trips of messages beside it, and its longest gap when the relay of its lane
//! is drained or killed.

use std::{sync::atomic::Ordering, time::Duration};

use postroad::demo::{
    fleet::Fleet,
    setup::{CONSUMER, TARGET},
    status::NodeStatus,
};
use serde_json::json;
use tokio::{runtime::Runtime, time::sleep};

use crate::{
    load,
    moves::{AROUND, READY_WITHIN, command},
    support::{
        figures::quantile,
        report::{Report, Table},
    },
    tools::{Tool, said},
};

/// How long messages are exchanged beside the transfer.
const PINGS_FOR: Duration = Duration::from_secs(3);

/// All in milliseconds.
#[derive(Default)]
struct Samples {
    pings: Vec<f64>,
    usual: Vec<f64>,
    drained: Vec<f64>,
    killed: Vec<f64>,
}

/// Drains and kills this often, and stops the tool.
pub(crate) fn measure(runtime: &Runtime, mut tool: Tool, count: u32, report: &mut Report) -> Result<(), String> {
    eprintln!("{count} drains and kills under a transfer …");
    let measured = runtime.block_on(samples(&mut tool, count));
    runtime.block_on(tool.stop());
    let Samples { pings, usual, drained, killed } = measured?;
    let mut table = Table::new(["a transfer at full speed", "count", "p50 ms", "p99 ms", "max ms"]);
    let mut json = serde_json::Map::new();
    let rows = [("pings beside it", &pings), ("usual gap", &usual), ("drained", &drained), ("killed", &killed)];
    for (name, all) in rows {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| quantile(all, share));
        table.row([
            name.to_owned(),
            all.len().to_string(),
            format!("{p50:.1}"),
            format!("{p99:.1}"),
            format!("{max:.1}"),
        ]);
        json.insert(name.replace(' ', "_"), json!({ "p50_ms": p50, "p99_ms": p99, "max_ms": max, "all_ms": all }));
    }
    report.part("lanes", "Beside a lane, and when its relay goes", &table, json.into());
    report.goal("pings beside a transfer, p50", quantile(&pings, 0.5), 5.0, " ms");
    report.goal("gap of a transfer in a drain, p99", quantile(&drained, 0.99), 20.0, " ms");
    report.goal("gap of a transfer after a kill, p99", quantile(&killed, 0.99), 40.0, " ms");
    println!();
    Ok(())
}

async fn samples(tool: &mut Tool, count: u32) -> Result<Samples, String> {
    let (mut transfer, longest_us) = load::endless(tool.address);
    let pings = load::exchange(tool.address, 1, PINGS_FOR).await.map_err(|error| error.to_string())?;
    let mut samples = Samples { pings: pings.iter().map(|us| us / 1e3).collect(), ..Samples::default() };
    let fleet = tool.fleet().ok_or("nothing that has lanes")?;
    let gap = async || {
        sleep(AROUND).await;
        longest_us.swap(0, Ordering::Relaxed) as f64 / 1e3
    };
    for _ in 0..count {
        let relay = lane_relay(fleet).await?;
        longest_us.store(0, Ordering::Relaxed);
        samples.usual.push(gap().await);
        command(fleet, &["relay", "drain", &relay]).await?;
        samples.drained.push(gap().await);
        if lane_relay(fleet).await? == relay {
            return Err(format!("{relay} was drained and carries the lane still"));
        }
        command(fleet, &["relay", "resume", &relay]).await?;
    }
    for _ in 0..count {
        let relay = lane_relay(fleet).await?;
        longest_us.store(0, Ordering::Relaxed);
        fleet.kill(&relay).map_err(|error| said(&error))?;
        sleep(AROUND).await;
        samples.killed.push(gap().await);
        restart(fleet, &relay).await?;
    }
    transfer.try_join_next().map_or(Ok(samples), |ended| Err(format!("the transfer has ended: {ended:?}")))
}

/// Starts a killed relay once both ends miss it. Until their next probe they list it as usable, which [`lane_relay`] would
/// take for its return: the next kill would leave two relays dead.
async fn restart(fleet: &mut Fleet, relay: &str) -> Result<(), String> {
    both_ends(fleet, "the killed relay is missed", |seen| !seen.can_use_all_relays()).await?;
    fleet.start(relay).map_err(|error| said(&error))
}

/// The relay of the lane, once all relays are back.
async fn lane_relay(fleet: &mut Fleet) -> Result<String, String> {
    let ready = |seen: &NodeStatus| seen.lane_relay().is_some() && seen.can_use_all_relays();
    let seen = both_ends(fleet, "a lane carries the transfer", ready).await?;
    Ok(seen.lane_relay().unwrap_or_default().to_owned())
}

/// Waits for the receiving node and then for the sending one, and returns the status of that.
async fn both_ends(fleet: &mut Fleet, what: &str, wanted: fn(&NodeStatus) -> bool) -> Result<NodeStatus, String> {
    fleet.wait_until(CONSUMER, what, READY_WITHIN, wanted).await.map_err(|error| said(&error))?;
    fleet.wait_until(TARGET, what, READY_WITHIN, wanted).await.map_err(|error| said(&error))
}
