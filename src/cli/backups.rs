//! `postroad backups`: manages the nightly restic backups of workload data and the cluster state.

pub(super) mod input;
mod text;
mod variables;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use postroad_api::{
    Failure, Output, endpoint,
    types::backups::{BackupRequest, BackupSet},
};
use postroad_client::plan::{
    backups::{self, Scope},
    outcome::Outcome,
};
use postroad_cluster::{
    id::Name,
    workload::{backup::location, limits::VERIFY_DAYS_MAX},
};
use postroad_host::output::{progress::ProgressOutput, shell::quoted_path};
use serde_json::json;

use super::{Context, confirm, workload::Interrupt};

/// Manage nightly restic backups of workload data and the cluster state
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad backups set s3:https://s3.example.org/bucket --key-file backups.key \
                        --env-file s3.env\n\n\
                        Without a subcommand, this lists the latest backups. To restore a workload from one of \
                        them, use postroad workload restore. To restore everything after losing hosts, use postroad \
                        recover.\n\n\
                        For a one-time backup file that contains only the cluster state, use postroad backup.")]
pub struct Command {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Enable backups or change their location, and run the first backups
    #[command(after_help = "Example: postroad backups set s3:https://s3.example.org/bucket --key-file backups.key \
                            --env-file s3.env\n\n\
                            restic must be installed on every control node and on every host that runs workloads. \
                            If the location, credentials or key do not work, the command fails and changes nothing. \
                            If a repository is missing, run the command again to recreate it.")]
    Set(Set),
    /// List the latest backup of the cluster and of each workload, and when each repository was verified
    #[command(after_help = "Example: postroad backups list")]
    List,
    /// Run backups now, and wait for them to finish
    #[command(after_help = "Example: postroad backups run shop\n\n\
                            The exit status is 1 if a backup fails or its repository is damaged.")]
    Run {
        /// The workload to back up, along with the cluster state [default: every workload with data or images of its
        /// own]
        workload: Option<Name>,
        /// Return as soon as the cluster has accepted the request
        #[arg(long)]
        no_wait: bool,
    },
    /// Write a complete backup to a damaged repository, and delete the backups that are still damaged
    #[command(after_help = "Example: postroad backups repair shop\n\n\
                            No backup is deleted unless the new one is complete. Repairing corrupt pack files needs \
                            restic 0.17 or later.")]
    Repair {
        /// The workload whose repository to repair [default: the repository of the cluster state]
        workload: Option<Name>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Disable nightly backups. Existing backups are not deleted
    #[command(after_help = "Example: postroad backups disable")]
    Disable,
}

#[derive(Debug, Args)]
struct Set {
    /// A bucket in restic's repository syntax, or the absolute path of a directory that is mounted on every host
    location: String,
    /// The local file with the key that decrypts all backups. If it does not exist, it is created with a random key
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// A local file with restic's environment variables for the storage, as NAME=value lines, or an AWS credentials
    /// file
    /// [default: the current variables, if the location is unchanged]
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// When the nightly backups start, in UTC [default: the current setting, initially 02:00]
    #[arg(long, value_name = "HH:MM", value_parser = input::minute_of_day)]
    at: Option<u32>,
    /// Spread the verification of all backed-up data over this many nightly checks. A higher value downloads less each
    /// night, and 0 checks only the repository structure [default: the current setting, initially 30]
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(..=i64::from(VERIFY_DAYS_MAX)))]
    verify_days: Option<u32>,
    /// Return without waiting for the first backups
    #[arg(long)]
    no_wait: bool,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if a file cannot be used, the node does not respond, or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            None | Some(Verb::List) => list(context),
            Some(Verb::Set(set)) => set.run(context),
            Some(Verb::Run { workload, no_wait }) => {
                let request = BackupRequest { workload: workload.as_ref().map(ToString::to_string), repair: false };
                let response = context.send(endpoint::BACKUPS_RUN.with(&request))?;
                follow(context, response, workload.as_ref().map_or(Scope::All, Scope::Workload), *no_wait, "")
            }
            Some(Verb::Repair { workload, yes }) => repair(context, workload.as_ref(), *yes),
            Some(Verb::Disable) => disable(context),
        }
    }
}

impl Set {
    fn run(&self, context: &Context) -> Result<Output, Failure> {
        // Validate the arguments first, so that a mistyped command does not leave a key file behind.
        location::check(&self.location)?;
        let variables = self.env_file.as_deref().map(input::read_variables).transpose()?;
        let progress = ProgressOutput::new(context.style, context.global.json);
        let (key, is_new) = input::read_or_generate_key(&self.key_file)?;
        if is_new {
            progress.line(format!("wrote a new key to {}", quoted_path(&self.key_file)));
        }
        let request = BackupSet {
            location: self.location.clone(),
            key,
            variables,
            minute_of_day: self.at,
            verify_days: self.verify_days,
        };
        let (page, response) = context
            .call(endpoint::BACKUPS_SET.with(&request))
            .map_err(|failure| explain_new_key(failure, &self.key_file, is_new))?;
        progress.line(text::schedule(&page));
        let footer = text::what_to_keep(&self.location, &self.key_file, self.env_file.as_deref());
        follow(context, response, Scope::All, self.no_wait, &footer)
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (mut page, mut output) = context.call(endpoint::BACKUPS_PAGE.request())?;
    let recorded = page.clone();
    let warnings = backups::compare_with_repositories(&context.client()?, &mut page)?;
    // Replace only the corrected parts, to preserve any extra fields that a newer node has sent.
    if let Some(cluster) = &page.cluster
        && page.cluster != recorded.cluster
    {
        output.data["cluster"]["last"] = json!(cluster.last);
    }
    for (name, backup) in &page.workloads {
        if recorded.workloads.get(name) != Some(backup) {
            output.data["workloads"][name.as_str()]["last"] = json!(backup.last);
        }
    }
    Ok(Output { human: text::list(&page, context.style), ..output }.warn(warnings))
}

fn repair(context: &Context, workload: Option<&Name>, yes: bool) -> Result<Output, Failure> {
    let (page, _) = context.call(endpoint::BACKUPS_PAGE.request())?;
    // If there is no such backup, skip the prompt. The cluster rejects the request and gives the reason.
    if let Some(backup) = workload.map_or(page.cluster.as_ref(), |name| page.workloads.get(name)) {
        confirm(yes, &text::repair_question(workload, backup))?;
    }
    let request = BackupRequest { workload: workload.map(ToString::to_string), repair: true };
    let response = context.send(endpoint::BACKUPS_RUN.with(&request))?;
    follow(context, response, workload.map_or(Scope::Cluster, Scope::Workload), false, "")
}

/// Explains a wrong-password error if the key file was just created, because its path was probably mistyped.
fn explain_new_key(failure: Failure, key_file: &Path, is_new: bool) -> Failure {
    if !is_new || failure.details["cause"] != "wrong-password" {
        return failure;
    }
    failure.hint(format!(
        "{} did not exist, so a new key was generated, which cannot decrypt the existing backups. Pass their key \
         file, or choose another location",
        quoted_path(key_file)
    ))
}

/// Follows the requested backups. `footer` is appended to the output, even if the command is interrupted.
fn follow(
    context: &Context,
    response: Output,
    scope: Scope<'_>,
    no_wait: bool,
    footer: &str,
) -> Result<Output, Failure> {
    if no_wait {
        let human = format!("Backups requested. To check their progress: postroad backups list{footer}");
        return Ok(Outcome::Detached.mark(Output { human, ..response }));
    }
    let interrupt = Interrupt::catch(context.global.json);
    let progress = ProgressOutput::new(context.style, context.global.json);
    let mut printed = BTreeSet::new();
    let followed = backups::follow(&context.client()?, response, scope, &mut |page, response| {
        let human = format!(
            "\nInterrupted. The backups continue in the background. To check their progress: postroad backups \
             list{footer}"
        );
        interrupt.prepare(Outcome::Interrupted.mark(Output { human, ..response.clone() }));
        for step in text::steps(page, scope) {
            if printed.insert(step.clone()) {
                progress.line(step);
            }
        }
    });
    drop(interrupt);
    let (outcome, page, response) = followed?;
    let human = text::results(&page, scope, outcome) + footer;
    Ok(outcome.mark(Output { human, ..response }).warn(text::warnings(&page, scope)))
}

fn disable(context: &Context) -> Result<Output, Failure> {
    let (before, _) = context.call(endpoint::BACKUPS_PAGE.request())?;
    let mut output = context.send(endpoint::BACKUPS_DISABLE.request())?;
    output.human = text::disabled(before.location.as_deref());
    Ok(output)
}
