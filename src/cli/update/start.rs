//! `postroad update plan|start`: previews or starts the installation of a release on the cluster.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::{endpoint, types::UpdateStart};
use postroad_cluster::{
    printable::some,
    update::plan::{Plan, PlannedAction},
};
use postroad_host::output::{errors::Failure, format::plural, progress::ProgressOutput, result::Output};
use serde_json::json;

use super::{
    follow::Follow,
    upload::{self, LocalArchive},
};
use crate::cli::{Context, token};

#[derive(Debug, Args)]
pub(super) struct Release {
    /// The release archive, one for each architecture. Its signature must be next to it, in ARCHIVE.minisig
    #[arg(value_name = "ARCHIVE", required = true)]
    archives: Vec<PathBuf>,
    /// How many plain nodes (neither relays nor control nodes) to update concurrently [default: a tenth of the nodes]
    #[arg(long, value_name = "NODES")]
    batch: Option<u32>,
}

#[derive(Debug, Args)]
pub(super) struct Start {
    #[command(flatten)]
    release: Release,
    /// How long the first node must run the release before the next is updated, such as 0s or 5min [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = observation)]
    observe: Option<Duration>,
    /// Reset the connections that a node cannot hand over, instead of failing
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    follow: Follow,
}

fn observation(text: &str) -> Result<Duration, token::LifetimeError> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { token::lifetime(text) }
}

impl Release {
    fn request(&self, files: &[LocalArchive]) -> UpdateStart {
        let archives = files.iter().map(|file| file.archive.clone()).collect();
        UpdateStart { archives, batch: self.batch, ..UpdateStart::default() }
    }

    pub(super) fn plan(&self, context: &Context) -> Result<Output, Failure> {
        let request = self.request(&upload::read(&self.archives)?);
        let (mut output, plan) = accepted_plan(context, &request)?;
        let lines = [grid::update::plan(&plan).list(context.style)].into_iter().chain(describe(&plan));
        output.human = lines.collect::<Vec<_>>().join("\n");
        Ok(output)
    }
}

impl Start {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let files = upload::read(&self.release.archives)?;
        let observe_seconds = self.observe.map(|time| time.as_secs());
        let request = UpdateStart { observe_seconds, force: self.force, ..self.release.request(&files) };
        start(context, &files, &request, &self.follow)
    }
}

/// Uploads the archives, starts the update and follows it.
pub(super) fn start(
    context: &Context,
    files: &[LocalArchive],
    request: &UpdateStart,
    follow: &Follow,
) -> Result<Output, Failure> {
    let (_, plan) = accepted_plan(context, request)?;
    if !plan.nodes.iter().any(|node| node.action.replaces()) {
        // Keep the previous update, so that it can still be rolled back.
        let output = context.send(endpoint::UPDATE_PAGE.request())?;
        return Ok(Output { human: describe(&plan).join("\n"), ..output });
    }
    let progress = ProgressOutput::new(context.style, context.global.json);
    let warnings = upload::send(context, files, &progress)?;
    // Print the plan only now that the signature has been verified.
    for line in describe(&plan) {
        progress.line(line);
    }
    let started = context.send(endpoint::UPDATE_START.with(request))?;
    Ok(follow.run(context, started)?.warn(warnings))
}

/// Fetches the plan, and fails if the update cannot start.
fn accepted_plan(context: &Context, request: &UpdateStart) -> Result<(Output, Plan), Failure> {
    let (plan, output) = context.call(endpoint::UPDATE_PLAN.with(request))?;
    match plan.refusal {
        Some(failure) => Err(Failure::from(failure).details(json!({ "plan": output.data }))),
        None => Ok((output, plan)),
    }
}

/// Describes the plan in sentences. Nodes with the same remark share a line.
fn describe(plan: &Plan) -> Vec<String> {
    let replaced = plan.nodes.iter().filter(|node| node.action.replaces()).count();
    let mut lines = vec![match replaced {
        0 => format!("All reporting nodes already run {}", plan.version),
        _ => format!("{} will be installed on {}", plan.version, plural(replaced as u64, "node")),
    }];
    let mut remarks: Vec<((&str, &String), Vec<&str>)> = Vec::new();
    for node in &plan.nodes {
        let heading = if node.action == PlannedAction::Skip { "Skips" } else { "Holds" };
        let reasons = node.reason.iter().map(|reason| (heading, reason));
        for remark in reasons.chain(node.interruptions.iter().map(|what| ("At", what))) {
            match remarks.iter_mut().find(|(known, _)| *known == remark) {
                Some((_, names)) => names.push(node.name.as_str()),
                None => remarks.push((remark, vec![node.name.as_str()])),
            }
        }
    }
    lines.extend(remarks.iter().map(|((heading, text), names)| format!("  {heading} {}: {text}", some(names))));
    if replaced > 0 && plan.nodes.iter().all(|node| node.interruptions.is_empty()) {
        lines.push("  No interruptions".to_owned());
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("  {warning}")));
    lines.extend(
        plan.next_level
            .map(|level| format!("  To raise the format level to {level} afterward: postroad update confirm")),
    );
    lines
}
