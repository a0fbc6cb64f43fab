//! `postroad relay test`: checks whether the remaining relays could carry the load if any one relay failed.

use std::{collections::BTreeMap, thread, time::Duration};

use clap::Args;
use postroad_admin::model::headroom::{self, Bandwidth, PoolTest};
use postroad_api::{
    endpoint,
    page::{
        node_stats::NodeStats,
        overview::{NodeCard, Overview},
    },
    status::relays::RelayState,
    types::{LoadRequest, MeasuredLoad},
};
use postroad_cluster::refusal::{Kind, code};
use postroad_host::output::{
    errors::Failure,
    format::{microseconds, plural},
    progress::ProgressOutput,
    result::{Output, Style},
    table::Table,
};
use serde_json::json;

use crate::cli::{Context, read, segment};

/// A relay's load is computed from two samples, and a control node takes a new sample only after 2 s.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2_100);

#[derive(Debug, Args)]
pub(super) struct Test {
    /// Measure from this node (can be repeated) [default: all reachable nodes]
    #[arg(long, value_name = "NODE")]
    from: Vec<String>,
    /// The bandwidth of each relay in Mbit/s, which the test needs to show the headroom
    #[arg(long, value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..))]
    bandwidth: Option<u32>,
    /// Measure the bandwidth instead. The --from nodes saturate each ready relay for 2 s, which slows other traffic
    #[arg(long, requires = "from", conflicts_with = "bandwidth")]
    load: bool,
}

impl Test {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let ask = || context.send(endpoint::OVERVIEW_PAGE.request());
        ask()?;
        thread::sleep(SAMPLE_INTERVAL);
        let response = ask()?;
        let overview: Overview = read(&response)?;
        let nodes = self.nodes(&overview)?;
        let bandwidth = match self.bandwidth {
            Some(mbit) => Bandwidth::Given(u64::from(mbit) * 1_000_000),
            None if self.load => self.measure(context, &overview)?,
            None => Bandwidth::Unknown,
        };
        let test = headroom::test(&overview, &nodes, &bandwidth);
        let unheard = overview.cards.iter().filter(|card| self.from.is_empty() && card.current().is_none());
        let unheard = unheard.map(|card| format!("no measurements from {}, because it is not responding", card.name));
        let output = Output::new(json!(test), describe(&test, bandwidth != Bandwidth::Unknown, context.style));
        Ok(Output { exit: (!test.passed).then_some(Kind::Failed), ..output }.warn(response.warnings).warn(unheard))
    }

    /// Load-tests the relays one at a time. In parallel, the nodes' own uplinks would be the bottleneck.
    fn measure(&self, context: &Context, overview: &Overview) -> Result<Bandwidth, Failure> {
        let ready: Vec<_> = overview.relays.list.iter().filter(|relay| relay.state == RelayState::Ready).collect();
        let body = LoadRequest { from: self.from.iter().cloned().collect() };
        let progress = ProgressOutput::new(context.style, context.global.json);
        let mut measured = BTreeMap::<String, MeasuredLoad>::new();
        for relay in &ready {
            let request = endpoint::RELAY_LOAD.with(segment(&relay.name)?, &body);
            progress.progress(measured.len() as f64 / ready.len() as f64, &format!("load-testing {}", relay.name));
            let response = context.call(request);
            progress.end_progress();
            measured.insert(relay.name.clone(), response?.0);
        }
        if measured.values().all(|load| load.bits_per_second.is_empty())
            && let Some((node, why)) = measured.values().find_map(|load| load.failures.first_key_value())
        {
            let message = format!("could not measure the bandwidth, because {node} could not generate load: {why}");
            return Err(Failure::failed("LINK_TEST_FAILED", message)
                .hint("Choose nodes that are part of a link, or specify the bandwidth with --bandwidth"));
        }
        Ok(Bandwidth::Measured(measured))
    }

    fn nodes<'a>(&self, overview: &'a Overview) -> Result<Vec<&'a NodeStats>, Failure> {
        for name in &self.from {
            let Some(card) = overview.cards.iter().find(|card| card.name == *name) else {
                return Err(Failure::not_found(code::NODE_UNKNOWN, format!("node {name:?} not found"))
                    .hint("To list the nodes: postroad node list"));
            };
            if card.current().is_none() {
                let message = format!("cannot measure from {name}, because it is not responding");
                return Err(Failure::new(Kind::Unreachable, code::NODE_SILENT, message)
                    .hint("To find the cause: postroad diagnose"));
            }
        }
        let chosen = overview.cards.iter().filter(|card| self.from.is_empty() || self.from.contains(&card.name));
        Ok(chosen.filter_map(NodeCard::current).collect())
    }
}

fn describe(test: &PoolTest, knows_bandwidth: bool, style: Style) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let rate = |bits: Option<u64>| or_dash(bits.map(|bits| format!("{:.1} Mbit/s", bits as f64 / 1e6)));
    let mut table = Table::new([
        "relay",
        "state",
        ">reached by",
        ">slowest",
        ">load",
        ">bandwidth",
        "if lost",
        ">load then",
        ">headroom",
    ]);
    for relay in &test.relays {
        table.row([
            relay.relay.clone(),
            relay.state.as_str().to_owned(),
            format!("{} of {}", relay.reached_by, test.nodes.len()),
            or_dash(relay.round_trip_us.map(microseconds)),
            rate(relay.bits_per_second),
            rate(relay.bandwidth_bits_per_second),
            relay.successor.clone().unwrap_or_else(|| "no relay".to_owned()),
            rate(relay.successor_bits_per_second),
            or_dash(relay.headroom_percent.map(|percent| format!("{percent} %"))),
        ]);
    }
    let verdict = match (test.passed, knows_bandwidth) {
        (true, true) => style.good("If any one relay fails, another relay can take over its nodes and its load."),
        (true, false) => {
            "If any one relay fails, another relay can take over its nodes. To check the headroom, add --bandwidth \
             or --load."
                .to_owned()
        }
        (false, _) => style.bad("There is at least one relay whose loss the other relays could not absorb."),
    };
    let common = plural(test.largest_spread as u64, "ready relay");
    let spread = format!("All of these nodes can reach {common}, so a larger spread would have no effect.");
    let lines: Vec<String> = [verdict, spread].into_iter().chain(test.advice.iter().cloned()).collect();
    format!("{}{}", table.render_whole(style), lines.join("\n"))
}
