//! Compares the media balancer with a real relay (moq-net's) that serves the same viewers directly. HAProxy and nginx
//! cannot terminate Media over QUIC. The benchmark then kills the relay behind the balancer, and measures how long each
//! viewer stalls.
//!
//! `cargo bench --bench media` measures everything. Arguments select among `many` and `fast`, and `quick` runs a tenth
//! of the viewers for a short time. Results are medians over the rounds, and each round starts new processes.

mod audience;
mod round;

use std::{path::Path, process::ExitCode};

use postroad_test_support::{
    bench::{
        arguments,
        figures::{median, quantile},
        report::{Report, Table},
        steady::steady,
    },
    media_peers,
};
use serde_json::json;

use audience::Load;
use round::{Cost, Round};

/// Speech and video loads, sized for two cores that run the viewers, the relay and the balancer.
const LOADS: [(&str, Load); 2] = [
    ("many", Load { viewers: 1_000, objects_per_second: 4, object_bytes: 1_000, seconds: 8 }),
    ("fast", Load { viewers: 100, objects_per_second: 25, object_bytes: 10_000, seconds: 8 }),
];
const ROUNDS: usize = 3;

/// The balancer's cost, as a multiple of the relay's.
const RATIO_GOAL: f64 = 1.2;
const SILENCE_GOAL_SECONDS: f64 = 1.0;

fn main() -> ExitCode {
    arguments::run(&LOADS.map(|(name, _)| name), |chosen, is_quick| {
        let Some(python) = media_peers::python() else { return Ok(()) };
        let mut report = Report::default();
        for (name, load) in LOADS.into_iter().filter(|(name, _)| chosen.contains(name)) {
            let quick = Load { viewers: load.viewers / 10, seconds: 2, ..load };
            let (load, rounds) = if is_quick { (quick, 1) } else { (load, ROUNDS) };
            measure(&python, name, load, rounds, &mut report)?;
        }
        report.finish();
        Ok(())
    })
}

fn measure(python: &Path, name: &str, load: Load, rounds: usize, report: &mut Report) -> Result<(), String> {
    let rounds = (0..rounds).map(|_| steady(name, || round::run(python, load)).map(|round| round.value));
    let rounds = rounds.collect::<Result<Vec<_>, _>>()?;
    report_costs(name, load, &rounds, report);

    let silences = match rounds.into_iter().map(|round| round.silences).collect::<Result<Vec<_>, _>>() {
        Ok(silences) => silences.concat(),
        Err(reason) => {
            eprintln!("{name}: {reason}");
            vec![f64::INFINITY]
        }
    };
    let p50 = median(&silences);
    let max = quantile(&silences, 1.0);
    let mut table = Table::new(["", "p50", "max"]);
    table.row(["gap, s".to_owned(), format!("{p50:.2}"), format!("{max:.2}")]);
    let title = format!(
        "\nPlayback gap after the viewers' relay is killed (objects are normally {} ms apart)",
        load.interval().as_millis()
    );
    report.part(&format!("{name}_silence"), &title, &table, json!({ "p50_seconds": p50, "max_seconds": max }));
    report.goal(&format!("{name}: longest playback gap"), max, SILENCE_GOAL_SECONDS, " s");
    Ok(())
}

fn report_costs(name: &str, load: Load, rounds: &[Round], report: &mut Report) {
    let mut table =
        Table::new(["", "CPU s/GB", "CPU ms/s per subscription", "CPU ms per join", "KiB per subscription"]);
    let mut data = json!({ "load": load });
    let mut row = |tool: &str, cost_in: fn(&Round) -> Cost| {
        let cost = Cost::median(&rounds.iter().map(cost_in).collect::<Vec<_>>());
        table.row([
            tool.replace('_', " "),
            format!("{:.1}", cost.cpu_seconds_per_gb),
            format!("{:.3}", cost.cpu_ms_per_subscription_second),
            format!("{:.2}", cost.cpu_ms_per_join),
            format!("{:.0}", cost.kib_per_subscription),
        ]);
        data[tool] = json!(cost);
        cost
    };
    let relay = row("relay_alone", |round| round.relay_alone);
    row("relay_behind_the_balancer", |round| round.relay_behind);
    let own = row("balancer", |round| round.balancer);
    let kbit = load.objects_per_second * load.object_bytes * 8 / 1_000;
    report.part(name, &format!("\n{} viewers at {kbit} kbit/s; every byte has arrived", load.viewers), &table, data);
    let ratio = own.cpu_seconds_per_gb / relay.cpu_seconds_per_gb;
    report.goal(
        &format!("{name}: CPU per GB and per subscription, relative to the relay alone"),
        ratio,
        RATIO_GOAL,
        "×",
    );
}
