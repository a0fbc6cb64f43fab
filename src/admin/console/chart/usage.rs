//! Draws the last hour of a workload's usage as up to five charts. The SVGs stretch with the page, so their labels are
//! HTML. The script shows the values under the pointer.

use std::{fmt::Write as _, time::Duration};

use maud::{Markup, html};
use postroad_actors::workload::routing::requests::REQUEST_BOUNDS_MS;
use postroad_core::{collect::StableSort, time::WallTime};
use postroad_host::output::format::{bytes, count, duration, time_of_day};

use crate::model::usage::{INTERVAL, LATENCY_BEYOND_MS, POINTS, Point, SPAN, Usage};

/// The height of a chart in SVG units. Each point is one unit wide.
const HEIGHT: u32 = 100;

/// How many recent deploys are marked. More marks would hide the lines.
const DEPLOYS_MAX: usize = 12;

/// How many nodes a note lists by name.
const NAMED_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    Requests,
    Errors,
    Latency,
    Cpu,
    Memory,
}

impl Metric {
    const fn name(self) -> &'static str {
        match self {
            Self::Requests => "Requests",
            Self::Errors => "Errors",
            Self::Latency => "Latency",
            Self::Cpu => "CPU",
            Self::Memory => "Memory",
        }
    }

    /// Describes what is measured, and for which placements.
    fn caption(self, on: Option<&str>) -> String {
        match (self, on) {
            (Self::Requests, None) => "over HTTP".to_owned(),
            (Self::Requests, Some(node)) => format!("served by {node}"),
            (Self::Errors, None) => "status 5xx".to_owned(),
            (Self::Errors, Some(node)) => format!("status 5xx from {node}, excluding errors from the ingress"),
            (Self::Latency, None) => "p95".to_owned(),
            (Self::Latency, Some(_)) => "p95, across all placements".to_owned(),
            (Self::Cpu, None) => "100 % is one core".to_owned(),
            (Self::Cpu, Some(node)) => format!("on {node}; 100 % is one core"),
            (Self::Memory, None) => "all replicas".to_owned(),
            (Self::Memory, Some(node)) => format!("on {node}"),
        }
    }

    fn value(self, point: &Point) -> Option<f64> {
        match self {
            Self::Requests => point.requests_per_second,
            Self::Errors => point.errors_per_second,
            Self::Latency => point.latency_ms.map(|ms| ms as f64),
            Self::Cpu => point.cpu_percent,
            Self::Memory => point.memory_bytes.map(|used| used as f64),
        }
    }

    fn text(self, value: f64) -> String {
        match self {
            Self::Requests | Self::Errors if value > 0.0 && value < 1.0 => format!("{}/min", number(value * 60.0)),
            Self::Requests | Self::Errors => format!("{}/s", number(value)),
            Self::Latency if value as u64 >= LATENCY_BEYOND_MS => {
                let last_bound = REQUEST_BOUNDS_MS[REQUEST_BOUNDS_MS.len() - 1];
                format!("over {}", duration(Duration::from_millis(last_bound)))
            }
            Self::Latency => duration(Duration::from_millis(value as u64)),
            Self::Cpu => format!("{} %", number(value)),
            Self::Memory => bytes(value as u64),
        }
    }

    /// Like [`Self::text`], but a latency is a bucket bound, so it must not look like an exact measurement.
    fn reading(self, value: f64) -> String {
        let is_bound = self == Self::Latency && (value as u64) < LATENCY_BEYOND_MS;
        format!("{}{}", if is_bound { "≤ " } else { "" }, self.text(value))
    }

    fn describe(self, point: &Point) -> String {
        match self.value(point) {
            Some(value) => self.reading(value),
            None if self == Self::Latency && point.requests_per_second.is_some() => "no requests".to_owned(),
            None => "no data".to_owned(),
        }
    }

    /// The most common unit of its values.
    const fn usual_unit(self) -> &'static str {
        match self {
            Self::Requests | Self::Errors => "/s",
            Self::Latency => " ms",
            Self::Cpu => " %",
            Self::Memory => " MiB",
        }
    }

    /// The top of the y axis. It is a round value, with a minimum so that an idle workload does not look busy.
    fn top(self, highest: f64) -> f64 {
        match self {
            Self::Requests | Self::Errors => round_up(highest.max(0.2)),
            // Latencies are histogram bounds, which are already round.
            Self::Latency => highest.max(10.0),
            Self::Cpu => round_up(highest.max(10.0)),
            Self::Memory => highest.log2().ceil().max(20.0).exp2(),
        }
    }
}

/// Formats a p95 latency in milliseconds.
pub(crate) fn latency(ms: u64) -> String {
    Metric::Latency.reading(ms as f64)
}

/// Formats a number, with one decimal if it is below 10.
fn number(value: f64) -> String {
    if value >= 9.95 {
        return count(value.round() as u64);
    }
    format!("{value:.1}").trim_end_matches(".0").to_owned()
}

/// Rounds up to the next of 1, 2, 5, 10, 20 and so on.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let factor = [1.0, 2.0, 5.0].into_iter().find(|factor: &f64| *factor * power >= value);
    factor.unwrap_or(10.0) * power
}

/// Draws the charts. Each deploy is a time and a revision.
pub(crate) fn charts(usage: &Usage, deploys: &[(WallTime, u32)]) -> Markup {
    let points = &usage.points[usage.points.len().saturating_sub(POINTS)..];
    let start = points.first().map_or(usage.now, |point| point.at);
    let mut deploys: Vec<(WallTime, u32)> = deploys.iter().copied().filter(|(at, _)| *at >= start).collect();
    deploys.stable_sort();
    let deploys = &deploys[deploys.len().saturating_sub(DEPLOYS_MAX)..];
    let mut marks = String::new();
    let mut listed = Vec::new();
    for &(at, revision) in deploys {
        let x = at.since(start).as_secs_f64() / INTERVAL.as_secs_f64();
        // Writing to a String cannot fail.
        let _ = write!(marks, "M{:.1},0V{HEIGHT}", x.min(POINTS as f64));
        listed.push(format!("revision {revision} at {}", time_of_day(at)));
    }
    let metrics: &[Metric] = if usage.has_http {
        &[Metric::Requests, Metric::Errors, Metric::Latency, Metric::Cpu, Metric::Memory]
    } else {
        &[Metric::Cpu, Metric::Memory]
    };
    html! {
        div class="usage-charts" data-start=(start.0) data-interval=(INTERVAL.as_millis()) {
            @for metric in metrics {
                (chart(*metric, start, points, usage.on.as_deref(), &marks))
            }
        }
        @if !listed.is_empty() {
            p class="note" { span class="usage-key" {} "Deploys: " (listed.join(", ")) "." }
        }
        @for note in notes(usage) {
            p class="note" { (note) }
        }
    }
}

fn chart(metric: Metric, start: WallTime, points: &[Point], on: Option<&str>, marks: &str) -> Markup {
    let values: Vec<Option<f64>> = points.iter().map(|point| metric.value(point)).collect();
    let highest = values.iter().flatten().copied().reduce(f64::max);
    let top = metric.top(highest.unwrap_or(0.0));
    // The page is sent every second, so the usual unit is omitted. The script adds it to values that end in a digit.
    let unit = metric.usual_unit();
    let readings: Vec<String> =
        points.iter().map(|point| metric.describe(point).trim_end_matches(unit).to_owned()).collect();
    let current = metric.describe(&points.last().copied().unwrap_or_default());
    let name = metric.name();
    let alternative = match highest {
        Some(highest) => format!("{name} in the last hour: at most {}, now {current}", metric.text(highest)),
        None => format!("{name} in the last hour: no data"),
    };
    let has_errors = metric == Metric::Errors && highest.is_some_and(|highest| highest > 0.0);
    let class = if has_errors { "usage-chart usage-failing" } else { "usage-chart" };
    let (line, area) = outline(&values, top);
    // Half of a latency bound is not a round value, and would be shown truncated.
    let middle = if metric == Metric::Latency { String::new() } else { metric.text(top / 2.0) };
    let view_box = format!("0 0 {POINTS} {HEIGHT}");
    html! {
        figure class=(class) tabindex="0" data-unit=(unit) data-values=(readings.join("|")) {
            figcaption { span { (name) } " " b { (current) } " " small { (metric.caption(on)) } }
            div class="usage-scale" aria-hidden="true" {
                span { (metric.text(top)) } span { (middle) } span { "0" }
            }
            svg viewBox=(view_box) preserveAspectRatio="none" role="img" aria-label=(alternative) {
                path class="half" d={ "M0," (HEIGHT / 2) "H" (POINTS) } {}
                path class="area" d=(area) {}
                path class="deploy" d=(marks) {}
                path class="line" d=(line) {}
                path class="cursor" {}
            }
            output class="usage-tip" hidden {}
            div class="usage-axis" aria-hidden="true" {
                span { (time_of_day(start)) }
                span { (time_of_day(start.after(SPAN / 2))) }
                span { "now" }
            }
        }
    }
}

/// The SVG paths for a step line and the area below it. Both have gaps where values are missing.
fn outline(values: &[Option<f64>], top: f64) -> (String, String) {
    let y_of = |value: f64| HEIGHT - ((value / top).clamp(0.0, 1.0) * f64::from(HEIGHT)).round() as u32;
    let levels: Vec<Option<u32>> = values.iter().map(|value| value.map(y_of)).collect();
    let mut line = String::new();
    let mut area = String::new();
    let mut x = 0;
    for stretch in levels.chunk_by(|left, right| left.is_some() == right.is_some()) {
        if let Some(first) = stretch[0] {
            let mut steps = String::new();
            for step in stretch.chunk_by(|left, right| left == right) {
                // Writing to a String cannot fail.
                let _ = write!(steps, "V{}h{}", step[0].unwrap_or(HEIGHT), step.len());
            }
            let _ = write!(line, "M{x},{first}{steps}");
            let _ = write!(area, "M{x},{HEIGHT}{steps}V{HEIGHT}Z");
        }
        x += stretch.len();
    }
    (line, area)
}

/// Explains which data is missing from the charts, and why.
fn notes(usage: &Usage) -> Vec<String> {
    let mut notes = Vec::new();
    if !usage.has_http {
        notes.push("This workload has no HTTP address, so requests, errors and latency are not counted.".to_owned());
    }
    if let Some(node) = &usage.only_from {
        notes.push(format!("The charts only show data from {node}, because it could not query the other nodes."));
    }
    for (nodes, missing_label) in [
        (&usage.silent, "The charts are missing recent data from unreachable nodes"),
        (&usage.outdated, "The charts are missing data from nodes that run an older release"),
        (&usage.restarted, "The charts are missing data from before these nodes last started or reloaded"),
    ] {
        if nodes.is_empty() {
            continue;
        }
        let (named, others) = nodes.split_at(nodes.len().min(NAMED_MAX));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        notes.push(format!("{missing_label}: {}{more}.", named.join(", ")));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy() -> Usage {
        let point = |index: u64| Point {
            at: WallTime(3_600_000 + index * 30_000),
            requests_per_second: Some(index as f64),
            errors_per_second: Some((index % 7) as f64),
            latency_ms: Some(REQUEST_BOUNDS_MS[index as usize % 5]),
            cpu_percent: Some((index % 50) as f64),
            memory_bytes: Some(index << 20),
        };
        Usage { now: WallTime(7_190_000), has_http: true, points: (0..120).map(point).collect(), ..Usage::default() }
    }

    #[test]
    fn line_has_gaps_for_missing_values_and_stays_in_bounds() {
        for (values, expected) in [
            (vec![], ""),
            (vec![None, None], ""),
            (vec![Some(0.0), Some(0.0), Some(5.0)], "M0,100V100h2V50h1"),
            (vec![None, Some(10.0), None, None, Some(1.0)], "M1,0V0h1M4,90V90h1"),
            (vec![Some(f64::MAX), Some(-1.0)], "M0,0V0h1V100h1"),
        ] {
            assert_eq!(outline(&values, 10.0).0, expected);
        }
    }

    #[test]
    fn values_and_scales_are_rounded() {
        for (metric, value, text, top) in [
            (Metric::Requests, 0.0, "0/s", "12/min"),
            (Metric::Requests, 0.033, "2/min", "12/min"),
            (Metric::Requests, 1_234.5, "1,235/s", "2,000/s"),
            (Metric::Errors, 2.5, "2.5/s", "5/s"),
            (Metric::Latency, 250.0, "250 ms", "250 ms"),
            (Metric::Latency, 60_000.0, "over 30 s", "over 30 s"),
            (Metric::Cpu, 130.0, "130 %", "200 %"),
            (Metric::Memory, 0.0, "0 B", "1 MiB"),
            (Metric::Memory, 104_857_600.0, "100 MiB", "128 MiB"),
        ] {
            assert_eq!(metric.text(value), text);
            assert_eq!(metric.text(metric.top(value)), top, "{metric:?} {text}");
        }
    }

    #[test]
    fn all_five_charts_mark_deploys_of_last_hour() {
        let page = charts(&busy(), &[(WallTime(5_400_000), 3), (WallTime(1_000), 2)]).into_string();
        assert_eq!(page.matches("<svg").count(), 5);
        assert_eq!(page.matches("d=\"M60.0,0V100\"").count(), 5);
        assert!(page.contains("Deploys: revision 3 at 01:30:00 UTC."), "{page}");
        assert!(page.contains("aria-label=\"Requests in the last hour: at most 119/s, now 119/s\""), "{page}");
        assert!(page.len() < 12_000, "{}", page.len());
    }

    #[test]
    fn charts_have_a_value_for_each_point() {
        let mut usage = busy();
        usage.points.truncate(3);
        usage.points[1] = Point::default();
        let page = charts(&usage, &[]).into_string();
        for part in ["data-start=\"3600000\"", "data-values=\"0|no data|2\""] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
    }

    #[test]
    fn charts_explain_missing_data() {
        for (usage, pictures, expected) in [
            (Usage { has_http: false, ..busy() }, 2, "has no HTTP address"),
            (Usage { on: Some("a".to_owned()), ..busy() }, 5, "across all placements"),
            (Usage { silent: vec!["<b>".to_owned()], ..busy() }, 5, "unreachable nodes: &lt;b&gt;."),
            (Usage { outdated: vec!["a".to_owned(); 11], ..busy() }, 5, "a, a and 3 more."),
            (Usage::default(), 2, "CPU in the last hour: no data"),
        ] {
            let page = charts(&usage, &[]).into_string();
            assert_eq!(page.matches("<svg").count(), pictures, "{expected}");
            assert!(page.contains(expected), "{page}");
        }
    }
}
