//! `postroad workload logs`: what replicas have written, wherever they run.

use std::{
    io::{self, Write as _},
    thread::sleep,
    time::Duration,
};

use clap::Args;
use postroad_api::{endpoint, status::workload::WorkloadStatus, types::WorkloadOutput};
use postroad_client::plan::present;
use postroad_cluster::{id::Name, printable::printable, refusal::Kind};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_services::workload::{output_log, replicas::output_file};
use serde_json::json;

use crate::cli::Context;

/// How often new lines are asked for.
const ASK_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct Logs {
    /// The workload's name
    workload: Name,
    /// Show only the output written on this node; can be repeated [default: the nodes that run the workload, or ran it
    /// last]
    #[arg(long, value_name = "NODE")]
    on: Vec<String>,
    /// Show new lines as they are written
    #[arg(short, long)]
    pub(super) follow: bool,
    /// How many of the latest lines to show from each node
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    lines: usize,
}

impl Logs {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let nodes = match self.nodes(context) {
            Ok(nodes) => nodes,
            // A node that does not run has left its files.
            Err(failure) if failure.kind == Kind::Unreachable && self.on.is_empty() => {
                return self.on_this_host(context);
            }
            Err(failure) => return Err(failure),
        };
        let (mut parts, mut warnings) = (Vec::new(), Vec::new());
        for node in &nodes {
            match self.ask(context, node, None) {
                Ok((mut part, old)) => {
                    part.lines.drain(..part.lines.len().saturating_sub(self.lines));
                    parts.push(part);
                    warnings.extend(old);
                }
                Err(failure) if nodes.len() == 1 => return Err(failure),
                Err(failure) => warnings.push(failure.message),
            }
        }
        let text = parts.iter().map(|part| text(part, nodes.len() > 1)).collect::<String>();
        if !self.follow {
            return Ok(Output::new(json!({ "logs": parts }), text.trim_end()).warn(warnings));
        }
        let mut out = io::stdout().lock();
        // Whoever reads us has read enough, as `head` does.
        let _ = out.write_all(text.as_bytes()).and_then(|()| self.follow(context, parts, &mut out));
        Ok(Output::default())
    }

    /// The nodes that were named, or that run the workload, or that ran it last.
    fn nodes(&self, context: &Context) -> Result<Vec<String>, Failure> {
        if !self.on.is_empty() {
            return Ok(self.on.clone());
        }
        let (workload, _) = present::workload(&context.client()?, &self.workload)?;
        let found = workload.status.as_ref().map(wrote_last).unwrap_or_default();
        // Without any, this host says that there is nothing.
        Ok(if found.is_empty() { vec![String::new()] } else { found })
    }

    /// What a node's replicas have written after a position, and a warning if the answer is an old one.
    fn ask(&self, context: &Context, node: &str, after: Option<u64>) -> Result<(WorkloadOutput, Vec<String>), Failure> {
        let after = after.map_or_else(String::new, |after| after.to_string());
        let request = endpoint::WORKLOAD_OUTPUT.request(&self.workload).query("node", node).query("after", &after);
        let (mut part, output) = context.call(request)?;
        // No node speaks under another one's name.
        if !node.is_empty() {
            node.clone_into(&mut part.node);
        }
        Ok((part, output.warnings))
    }

    /// Prints what is added. A node that does not answer is asked again.
    fn follow(&self, context: &Context, mut parts: Vec<WorkloadOutput>, out: &mut impl io::Write) -> io::Result<()> {
        let is_one = parts.len() == 1;
        loop {
            out.flush()?;
            sleep(ASK_EVERY);
            for part in &mut parts {
                if let Ok((newer, old)) = self.ask(context, &part.node, Some(part.position))
                    && old.is_empty()
                {
                    out.write_all(text(&newer, !is_one).as_bytes())?;
                    *part = newer;
                }
            }
        }
    }

    fn on_this_host(&self, context: &Context) -> Result<Output, Failure> {
        let (name, path) = (&self.workload, output_file(&context.locate_node()?.node.data, &self.workload));
        let mut part = output_log::read(&path, None).map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Failure::not_found(
                    "LOGS_ABSENT",
                    format!("no replica of {name} has written anything on this host"),
                )
                .hint("Start its node, which can ask the others: postroad node");
            }
            Failure::failed("LOGS_UNREADABLE", format!("could not read {}: {error}", path.display()))
                .hint("Run it as the user that runs the node")
        })?;
        let lines: Vec<String> = part.lines.split_off(part.lines.len().saturating_sub(self.lines));
        let lines: Vec<_> = lines.iter().map(|line| printable(line)).collect();
        let warning =
            "it is unknown where the workload runs now: these lines are only from this host's replicas".to_owned();
        Ok(Output::new(json!({ "logs": [{ "lines": lines }] }), lines.join("\n")).warn([warning]))
    }
}

/// The nodes whose replicas run or ran last, and the one on which a replica has failed last.
fn wrote_last(status: &WorkloadStatus) -> Vec<String> {
    let mut nodes: Vec<String> = status.replicas.iter().map(|replica| replica.node.clone()).collect();
    nodes.extend(status.ran_last.iter().cloned());
    let failed = status.candidates.iter().filter_map(|candidate| Some((candidate.failure.as_ref()?.0, candidate)));
    let failed = failed.max_by_key(|(at, _)| *at).map(|(_, candidate)| candidate.node.clone());
    let failed = failed.filter(|node| !nodes.contains(node));
    nodes.extend(failed);
    nodes
}

fn text(part: &WorkloadOutput, is_named: bool) -> String {
    let name = if is_named { format!("{}: ", part.node) } else { String::new() };
    let name = name.as_str();
    part.lines.iter().flat_map(|line| [name, line.as_str(), "\n"]).collect()
}
