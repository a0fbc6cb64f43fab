//! `postroad plan`: shows what `apply` would change.

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use data_encoding::HEXLOWER;
use postroad_api::{Failure, Output, format::plural, status::workload::WorkloadState};
use postroad_cluster::printable::{printable, some};
use postroad_host::output::{result::Style, shell::quoted_path};
use postroad_trust::sha256;
use serde_json::{Value, json};

use super::{
    changes::{self, Action, Change, Operation},
    cluster::Cluster,
    directory::Files,
    forms::{Kind, MEDIA_FILE},
    rehearsal,
};
use crate::cli::Context;

/// The exit status of a plan that has changes. Statuses 1 to 5 indicate errors.
const DIFFERS: u8 = 6;

/// The length of a plan id in bytes. The id only distinguishes plans. It does not protect against users who may apply.
pub(super) const ID_BYTES: usize = 6;

/// Show what apply would change, without changing the cluster
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad plan fleet\n\n\
                        The exit status is 0 if there are no changes and 6 if there are. Any other status is an \
                        error. Hosts may pull the images that the files refer to. To create the files from a \
                        running cluster, run: postroad export fleet")]
pub struct Command {
    #[command(flatten)]
    scope: Scope,
}

/// The arguments shared by `plan` and `apply`.
#[derive(Debug, Args)]
pub(super) struct Scope {
    /// The directory of configuration files
    directory: PathBuf,
    /// Also remove links, workloads, balancers and servers that are not in the files, and reset omitted settings
    #[arg(long)]
    prune: bool,
    /// If no host can pull an image, upload it from this machine, even for a plan. Compose images are built first
    #[arg(long)]
    build: bool,
}

impl Scope {
    /// Formats the scope as command-line arguments.
    pub(super) fn to_arguments(&self) -> String {
        let flags =
            [(self.prune, " --prune"), (self.build, " --build")].map(|(is_on, flag)| if is_on { flag } else { "" });
        quoted_path(&self.directory) + &flags.concat()
    }
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if a file is invalid or no control node is reachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let plan = Plan::make(context, &self.scope)?;
        let mut human = plan.text(context.style);
        if !plan.changes.is_empty() {
            let apply = format!("postroad apply {}", self.scope.to_arguments());
            human = format!("{human}\nTo apply exactly this plan: {apply} --plan {}", plan.id);
            _ = context.exit.set(ExitCode::from(DIFFERS));
        }
        let workload_warnings = plan.changes.iter().flat_map(|change| match &change.operation {
            Operation::Workload(prepared) => {
                prepared.draft.warnings.iter().map(|warning| format!("{}: {warning}", change.title())).collect()
            }
            _ => Vec::new(),
        });
        Ok(Output::new(plan.json(), human).warn(plan.warnings()).warn(workload_warnings))
    }
}

pub(super) struct Plan {
    pub(super) files: Files,
    pub(super) cluster: Cluster,
    /// The changes, in the order to apply them.
    pub(super) changes: Vec<Change>,
    /// Removals that are skipped because `--prune` was not given.
    kept: Vec<Change>,
    /// Warnings about workloads that match their files.
    notes: Vec<String>,
    /// The plan's id. Two plans have the same id if they make the same changes to resources in the same state.
    pub(super) id: String,
}

impl Plan {
    pub(super) fn make(context: &Context, scope: &Scope) -> Result<Self, Failure> {
        let files = Files::read_to_apply(&scope.directory)?;
        let cluster = Cluster::read(&context.client()?)?;
        if let Some(stale_warning) = &cluster.stale_warning {
            return Err(Failure::unreachable(format!(
                "cannot plan without the cluster's current state: {stale_warning}"
            ))
            .hint("Check the control nodes: postroad status"));
        }
        let mut notes = Vec::new();
        let mut changes = changes::find(context, &files, &cluster, scope.build, &mut notes)?;
        let mut kept = changes::undeclared(&files, &cluster);
        if scope.prune {
            changes.append(&mut kept);
        }
        let changes = rehearsal::order(changes, &files, &cluster)?;
        let facts = changes.iter().map(|change| {
            json!([
                change.kind.as_str(),
                change.name,
                word(change.action),
                change.lines,
                change.hidden,
                cluster.configuration.fingerprint(change.kind, &change.name)
            ])
        });
        let facts = json!([cluster.name, facts.collect::<Value>()]).to_string();
        let id = HEXLOWER.encode(&sha256(&[facts.as_bytes()])[..ID_BYTES]);
        Ok(Self { files, cluster, changes, kept, notes, id })
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let is_table_missing = self.cluster.configuration.media.is_some() && self.files.media.is_none();
        let media = is_table_missing
            .then(|| format!("{MEDIA_FILE} does not exist, so the cluster's media table is left unchanged"));
        self.files.warnings.iter().chain(&self.notes).cloned().chain(media).chain(self.warnings_of_outages()).collect()
    }

    /// Warns about workloads that are down. A workload that failed to start matches its file, so no change would show
    /// it.
    fn warnings_of_outages(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, workload) in &self.cluster.configuration.workloads {
            let is_same_workload = |change: &Change| change.kind == Kind::Workload && change.name == name.as_str();
            if let Some(status) = &workload.status
                && status.state == WorkloadState::Down
                && !self.changes.iter().chain(&self.kept).any(is_same_workload)
            {
                let reason = status.reason.as_deref().unwrap_or_default();
                let warning = format!("workload {name} matches its file, but is down: {reason}");
                warnings.push(printable(&warning).into_owned());
            }
        }
        warnings
    }

    /// Returns a summary such as "2 additions and 1 removal in harbour".
    pub(super) fn summary(&self) -> String {
        let counts = [(Action::Add, "addition"), (Action::Change, "change"), (Action::Remove, "removal")]
            .map(|(action, noun)| (self.changes.iter().filter(|change| change.action == action).count() as u64, noun));
        let parts: Vec<String> =
            counts.iter().filter(|counted| counted.0 > 0).map(|(count, noun)| plural(*count, noun)).collect();
        match parts.split_last() {
            None => format!("nothing to change in {}", self.cluster.name),
            Some((only, [])) => format!("{only} in {}", self.cluster.name),
            Some((last, others)) => format!("{} and {last} in {}", others.join(", "), self.cluster.name),
        }
    }

    pub(super) fn text(&self, style: Style) -> String {
        let mut lines = Vec::new();
        for change in &self.changes {
            lines.push(style.heading(format!("{} {}", word(change.action), change.title())));
            lines.extend(change.lines.iter().map(|line| match line.chars().next() {
                Some('+') => format!("  {}", style.good(line)),
                Some('-') => format!("  {}", style.bad(line)),
                Some('!') => format!("  {}", style.warning(line)),
                _ => format!("  {line}"),
            }));
        }
        lines.extend((!lines.is_empty()).then(String::new));
        lines.push(self.summary());
        if !self.kept.is_empty() {
            let kept = some(self.kept.iter().map(Change::title));
            lines.push(format!("Not in the files (kept unless you add --prune): {kept}"));
        }
        lines.join("\n")
    }

    pub(super) fn json(&self) -> Value {
        let changes = self.changes.iter().map(|change| {
            let media = if matches!(change.operation, Operation::Media(_)) {
                self.files.media.as_ref().map(|(path, _)| path)
            } else {
                None
            };
            let path = self.files.source(change.kind, &change.name).map(|source| &source.path).or(media);
            json!({
                "action": word(change.action),
                "kind": change.kind.as_str(),
                "name": change.name,
                "file": path.map(|path| path.to_string_lossy()),
                "lines": change.lines,
            })
        });
        let kept = self.kept.iter().map(|change| json!({ "kind": change.kind.as_str(), "name": change.name }));
        json!({
            "cluster": self.cluster.name,
            "plan": self.id,
            "changes": changes.collect::<Value>(),
            "kept": kept.collect::<Value>(),
        })
    }
}

const fn word(action: Action) -> &'static str {
    match action {
        Action::Add => "add",
        Action::Change => "change",
        Action::Remove => "remove",
    }
}
