//! Prints the table of pauses for the steps that drain and kill relays.

use postroad_test_support::bench::{
    figures::quantile,
    report::{Report, Table},
};
use serde_json::{Map, json};

/// How the nodes reach their relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packets {
    OverUdp,
    OverTcp,
}

/// A row with its name, its samples in milliseconds, and an optional goal given as a quantile and its limit.
pub(crate) struct Row<'a>(pub(crate) &'a str, pub(crate) &'a [f64], pub(crate) Option<(f64, f64)>);

/// Reports a step.
pub(crate) fn report_results(report: &mut Report, packets: Packets, step: &str, title: &str, rows: &[Row<'_>]) {
    let (step, suffix) = match packets {
        Packets::OverUdp => (step.to_owned(), ""),
        Packets::OverTcp => (format!("{step}_over_tcp"), ", with UDP blocked"),
    };
    let mut table = Table::new(["", "count", "p50 ms", "p99 ms", "max ms"]);
    let mut json = Map::new();
    for Row(name, all, _) in rows.iter().filter(|Row(_, all, _)| !all.is_empty()) {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| quantile(all, share));
        let ms = |value: f64| format!("{value:.1}");
        table.row([(*name).to_owned(), all.len().to_string(), ms(p50), ms(p99), ms(max)]);
        json.insert((*name).to_owned(), json!({ "p50_ms": p50, "p99_ms": p99, "max_ms": max, "all_ms": all }));
    }
    report.part(&step, &format!("{title}{suffix}"), &table, json.into());
    for Row(name, all, goal) in rows {
        if let Some((share, limit_ms)) = *goal {
            report.goal(&format!("{name}{suffix}, p{:.0}", share * 100.0), quantile(all, share), limit_ms, " ms");
        }
    }
    println!();
}
