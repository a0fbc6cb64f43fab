//! Measures how long flows stall when their relay is killed, over many kills with real processes. The stall of a kill
//! is the longest pause of any flow from before the kill until the relay is ready again. It includes the 20 ms between
//! two messages of a flow.
//!
//! The measurement runs once on plain loopback, where ICMP reports the dead relay, and once behind proxies that delay
//! packets and do not forward ICMP.

use std::process::Command;

use postroad_test_support::{bench::report::Report, paths};
use serde_json::Value;

use crate::gaps::{self, Packets, Row};

/// Kills the active relay `kills` times for each round-trip time.
pub(crate) fn measure(kills: u32, packets: Packets, report: &mut Report) -> Result<(), String> {
    let near = stalls(kills, 0)?;
    // The proxies do not forward TCP.
    let far = if packets == Packets::OverUdp { Some(stalls(kills, 20)?) } else { None };
    let mut rows = vec![Row("small flows after a kill", &near, Some((0.99, 80.0)))];
    rows.extend(far.as_ref().map(|far| Row("small flows after a kill, 20 ms round trip", far, Some((0.99, 300.0)))));
    gaps::report_results(report, packets, "stall", "How long flows stall", &rows);
    Ok(())
}

/// The longest stall of each kill in milliseconds, as reported by the demo.
fn stalls(kills: u32, round_trip_ms: u32) -> Result<Vec<f64>, String> {
    eprintln!("{kills} kills with a {round_trip_ms} ms round trip …");
    let program = paths::program();
    let kills = kills.to_string();
    let round_trip_ms = round_trip_ms.to_string();
    let output = Command::new(program)
        .args([
            "demo",
            "--blocks",
            "0",
            "--reloads",
            "0",
            "--once",
            "--json",
            "--transfer-mib",
            "64",
            "--deaths",
            &kills,
            "--round-trip-ms",
            &round_trip_ms,
        ])
        .output()
        .map_err(|error| format!("cannot start {program}: {error}"))?;
    let parsed: Value = serde_json::from_slice(&output.stdout).map_err(|error| {
        format!("the demo did not print valid JSON: {error}\n{}", String::from_utf8_lossy(&output.stderr))
    })?;
    if !output.status.success() {
        return Err(format!("the demo failed: {}", parsed["error"]));
    }
    let events = parsed["data"]["events"].as_array().ok_or("the demo reported no events")?;
    Ok(events.iter().filter_map(|event| event["longest_stall_ms"].as_f64()).collect())
}
