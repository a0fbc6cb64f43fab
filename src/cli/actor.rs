//! `postroad actor`: shows an actor's state, recent messages and history.

use std::{fs::OpenOptions, io::Write as _, os::unix::fs::OpenOptionsExt as _, path::PathBuf};

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::{Request, endpoint};
use postroad_host::output::{errors::Failure, result::Output, shell::quoted_path};
use serde::Deserialize;
use serde_json::Value;

use super::{Context, read};

/// Show the state, messages and history of an actor (a task inside a node)
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad actor node/control\n\n\
                        Shows the state that the actor last published and what its last message changed, even if \
                        the actor is stuck or dead. --at recomputes an earlier state from the actor's journal. \
                        --save writes the messages up to that state to a file, which developers can replay with \
                        simulations replay.")]
pub struct Command {
    /// The actor's path, as shown by postroad top
    path: String,
    /// The node that runs the actor [default: the node on this host]
    #[arg(long, value_name = "NAME")]
    on: Option<String>,
    /// Show the state after the event with this number, instead of the current state
    #[arg(long, value_name = "EVENT")]
    at: Option<u64>,
    /// Number of recent messages to show
    #[arg(long, value_name = "COUNT", default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..=256))]
    messages: u64,
    /// Write the messages up to the shown state to this file, for simulations replay
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// The fields that recordings have in every release. The response is saved unchanged, because its other fields identify
/// its format.
#[derive(Deserialize)]
struct Recording {
    node: String,
    path: String,
    first: u64,
    last: u64,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable, the actor does not exist, or the file cannot be written.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if let Some(file) = &self.save {
            return self.save(context, file);
        }
        let request = self.select(endpoint::ACTOR_PAGE.request(&self.path));
        let mut output = context.send(request.query("messages", &self.messages.to_string()))?;
        output.human = grid::text(&grid::actor(&read(&output)?), context.style);
        Ok(output)
    }

    /// Adds the `--on` and `--at` values to the request.
    fn select(&self, request: Request<Value>) -> Request<Value> {
        request
            .query("node", self.on.as_deref().unwrap_or_default())
            .query("at", &self.at.map_or_else(String::new, |at| at.to_string()))
    }

    fn save(&self, context: &Context, file: &PathBuf) -> Result<Output, Failure> {
        let mut output = context.send(self.select(endpoint::RECORDING_PAGE.request(&self.path)))?;
        let recording: Recording = read(&output)?;
        // A recording can contain a workload's environment variables.
        let created = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
        created.and_then(|mut created| created.write_all(output.data.to_string().as_bytes())).map_err(|error| {
            Failure::failed("FILE_UNWRITABLE", format!("could not write {}: {error}", file.display()))
        })?;
        output.human = format!(
            "{} contains events {} to {} of {} on {}\nTo replay them: simulations replay {}",
            file.display(),
            recording.first,
            recording.last,
            recording.path,
            recording.node,
            quoted_path(file)
        );
        Ok(output)
    }
}
