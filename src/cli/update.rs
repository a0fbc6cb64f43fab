//! `postroad update`: installs a signed release on every node of the cluster, without dropping connections.

mod follow;
pub(super) mod own_release;
mod sign;
mod start;
mod upload;

use clap::{Args, Subcommand};
use postroad_admin::console::grid;
use postroad_api::{
    endpoint,
    status::update::RunStatus,
    types::{UpdateConfirmed, UpdateRetry},
};
use postroad_cluster::update::record::no_run;
use postroad_core::level::Level;
use postroad_host::output::{errors::Failure, result::Output};

use self::follow::Follow;
use super::{Context, confirm, setup::host_program};

/// Install a signed release on every node, without SSH or dropped connections
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad update start postroad-0.3.0.tar.gz\n\n\
                        The release is distributed through the cluster. A node installs it only if it is signed by \
                        a key that is listed under [update] keys in the node's own configuration.\n\n\
                        To install this machine's release over SSH, without a signing key, use: postroad upgrade")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show what an update would do to each node and what it would interrupt, without changing anything
    #[command(after_help = "Example: postroad update plan postroad-0.3.0.tar.gz")]
    Plan(start::Release),
    /// Upload a release, install it node by node, and show the progress
    #[command(after_help = "Example: postroad update start postroad-0.3.0.tar.gz\n\n\
                            Relays are updated first, then plain nodes, and then control nodes. The update stops at \
                            the first node that fails. It continues even if this command is interrupted.")]
    Start(start::Start),
    /// Show the progress of the latest update on each node
    #[command(after_help = "Example: postroad update status --follow")]
    Status {
        /// Keep showing progress until the update finishes
        #[arg(long)]
        follow: bool,
    },
    /// Pause the update after the nodes that are currently being updated
    #[command(after_help = "Example: postroad update pause")]
    Pause,
    /// Resume a paused or failed update, or repeat it for the nodes that it skipped
    #[command(after_help = "Example: postroad update retry --skip web-4")]
    Retry {
        /// Skip this node. Can be repeated
        #[arg(long, value_name = "NODE")]
        skip: Vec<String>,
        /// Reset the connections that a node cannot hand over, instead of failing
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        follow: Follow,
    },
    /// Abort the update, and leave each node on its current release
    #[command(after_help = "Example: postroad update abandon --yes")]
    Abandon {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Roll back every node that the latest update changed to its previous release
    #[command(after_help = "Example: postroad update restore --yes")]
    Restore {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Reset the connections that a node cannot hand over, instead of failing
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        follow: Follow,
    },
    /// Make the update permanent, and raise the format level if the release has a new one. You can no longer roll back
    #[command(after_help = "Example: postroad update confirm --yes")]
    Confirm {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    #[command(flatten)]
    Signing(sign::Verb),
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if no control node responds, a rule rejects the request, or the update fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Plan(release) => release.plan(context),
            Verb::Start(start) => start.run(context),
            Verb::Status { follow } => {
                let (status, mut output) = context.call(endpoint::UPDATE_PAGE.request())?;
                if *follow && status.run.as_ref().is_some_and(RunStatus::is_active) {
                    return Follow::default().run(context, output);
                }
                output.human = grid::update::run(&status).list(context.style);
                Ok(output)
            }
            Verb::Pause => follow::summarized(context.send(endpoint::UPDATE_PAUSE.request())?),
            Verb::Retry { skip, force, follow } => follow.run(
                context,
                context.send(endpoint::UPDATE_RETRY.with(&UpdateRetry { skip: skip.clone(), force: *force }))?,
            ),
            Verb::Abandon { yes } => {
                confirm_change(
                    context,
                    *yes,
                    "the update will be abandoned, and each node will stay on its current release",
                )?;
                follow::summarized(context.send(endpoint::UPDATE_ABANDON.request())?)
            }
            Verb::Restore { yes, force, follow } => {
                confirm_change(
                    context,
                    *yes,
                    "every node that the latest update changed will be rolled back to its previous release",
                )?;
                host_program::restore_binaries(context)?;
                follow.run(
                    context,
                    context.send(endpoint::UPDATE_RESTORE.with(&UpdateRetry { skip: Vec::new(), force: *force }))?,
                )
            }
            Verb::Confirm { yes } => {
                let what = "you will no longer be able to roll back the latest update";
                if context.call(endpoint::UPDATE_PAGE.request())?.0.level < Level::NEWEST {
                    confirm(*yes, what)?;
                } else {
                    confirm_change(context, *yes, what)?;
                }
                let (UpdateConfirmed { before, level }, mut output) =
                    context.call(endpoint::UPDATE_CONFIRM.request())?;
                let change = if level > before { "was raised to" } else { "stays at" };
                output.human = format!(
                    "The update is confirmed and can no longer be rolled back. The format level {change} {level}"
                );
                Ok(output)
            }
            Verb::Signing(verb) => verb.run(context),
        }
    }
}

/// Asks for confirmation before changing the latest update. Fails without asking if there is no update.
fn confirm_change(context: &Context, yes: bool, what: &str) -> Result<(), Failure> {
    if !yes && context.call(endpoint::UPDATE_PAGE.request())?.0.run.is_none() {
        return Err(no_run().into());
    }
    confirm(yes, what)
}
