//! `postroad link test`: measures a link's latency and throughput, and charts how long a flow stalls when its relay
//! fails.

use std::time::{Duration, Instant};

use clap::Args;
use postroad_api::{
    Failure, Output, endpoint, format, segment,
    types::{Latency, LinkTest, RelayLoss, Throughput},
};
use postroad_host::output::progress::ProgressOutput;
use serde_json::{Map, Value};

use crate::cli::{Context, confirm, milliseconds, read};

/// The update interval of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The time that the chart covers before and after the relay failure.
const CHART_BEFORE_US: u64 = 200_000;
const CHART_AFTER_US: u64 = 600_000;
/// The width of the chart.
const COLUMNS: usize = 80;
/// The bars of the chart. Each stands for twice the round-trip time of the previous one.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The arguments of `link test`.
#[derive(Debug, Args)]
pub(super) struct Trial {
    /// The link's name
    name: String,
    /// The duration of each measurement, from 1 to 30 seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=30))]
    seconds: u32,
    /// Simulate a relay failure by dropping this node's packets to and from the active relay for 2.5 s
    #[arg(long)]
    kill_relay: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Trial {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let name = segment(&self.name)?;
        if self.kill_relay {
            let what = "all of this node's flows through that relay will stall briefly";
            confirm(self.yes, what)?;
        }
        let progress = ProgressOutput::new(context.style, context.global.json);
        let mut data = Map::new();
        let mut warnings = Vec::new();
        let mut lines = vec![format!("{} from this node, {} s each", context.style.heading(name), self.seconds)];
        let mut part = |kind: &str, words: &str, seconds: u32| {
            let response = self.measure(context, &progress, kind, words, seconds)?;
            data.insert(kind.to_owned(), response.data.clone());
            // Keep only the latest warnings, because each response lists the link's current problems.
            warnings.clone_from(&response.warnings);
            Ok::<Output, Failure>(response)
        };
        let latency: Latency = read(&part("latency", "latency", self.seconds)?)?;
        lines.push(describe_latency(&latency));
        let throughput: Throughput = read(&part("throughput", "throughput", self.seconds)?)?;
        lines.push(describe_throughput(&throughput));
        if self.kill_relay {
            let loss: RelayLoss = read(&part("relay-loss", "relay failure", 5)?)?;
            lines.push(describe_relay_loss(&loss));
            lines.extend(chart(&loss).into_iter().map(|line| format!("               {line}")));
        }
        lines.push(
            "The test covers the path to the link's target node. It does not connect to the target service.".to_owned(),
        );
        Ok(Output::new(Value::Object(data), lines.join("\n")).warn(warnings))
    }

    /// Runs one measurement and shows a progress bar.
    fn measure(
        &self,
        context: &Context,
        progress_output: &ProgressOutput,
        kind: &str,
        words: &str,
        seconds: u32,
    ) -> Result<Output, Failure> {
        let test = LinkTest { kind: kind.to_owned(), seconds };
        let request = endpoint::LINK_TEST.with(segment(&self.name)?, &test);
        let client = context.client()?;
        context.block_on(async {
            let pending = client.fetch(&request);
            tokio::pin!(pending);
            let started = Instant::now();
            let total = f64::from(seconds);
            loop {
                tokio::select! {
                    biased;
                    response = &mut pending => {
                        progress_output.end_progress();
                        return response;
                    }
                    () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                        let gone = started.elapsed().as_secs_f64();
                        let left = (total - gone).max(0.0).ceil();
                        progress_output.progress(gone / total, &format!("{words}, {left} s left"));
                    }
                }
            }
        })
    }
}

fn format_by(relay: Option<&str>) -> String {
    relay.map_or_else(String::new, |relay| format!(" via {relay}"))
}

fn describe_latency(latency: &Latency) -> String {
    format!(
        "  latency      p50 {}, p99 {}, max {}: {} round trips of 100 bytes{}",
        milliseconds(latency.p50_us),
        milliseconds(latency.p99_us),
        milliseconds(latency.max_us),
        format::count(latency.exchanges),
        format_by(latency.relay.as_deref())
    )
}

fn describe_throughput(throughput: &Throughput) -> String {
    let seconds = throughput.took_us.max(1) as f64 / 1e6;
    format!(
        "  throughput   {:.1} MB/s over one flow: {} in {seconds:.1} s{}",
        throughput.bytes as f64 / 1e6 / seconds,
        format::bytes(throughput.bytes),
        format_by(throughput.relay.as_deref())
    )
}

fn describe_relay_loss(loss: &RelayLoss) -> String {
    let failover_text = loss.to.as_ref().map_or_else(
        || "no other relay took over, so the flow waited for this relay to recover".to_owned(),
        |to| format!("then failed over to {to}"),
    );
    format!(
        "  {} died{}longest stall {}, {failover_text}; {} messages, none lost",
        loss.relay,
        " ".repeat(8_usize.saturating_sub(loss.relay.len()).max(2)),
        milliseconds(loss.stall_us),
        format::count(loss.messages)
    )
}

/// Charts the round-trip times around the relay failure, on a log2 scale that starts at the shortest time.
fn chart(loss: &RelayLoss) -> Vec<String> {
    let message_interval_us = loss.interval_us.max(1);
    let from = loss.loss_at.saturating_sub(CHART_BEFORE_US / message_interval_us) as usize;
    let end = (loss.loss_at + CHART_AFTER_US / message_interval_us) as usize;
    let shown = loss.round_trips_us.get(from..end.min(loss.round_trips_us.len())).unwrap_or_default();
    if shown.is_empty() {
        return Vec::new();
    }
    let min = shown.iter().copied().min().unwrap_or(1).max(1);
    let each = shown.len().div_ceil(COLUMNS);
    let bar = |slowest: u64| BARS[((slowest / min).max(1).ilog2() as usize).min(BARS.len() - 1)];
    let bars: String = shown.chunks(each).map(|chunk| bar(chunk.iter().copied().max().unwrap_or(0))).collect();
    let offset = (loss.loss_at as usize - from) / each;
    let duration = |messages: usize| messages as u64 * message_interval_us / 1_000;
    let after = duration(shown.len()).saturating_sub(duration(loss.loss_at as usize - from));
    let mark = format!("{}^ relay died; the graph ends {after} ms later", " ".repeat(offset));
    vec![bars, mark]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn death(round_trips_us: Vec<u64>) -> RelayLoss {
        RelayLoss {
            relay: "fra".to_owned(),
            to: Some("ams".to_owned()),
            stall_us: 61_000,
            messages: round_trips_us.len() as u64,
            interval_us: 5_000,
            loss_at: 200,
            round_trips_us,
        }
    }

    #[test]
    fn chart_shows_stall_at_correct_position() {
        let mut round_trips = vec![1_000; 1_000];
        for (offset, slow) in round_trips[200..212].iter_mut().enumerate() {
            *slow = 60_000 - offset as u64 * 5_000;
        }
        let lines = chart(&death(round_trips));
        let bars: Vec<char> = lines[0].chars().collect();
        assert_eq!(bars.len(), 80);
        assert!(bars[..20].iter().all(|bar| *bar == '▁'), "{}", lines[0]);
        assert_eq!(bars[20], '▆', "a factor of 60 is five doublings");
        assert_eq!(lines[1].find('^'), Some(20));
        assert!(bars[30..].iter().all(|bar| *bar == '▁'));
        assert!(chart(&death(Vec::new())).is_empty());
    }

    #[test]
    fn results_include_measurements_and_relay_names() {
        let words = describe_relay_loss(&death(vec![1_000; 1_000]));
        assert!(words.starts_with("  fra died     longest stall 61.0 ms, then failed over to ams"), "{words}");
        let throughput = Throughput { bytes: 1_000_000_000, took_us: 4_000_000, relay: Some("fra".to_owned()) };
        assert!(describe_throughput(&throughput).contains("250.0 MB/s over one flow"));
    }
}
