//! `postroad workload logs`: shows the output of a workload's replicas from all nodes.

pub(super) mod lines;

use std::{
    io::{self, Write as _},
    thread::sleep,
    time::Duration,
};

use clap::Args;
use postroad_actors::ports::replica::OutputPlace;
use postroad_api::{endpoint, status::workload::WorkloadStatus, types::WorkloadOutput};
use postroad_client::plan::present;
use postroad_cluster::{
    id::Name,
    printable::plain_line,
    refusal::{Kind, code},
};
use postroad_core::time::WallTime;
use postroad_host::output::{errors::Failure, format::now, result::Output};
use postroad_services::workload::{output_log, replicas::output_file};
use serde_json::json;

use self::lines::{Filter, Line, merge, parse_since};
use super::exec::check_service;
use crate::cli::Context;

/// The interval for polling new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of lines shown per node without `--lines` or `--since`.
const DEFAULT_LINES: usize = 100;

#[derive(Debug, Args)]
pub(super) struct Logs {
    /// The workload's name
    workload: Name,
    /// Only show logs from this node (can be repeated) [default: the nodes that run the workload or last ran it]
    #[arg(long, value_name = "NODE")]
    on: Vec<String>,
    /// Follow the log output
    #[arg(short, long)]
    pub(super) follow: bool,
    /// Number of recent lines to show per node [default: 100, or all with --since]
    #[arg(long, value_name = "COUNT")]
    lines: Option<usize>,
    /// Only show logs from this Compose service
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Only show logs since this time, such as 30min, 2h, 2026-03-01 (UTC) or 2026-03-01T10:00:00+01:00
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_since(text, now()))]
    since: Option<WallTime>,
}

impl Logs {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let nodes = match self.nodes(context) {
            Ok(nodes) => nodes,
            // The local node is not running, but its log files can still be read.
            Err(failure) if failure.kind == Kind::Unreachable && self.on.is_empty() && !context.is_remote()? => {
                return self.on_this_host(context);
            }
            Err(failure) => return Err(failure),
        };
        let mut parts = Vec::new();
        let mut warnings = Vec::new();
        for node in &nodes {
            match self.fetch(context, node, "after", "") {
                Ok((mut part, old)) => {
                    let earlier = |before: &str| Ok(self.fetch(context, node, "before", before)?.0);
                    warnings.extend(old.into_iter().chain(self.filter().select(&mut part, earlier)));
                    parts.push(part);
                }
                Err(failure) if nodes.len() == 1 => return Err(failure),
                Err(failure) => warnings.push(failure.message),
            }
        }
        // A service that an update removed may still have logs, so only validate the name if nothing matched.
        if let Some(service) = self.service.as_ref()
            && parts.iter().all(|part| part.lines.is_empty())
            && let Ok((workload, _)) = present::workload(&context.client()?, &self.workload)
        {
            check_service(&workload, service)?;
        }
        let mut lines = Vec::new();
        let is_named = nodes.len() > 1;
        merge(&mut lines, &parts, is_named);
        if !self.follow {
            return Ok(Output::new(json!({ "logs": parts }), text(&lines).trim_end()).warn(warnings));
        }
        for warning in warnings {
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
        // Ignore the error, which means that the reader closed the pipe, as `head` does.
        let _ = self.follow(context, parts, lines, &mut io::stdout().lock());
        Ok(Output::default())
    }

    fn filter(&self) -> Filter {
        Filter {
            prefix: self.service.as_ref().map(|service| format!("{service} | ")).unwrap_or_default(),
            since: self.since,
            count: self.lines.unwrap_or(if self.since.is_some() { usize::MAX } else { DEFAULT_LINES }),
        }
    }

    /// Returns the nodes from `--on`, or else the nodes that run or last ran the workload.
    fn nodes(&self, context: &Context) -> Result<Vec<String>, Failure> {
        if !self.on.is_empty() {
            return Ok(self.on.clone());
        }
        let (workload, _) = present::workload(&context.client()?, &self.workload)?;
        let found = workload.status.as_ref().map(last_active_nodes).unwrap_or_default();
        // If there are none, ask the local node, which reports that there are no logs.
        Ok(if found.is_empty() { vec![String::new()] } else { found })
    }

    /// Fetches a node's log lines `after` or `before` a position. Returns a warning if the response is stale.
    fn fetch(
        &self,
        context: &Context,
        node: &str,
        side: &str,
        place: &str,
    ) -> Result<(WorkloadOutput, Vec<String>), Failure> {
        let request = endpoint::WORKLOAD_OUTPUT.request(&self.workload).query("node", node).query(side, place);
        let (mut part, output) = context.call(request).map_err(|failure| self.explain_silence(node, failure))?;
        // Do not let a node attribute its lines to another node.
        if !node.is_empty() {
            node.clone_into(&mut part.node);
        }
        let mut warnings = Vec::new();
        if !output.warnings.is_empty() {
            warnings.push(format!("these log lines are cached, because {} is unreachable", part.node));
        }
        Ok((part, warnings))
    }

    /// Rewords the error for an unreachable node. The original refers to a console page and its cached copies.
    fn explain_silence(&self, node: &str, failure: Failure) -> Failure {
        if failure.code != code::NODE_SILENT.as_str() {
            return failure;
        }
        let message = format!("cannot read the logs of {} on {node}, because that node is unreachable", self.workload);
        Failure { message, ..failure }
            .hint("The logs will be available again when the host is back. Check its state: postroad status")
    }

    /// Prints the `waiting` lines and then follows new ones. Unreachable nodes are retried.
    fn follow(
        &self,
        context: &Context,
        mut parts: Vec<WorkloadOutput>,
        mut waiting: Vec<Line>,
        out: &mut impl io::Write,
    ) -> io::Result<()> {
        let filter = self.filter();
        let is_one = parts.len() == 1;
        loop {
            let known = waiting.last().map(|line| line.at);
            for part in &mut parts {
                part.lines.clear();
                if let Ok((newer, old)) = self.fetch(context, &part.node, "after", &part.position.to_string())
                    && old.is_empty()
                {
                    *part = newer;
                    filter.select_new(part);
                }
            }
            merge(&mut waiting, &parts, !is_one);
            // The nodes are polled in turn, so another node may still have older lines. Hold each line back until all
            // nodes have been polled again.
            let later = waiting.split_off(waiting.partition_point(|line| is_one || Some(line.at) <= known));
            out.write_all(text(&waiting).as_bytes())?;
            out.flush()?;
            waiting = later;
            sleep(POLL_INTERVAL);
        }
    }

    fn on_this_host(&self, context: &Context) -> Result<Output, Failure> {
        let name = &self.workload;
        let path = output_file(&context.locate_node()?.node.data, &self.workload);
        let unreadable = |error: io::Error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Failure::not_found("LOGS_ABSENT", format!("there are no logs of {name} on this host")).hint(
                    "Reading logs from other hosts requires a running node. To see how to start or reach one: postroad \
                     status",
                );
            }
            Failure::failed("LOGS_UNREADABLE", format!("could not read {}: {error}", path.display()))
                .hint("Run the command as the user that runs the node")
        };
        let read = |place: OutputPlace| -> Result<WorkloadOutput, Failure> {
            let timed = output_log::read_timed(&path, &place).map_err(unreadable)?;
            let node = "this host".to_owned();
            let position = timed.part.position;
            let lines = timed.part.lines;
            Ok(WorkloadOutput { node, position, lines, times: timed.times, earlier: timed.earlier })
        };
        let mut part = read(OutputPlace::Newest)?;
        let warnings = self.filter().select(&mut part, |before| read(OutputPlace::Before(before.to_owned())));
        let lines: Vec<_> = part.lines.iter().map(|line| plain_line(line)).collect();
        let warning = "showing only this host's logs, because it is unknown where the workload is running".to_owned();
        let data = json!({ "logs": [{ "lines": lines, "times": part.times }] });
        Ok(Output::new(data, lines.join("\n")).warn([warning]).warn(warnings))
    }
}

/// Returns the nodes whose replicas are running or ran last, and the node of the most recent failure.
fn last_active_nodes(status: &WorkloadStatus) -> Vec<String> {
    let mut nodes: Vec<String> = status.replicas.iter().map(|replica| replica.node.clone()).collect();
    nodes.extend(status.ran_last.iter().cloned());
    let failed = status.candidates.iter().filter_map(|candidate| Some((candidate.failure.as_ref()?.0, candidate)));
    let failed = failed.max_by_key(|(at, _)| *at).map(|(_, candidate)| candidate.node.clone());
    let failed = failed.filter(|node| !nodes.contains(node));
    nodes.extend(failed);
    nodes
}

fn text(lines: &[Line]) -> String {
    lines.iter().map(|line| line.text.as_str()).collect()
}
