//! `postroad workload logs`: shows the output of a workload's replicas from all nodes.

mod follow;
pub(super) mod lines;
mod search;

use std::io::{self, Write as _};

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

use self::lines::{Filter, Line, Prefixes, merge, parse_since};
use super::exec::check_service;
use crate::cli::Context;

/// The number of lines shown per node without `--lines` or `--since`.
const DEFAULT_LINES: usize = 100;

/// The maximum length of the search text. Even when it is percent-encoded, it fits in a request's query.
const SEARCH_BYTES_MAX: usize = 1_000;

#[derive(Clone, Debug, Args)]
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
    /// Only show lines that contain this text, ignoring case. Each node searches all of its stored logs
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = parse_search)]
    search: Option<String>,
    /// Show when each line was written, in UTC
    #[arg(short, long)]
    timestamps: bool,
}

fn parse_search(text: &str) -> Result<String, String> {
    if text.len() > SEARCH_BYTES_MAX {
        return Err(format!("the search text is longer than {SEARCH_BYTES_MAX} bytes"));
    }
    Ok(text.to_owned())
}

impl Logs {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let mut warnings = Vec::new();
        let is_wide_search = self.search.is_some() && self.on.is_empty();
        let nodes = if is_wide_search { self.nodes_to_search(context, &mut warnings) } else { self.nodes(context) };
        let nodes = match nodes {
            Ok(nodes) => nodes,
            // The local node is not running, but its log files can still be read.
            Err(failure) if failure.kind == Kind::Unreachable && self.on.is_empty() && !context.is_remote()? => {
                return self.on_this_host(context);
            }
            Err(failure) => return Err(failure),
        };
        let results = if is_wide_search {
            self.search_nodes(context, &nodes)
        } else {
            nodes.iter().map(|node| self.recent(context, node, &self.filter())).collect()
        };
        let mut parts = Vec::new();
        for result in results {
            match result {
                Ok((part, more)) => {
                    warnings.extend(more);
                    parts.push(part);
                }
                Err(failure) if nodes.len() == 1 => return Err(failure),
                // A listed node may never have run the workload.
                Err(failure) if is_wide_search && failure.code == "LOGS_ABSENT" => {}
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
        merge(&mut lines, &parts, Prefixes { has_time: self.timestamps, has_node: nodes.len() > 1 });
        if !self.follow {
            // The file is only needed for following.
            let parts: Vec<_> = parts.into_iter().map(|part| WorkloadOutput { file: None, ..part }).collect();
            return Ok(Output::new(json!({ "logs": parts }), text(&lines).trim_end()).warn(warnings));
        }
        for warning in warnings {
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
        self.follow(context, &nodes, parts, lines)?;
        Ok(Output::default())
    }

    fn filter(&self) -> Filter {
        Filter {
            prefix: self.service.as_ref().map_or_default(|service| format!("{service} | ")),
            search: self.search.as_deref().unwrap_or_default().to_lowercase(),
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
        let found = workload.status.as_ref().map_or_default(last_active_nodes);
        // If there are none, ask the local node, which reports that there are no logs.
        Ok(if found.is_empty() { vec![String::new()] } else { found })
    }

    /// Fetches a node's most recent lines that match the filter, along with any warnings.
    fn recent(&self, context: &Context, node: &str, filter: &Filter) -> Result<(WorkloadOutput, Vec<String>), Failure> {
        // Only a search on the node needs to know where to stop.
        let since = match filter.since {
            Some(since) if self.search.is_some() => since.0.to_string(),
            _ => String::new(),
        };
        let (mut part, mut warnings) = self.fetch(context, node, &[("since", &since)])?;
        let earlier = |before: &str| Ok(self.fetch(context, node, &[("since", &since), ("before", before)])?.0);
        warnings.extend(filter.select(&mut part, earlier));
        Ok((part, warnings))
    }

    /// Fetches the part of a node's log that the query parameters select. Returns a warning if the response is stale.
    fn fetch(
        &self,
        context: &Context,
        node: &str,
        parameters: &[(&str, &str)],
    ) -> Result<(WorkloadOutput, Vec<String>), Failure> {
        let search = self.search.as_deref().unwrap_or_default();
        let mut request = endpoint::WORKLOAD_OUTPUT.request(&self.workload).query("node", node).query("search", search);
        for (key, value) in parameters {
            request = request.query(key, value);
        }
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
            Ok(WorkloadOutput {
                node,
                position,
                lines,
                times: timed.times,
                earlier: timed.earlier,
                file: None,
                has_gap: false,
            })
        };
        let mut part = read(OutputPlace::Newest)?;
        let warnings = self.filter().select(&mut part, |before| read(OutputPlace::Before(before.to_owned())));
        part.lines = part.lines.iter().map(|line| plain_line(line).into_owned()).collect();
        let warning = "showing only this host's logs, because it is unknown where the workload is running".to_owned();
        let data = json!({ "logs": [{ "lines": part.lines, "times": part.times }] });
        let mut lines = Vec::new();
        merge(&mut lines, &[part], Prefixes { has_time: self.timestamps, has_node: false });
        Ok(Output::new(data, text(&lines).trim_end()).warn([warning]).warn(warnings))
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
