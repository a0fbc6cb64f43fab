//! `postroad apply`: makes the cluster what the files of a fleet say.

use clap::Args;
use postroad_api::{Failure, Output, endpoint, segment, types::SettingSet};
use postroad_client::plan::carry_out;
use postroad_cluster::{printable::printable, setting::stored_name};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use super::{
    changes::{Action, Change, Work},
    cluster::Configuration,
    directory::located,
    forms::Kind,
    plan::{ID_BYTES, Plan, Scope},
};
use crate::cli::{
    Context, confirm,
    workload::{Following, file::declared},
};

/// Make the cluster what the files of a fleet say, after showing the changes
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad apply fleet\n\n\
                        All files are checked first, and an error in one changes nothing. Each workload is followed \
                        until it runs, and the first failure ends the command. Run it again to go on: what is as its \
                        file says is not touched. Data and secrets are never removed.")]
pub struct Command {
    #[command(flatten)]
    scope: Scope,
    /// Apply only if the changes are still those for which postroad plan has printed this id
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
        .ok_or_else(|| format!("an id has {} hexadecimal digits, as postroad plan prints it", 2 * ID_BYTES))
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// When a file has an error, the plan is stale, or a change fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let plan = Plan::make(context, &self.scope)?;
        let mut output = Output::new(plan.json(), plan.text(context.style)).warn(plan.warnings());
        output.data["applied"] = json!(0);
        if plan.changes.is_empty() {
            return Ok(output);
        }
        if let Some(reviewed) = self.plan.as_ref().filter(|reviewed| **reviewed != plan.id) {
            let cause = format!("the cluster, the files or --prune are not as they were for the plan {reviewed}");
            return Err(self.stale(&format!("{cause}, so nothing was changed")));
        }
        let progress = ProgressOutput::new(context.style, context.global.json);
        progress.line(&output.human);
        confirm(self.yes, &question(&plan))?;
        // The cluster is read again, because the confirmation or a pull may have taken long.
        let before = &plan.cluster.configuration;
        let now = Configuration::read(&context.client()?)?;
        let declared = plan.files.resources().map(|(kind, name, _)| (kind, name.as_str()));
        let mut all = declared.chain(plan.changes.iter().map(|change| (change.kind, change.name.as_str())));
        if let Some((kind, name)) = all.find(|(kind, name)| before.stamp(*kind, name) != now.stamp(*kind, name)) {
            return Err(
                self.stale(&format!("somebody has changed {} meanwhile, so nothing was changed", kind.title(name)))
            );
        }
        for (done, change) in plan.changes.iter().enumerate() {
            let rest = || format!("{done} of {} changes were made before it", plan.changes.len());
            let result = self.carry_out(context, &plan, done).map_err(|failure| {
                let source = plan.files.source(change.kind, &change.name).filter(|_| change.action != Action::Remove);
                let place = source.map(|source| located(source, &failure).location.to_string());
                let place = place.map(|place| format!("{place}: ")).unwrap_or_default();
                let message = format!("{place}{}: {}; {}", change.title(), failure.message, rest());
                let details = json!({ "applied": done, "cause": failure.details });
                Failure { message: printable(&message).into_owned(), details, ..failure }
            })?;
            output.warnings.extend(
                result.warnings.iter().map(|warning| printable(&format!("{}: {warning}", change.title())).into_owned()),
            );
            let text = result.human.lines().map(printable).collect::<Vec<_>>().join("\n");
            if result.exit.is_some() {
                output.data["outcome"] = result.data["outcome"].clone();
                let human =
                    format!("{text}\napply has stopped at {}; {}. Run it again to go on", change.title(), rest());
                return Ok(Output { human, exit: result.exit, ..output });
            }
            progress.line(if text.is_empty() { format!("{} {}", change.title(), past(change)) } else { text });
            output.data["applied"] = json!(done + 1);
        }
        Ok(Output { human: format!("applied {}", plan.summary()), ..output })
    }

    fn stale(&self, message: &str) -> Failure {
        Failure::refused("PLAN_STALE", message)
            .hint(format!("Review the new plan: postroad plan {}", self.scope.written()))
    }

    fn carry_out(&self, context: &Context, plan: &Plan, place: usize) -> Result<Output, Failure> {
        let change = &plan.changes[place];
        let client = context.client()?;
        // The resource is checked again, because an earlier rollout may have taken minutes. The second half of a split
        // change is not checked, since its first half has changed the resource.
        if place > 0 && !matches!(change.work, Work::Links(..)) {
            let mut now = Configuration::default();
            now.read_part(&client, change.kind, &change.name)?;
            if now.stamp(change.kind, &change.name) != plan.cluster.configuration.stamp(change.kind, &change.name) {
                return Err(self.stale("somebody has changed it meanwhile"));
            }
        }
        match &change.work {
            Work::Setting(value) => {
                let body = SettingSet { value: value.to_string() };
                client.send(endpoint::SETTING_SET.with(segment(stored_name(&change.name))?, &body))
            }
            Work::Acme(Some(authority)) => client.send(endpoint::CERTIFICATE_ENABLE.with(authority)),
            Work::Acme(None) => client.send(endpoint::CERTIFICATE_DISABLE.request()),
            Work::Steps(steps) => carry_out(&client, steps),
            Work::Media(request) => client.send(endpoint::MEDIA_PUBLISH.with(request)),
            Work::Workload(prepared) => {
                // The first half of a split change is not awaited: the workload may need its later links to become
                // healthy.
                let is_half = |later: &Change| later.kind == Kind::Workload && later.name == change.name;
                let waits = !plan.changes[place + 1..].iter().any(is_half);
                prepared.clone().carry_out(context, self.yes, &self.following, waits)
            }
            Work::Links(name, spec) => declared::link(context, name, spec, &self.following),
            Work::NoWorkload(name) => declared::remove(context, name),
        }
    }
}

fn question(plan: &Plan) -> String {
    let removed = plan.changes.iter().filter(|change| change.action == Action::Remove);
    let removed: Vec<String> = removed.map(Change::title).collect();
    if removed.is_empty() {
        plan.summary()
    } else {
        format!("{}, which removes {}", plan.summary(), removed.join(", "))
    }
}

const fn past(change: &Change) -> &'static str {
    match (change.action, change.kind) {
        (Action::Add, Kind::Acme) => "is on",
        (Action::Remove, Kind::Acme) => "is off",
        (Action::Remove, Kind::Setting) => "has its default",
        (Action::Add, _) => "is added",
        (Action::Change, _) => "is changed",
        (Action::Remove, _) => "is removed",
    }
}
