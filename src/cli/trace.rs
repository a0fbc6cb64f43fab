//! `postroad trace`: shows a request's path through actors and nodes.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::endpoint;
use postroad_core::trace::TraceId;
use postroad_host::output::{errors::Failure, result::Output};

use super::{Context, read};

/// Trace a request through actors and nodes
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad trace 4f0c2a9be1d37765\n\n\
                        A trace id identifies a request and every message that it causes, across all nodes. \
                        Commands that change something print their trace id (the trace field in --json), and \
                        postroad actor shows the id of each message. Nodes keep only the most recent messages of \
                        each actor.")]
pub struct Command {
    /// The trace id (16 hexadecimal digits)
    id: TraceId,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let mut output = context.send(endpoint::TRACE_PAGE.request(self.id))?;
        output.human = grid::text(&[grid::trace(&read(&output)?)], context.style);
        Ok(output)
    }
}
