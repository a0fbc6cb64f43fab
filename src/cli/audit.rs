//! `postroad audit`: shows what changed in the cluster, when, and through which node.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, result::Output};

use super::Context;

/// Show the audit log of changes to the cluster
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad audit\n\n\
                        The audit log has an entry for every change to the cluster. Console actions are logged \
                        before they run, together with the user and the reason.")]
pub struct Command {
    /// Number of entries to show, newest first
    #[arg(long, value_name = "COUNT", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=200))]
    limit: u64,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if no control node is reachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (mut audit, mut output) = context.call(endpoint::AUDIT.request())?;
        audit.lines.truncate(self.limit as usize);
        output.human = grid::audit::cluster(&audit, audit.lines.len()).list(context.style);
        output.data = serde_json::to_value(audit).unwrap_or_default();
        Ok(output)
    }
}
