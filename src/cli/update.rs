//! `postroad update`: installs a release on every node of the cluster, while connections stay open.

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
use postroad_host::output::{errors::Failure, result::Output};

use self::follow::Follow;
use super::{Context, confirm, setup::host_program};

/// Install a release on every node, while connections stay open
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad update start postroad-0.3.0.tar.gz\n\n\
                        A node installs only a release that is signed by a key in its own configuration, under \
                        [update] keys. To install this machine's release over ssh, with no key: postroad upgrade")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show what an update would do to each node and what it would interrupt, and change nothing
    #[command(after_help = "Example: postroad update plan postroad-0.3.0.tar.gz")]
    Plan(start::Release),
    /// Upload a release, install it node by node, and show the progress
    #[command(after_help = "Example: postroad update start postroad-0.3.0.tar.gz\n\n\
                            Relays go first, then the other nodes, then the control nodes. The update stops at the \
                            first node that fails. It continues if this command is interrupted.")]
    Start(start::Start),
    /// Show how far the latest update has come on each node
    #[command(after_help = "Example: postroad update status --follow")]
    Status {
        /// Show the progress until the update ends
        #[arg(long)]
        follow: bool,
    },
    /// Stop the update after the nodes that are being replaced now
    #[command(after_help = "Example: postroad update pause")]
    Pause,
    /// Continue a paused or failed update, or repeat it for the nodes that it has skipped
    #[command(after_help = "Example: postroad update retry --skip web-4")]
    Retry {
        /// Leave this node out; may be repeated
        #[arg(long, value_name = "NODE")]
        skip: Vec<String>,
        /// Reset the connections that a node cannot hand over, instead of failing
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        follow: Follow,
    },
    /// End the update, and leave each node on the release that it runs now
    #[command(after_help = "Example: postroad update abandon --yes")]
    Abandon {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Take every node that the latest update has changed back to its previous release
    #[command(after_help = "Example: postroad update restore --yes")]
    Restore {
        /// Do not ask
        #[arg(long)]
        yes: bool,
        /// Reset the connections that a node cannot hand over, instead of failing
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        follow: Follow,
    },
    /// Give up the way back, and raise the format level if the release brings a new one
    #[command(after_help = "Example: postroad update confirm --yes")]
    Confirm {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    #[command(flatten)]
    Signing(sign::Verb),
}

impl Command {
    /// Runs the verb.
    ///
    /// # Errors
    /// When no control node answers, a rule refuses, or the update fails.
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
                confirm_change(context, *yes, "the update ends, and each node stays on the release that it runs now")?;
                follow::summarized(context.send(endpoint::UPDATE_ABANDON.request())?)
            }
            Verb::Restore { yes, force, follow } => {
                confirm_change(
                    context,
                    *yes,
                    "every node that the latest update has changed goes back to its previous release",
                )?;
                host_program::put_back(context)?;
                follow.run(
                    context,
                    context.send(endpoint::UPDATE_RESTORE.with(&UpdateRetry { skip: Vec::new(), force: *force }))?,
                )
            }
            Verb::Confirm { yes } => {
                confirm_change(context, *yes, "the latest update can no longer be undone afterwards")?;
                let (UpdateConfirmed { before, level }, mut output) =
                    context.call(endpoint::UPDATE_CONFIRM.request())?;
                let change = if level > before { "has risen to" } else { "stays at" };
                output.human =
                    format!("The update is confirmed and cannot be undone; the format level {change} {level}");
                Ok(output)
            }
            Verb::Signing(verb) => verb.run(context),
        }
    }
}

/// Asks before a change to the latest update, unless there is none to change.
fn confirm_change(context: &Context, yes: bool, what: &str) -> Result<(), Failure> {
    if !yes && context.call(endpoint::UPDATE_PAGE.request())?.0.run.is_none() {
        return Err(no_run().into());
    }
    confirm(yes, what)
}
