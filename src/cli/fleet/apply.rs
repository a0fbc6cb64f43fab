//! `postroad apply`: changes the cluster to match a fleet's files.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use clap::Args;
use postroad_api::{Failure, Output, endpoint, segment, types::SettingSet};
use postroad_client::plan::carry_out;
use postroad_cluster::{
    printable::{printable, some},
    setting::stored_name,
};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use super::{
    changes::{Action, Change, Operation},
    cluster::Configuration,
    directory::located,
    forms::Kind,
    plan::{ID_BYTES, Plan, Scope},
    stages,
};
use crate::cli::{
    Context, confirm,
    workload::{
        Following,
        file::{additions::Additions, declared},
    },
};

/// How long to keep adding workloads before polling the ones in progress. Each poll reads the status of all workloads.
const CONCURRENT_ADDS_MAX: Duration = Duration::from_secs(1);

/// Change the cluster to match a directory of configuration files
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad apply fleet\n\n\
                        The command validates all files first, and changes nothing if any of them has an error. It \
                        then shows the changes and asks for confirmation. It waits until each workload is running, \
                        and starts new workloads in parallel.\n\n\
                        No further changes are started after the first failure. Run the command again to resume, \
                        which skips everything that already matches its file. Data and secrets are never removed.")]
pub struct Command {
    #[command(flatten)]
    scope: Scope,
    /// Apply only if the changes still match this id from postroad plan
    #[arg(long, value_name = "ID", value_parser = id)]
    plan: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    following: Following,
}

fn id(text: &str) -> Result<String, String> {
    let id = text.trim().to_ascii_lowercase();
    let is_id = id.len() == 2 * ID_BYTES && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_id
        .then_some(id)
        .ok_or_else(|| format!("expected {} hexadecimal digits, as printed by postroad plan", 2 * ID_BYTES))
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if a file is invalid, the plan is stale, or a change fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let plan = Plan::make(context, &self.scope)?;
        let mut output = Output::new(plan.json(), plan.text(context.style)).warn(plan.warnings());
        output.data["applied"] = json!(0);
        if plan.changes.is_empty() {
            return Ok(output);
        }
        if let Some(reviewed) = self.plan.as_ref().filter(|reviewed| **reviewed != plan.id) {
            let cause = format!("the cluster, the files or --prune changed since plan {reviewed} was created");
            return Err(self.stale(&format!("{cause}; nothing was applied")));
        }
        let progress = ProgressOutput::new(context.style, context.global.json);
        progress.line(&output.human);
        confirm(self.yes, &question(&plan, self.yes)?)?;
        // Read the cluster again, because the confirmation or an image pull may have taken a long time.
        let before = &plan.cluster.configuration;
        let now = Configuration::read(&context.client()?)?;
        let declared = plan.files.resources().map(|(kind, name, _)| (kind, name.as_str()));
        let mut all = declared.chain(plan.changes.iter().map(|change| (change.kind, change.name.as_str())));
        if let Some((kind, name)) =
            all.find(|(kind, name)| before.fingerprint(*kind, name) != now.fingerprint(*kind, name))
        {
            return Err(self.stale(&format!(
                "{} was changed by someone else in the meantime; nothing was applied",
                kind.title(name)
            )));
        }
        let mut tally =
            ApplyResults { plan: &plan, progress, output, applied: 0, failed: None, also_failed: Vec::new() };
        for stage in stages::find(&plan.changes) {
            if stage.len() > 1 && !self.following.detach {
                self.add_together(context, stage.into(), &mut tally);
                continue;
            }
            for index in stage {
                if tally.failed.is_none() {
                    tally.note(index, self.execute(context, &plan, index));
                }
            }
        }
        tally.into_result()
    }

    /// Adds the new workloads at these indices and follows them concurrently. After a failure, it stops adding but
    /// still waits for those in progress, because the next `apply` would not check them.
    fn add_together(&self, context: &Context, mut coming: VecDeque<usize>, tally: &mut ApplyResults<'_>) {
        let plan = tally.plan;
        let mut additions = Additions::new(context, &self.following);
        while !additions.is_empty() || (tally.failed.is_none() && !coming.is_empty()) {
            let started = Instant::now();
            while tally.failed.is_none() && additions.has_capacity() && started.elapsed() < CONCURRENT_ADDS_MAX {
                let Some(index) = coming.pop_front() else { break };
                let change = &plan.changes[index];
                let Operation::Workload(prepared) = &change.operation else {
                    tally.note(index, self.execute(context, plan, index));
                    continue;
                };
                let checked = self.recheck(context, plan, index);
                match checked.and_then(|()| additions.add(index, (**prepared).clone(), self.yes)) {
                    Ok(()) => tally.progress.line(format!("{} {}", change.title(), past_tense(change))),
                    Err(failure) => tally.note(index, Err(failure)),
                }
            }
            for (index, result) in additions.follow(tally.failed.is_some()) {
                tally.note(index, result);
            }
        }
    }

    fn stale(&self, message: &str) -> Failure {
        Failure::refused("PLAN_STALE", message)
            .hint(format!("Review the new plan: postroad plan {}", self.scope.to_arguments()))
    }

    /// Checks that a resource is still unchanged, because an earlier rollout may have taken minutes. The second half of
    /// a split change is exempt, because its first half changed the resource.
    fn recheck(&self, context: &Context, plan: &Plan, index: usize) -> Result<(), Failure> {
        let change = &plan.changes[index];
        if index > 0 && !matches!(change.operation, Operation::Links(..)) {
            let mut now = Configuration::default();
            now.read_part(&context.client()?, change.kind, &change.name)?;
            if now.fingerprint(change.kind, &change.name)
                != plan.cluster.configuration.fingerprint(change.kind, &change.name)
            {
                return Err(self.stale("it was changed by someone else in the meantime"));
            }
        }
        Ok(())
    }

    fn execute(&self, context: &Context, plan: &Plan, index: usize) -> Result<Output, Failure> {
        self.recheck(context, plan, index)?;
        let change = &plan.changes[index];
        let client = context.client()?;
        match &change.operation {
            Operation::Setting(value) => {
                let body = SettingSet { value: value.to_string() };
                client.send(endpoint::SETTING_SET.with(segment(stored_name(&change.name))?, &body))
            }
            Operation::Acme(Some(authority)) => client.send(endpoint::CERTIFICATE_ENABLE.with(authority)),
            Operation::Acme(None) => client.send(endpoint::CERTIFICATE_DISABLE.request()),
            Operation::Steps(steps) => carry_out(&client, steps),
            Operation::Media(request) => client.send(endpoint::MEDIA_PUBLISH.with(request)),
            Operation::Workload(prepared) => {
                // Do not wait for the first half of a split change. The workload may need its remaining links to become
                // healthy.
                let waits = !stages::is_first_half(&plan.changes, index);
                prepared.clone().submit(context, self.yes, &self.following, waits)
            }
            Operation::Links(name, spec) => declared::link(context, name, spec, &self.following),
            Operation::RemoveWorkload(name) => declared::remove(context, name),
        }
    }
}

/// The results of the changes so far.
struct ApplyResults<'a> {
    plan: &'a Plan,
    progress: ProgressOutput,
    output: Output,
    /// The number of changes that succeeded.
    applied: usize,
    /// The index and result of the first change that failed.
    failed: Option<(usize, Result<Output, Failure>)>,
    /// The workloads that were in progress at the first failure and did not succeed either.
    also_failed: Vec<String>,
}

impl ApplyResults<'_> {
    /// Records the result of the change at `index`.
    fn note(&mut self, index: usize, result: Result<Output, Failure>) {
        let plan = self.plan;
        let change = &plan.changes[index];
        let titled = |text: &str| printable(&format!("{}: {text}", change.title())).into_owned();
        if let Ok(ended) = &result {
            self.output.warnings.extend(ended.warnings.iter().map(String::as_str).map(titled));
        }
        match result {
            Ok(ended) if ended.exit.is_none() => {
                let text = printable_text(&ended);
                self.progress.line(if text.is_empty() {
                    format!("{} {}", change.title(), past_tense(change))
                } else {
                    text
                });
                self.applied += 1;
            }
            first if self.failed.is_none() => self.failed = Some((index, first)),
            later => {
                self.progress.line(match later {
                    Ok(ended) => printable_text(&ended),
                    Err(failure) => titled(&failure.message),
                });
                self.also_failed.push(change.name.clone());
            }
        }
    }

    fn into_result(self) -> Result<Output, Failure> {
        let Self { plan, mut output, applied, failed, also_failed, .. } = self;
        output.data["applied"] = json!(applied);
        let Some((index, result)) = failed else {
            return Ok(Output { human: format!("applied {}", plan.summary()), ..output });
        };
        let change = &plan.changes[index];
        let source = plan.files.source(change.kind, &change.name).filter(|_| change.action != Action::Remove);
        let mut rest = format!("{applied} of {} changes were applied", plan.changes.len());
        if !also_failed.is_empty() {
            rest = format!("{rest}; also added, but not confirmed to be running: {}", some(&also_failed));
        }
        match result {
            Ok(ended) => {
                output.data["outcome"] = ended.data["outcome"].clone();
                output.data["stopped_at"] = json!(index);
                let file = source.map_or_default(|source| format!(" in {}", source.path.display()));
                let stop = format!("apply stopped at {}{file}; {rest}. Run it again to resume", change.title());
                let human = format!("{}\n{}", printable_text(&ended), printable(&stop));
                Ok(Output { human, exit: ended.exit, ..output })
            }
            Err(failure) => {
                let file = source.map_or_default(|source| format!("{}: ", located(source, &failure).location));
                let message = format!("{file}{}: {}; {rest}", change.title(), failure.message);
                let details = json!({ "applied": applied, "stopped_at": index, "cause": failure.details });
                Err(Failure { message: printable(&message).into_owned(), details, ..failure })
            }
        }
    }
}

fn printable_text(output: &Output) -> String {
    output.human.lines().map(printable).collect::<Vec<_>>().join("\n")
}

/// The only confirmation of the plan's losses. Fails before the first change if a loss cannot be confirmed.
fn question(plan: &Plan, yes: bool) -> Result<String, Failure> {
    let mut lines = Vec::new();
    let mut removed = Vec::new();
    for change in &plan.changes {
        if change.action == Action::Remove {
            removed.push(change.title());
        }
        if let Operation::Workload(prepared) = &change.operation {
            let losses = prepared.losses_to_confirm(yes).map_err(|failure| Failure {
                message: format!("{}: {}; nothing was applied", change.title(), failure.message),
                ..failure
            })?;
            lines.extend(losses.iter().map(|loss| format!("{}: {loss}", change.title())));
        }
    }
    if removed.is_empty() {
        lines.push(plan.summary());
    } else {
        lines.push(format!("{}, which removes {}", plan.summary(), removed.join(", ")));
    }
    Ok(lines.join("\n"))
}

const fn past_tense(change: &Change) -> &'static str {
    match (change.action, change.kind) {
        (Action::Add, Kind::Acme) => "enabled",
        (Action::Remove, Kind::Acme) => "disabled",
        (Action::Remove, Kind::Setting) => "reset to its default",
        (Action::Add, _) => "added",
        (Action::Change, _) => "changed",
        (Action::Remove, _) => "removed",
    }
}
