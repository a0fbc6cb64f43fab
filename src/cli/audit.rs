//! `postroad audit`: what was changed in the cluster, when, and by which node.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, result::Output};

use super::Context;

/// Show what was changed in the cluster, and by whom
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad audit\n\n\
                        The audit log has an entry for each change to the cluster. An action from a console is \
                        recorded before it is carried out, with who asked for it and why.")]
pub struct Command {
    /// How many entries to show, newest first
    #[arg(long, value_name = "COUNT", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=200))]
    limit: u64,
}

impl Command {
    /// Sends the request and formats the answer.
    ///
    /// # Errors
    /// When no control node answers.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (mut audit, mut output) = context.call(endpoint::AUDIT.request())?;
        audit.lines.truncate(self.limit as usize);
        output.human = grid::audit::cluster(&audit, audit.lines.len()).list(context.style);
        output.data = serde_json::to_value(audit).unwrap_or_default();
        Ok(output)
    }
}
