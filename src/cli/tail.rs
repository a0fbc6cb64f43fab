//! `postroad tail`: shows an actor's recent messages, and optionally follows new ones.

use std::{
    io::{self, Write as _},
    thread::sleep,
    time::Duration,
};

use clap::Args;
use postroad_admin::{
    console::grid,
    model::actor::{Actor, name},
};
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, format::nanoseconds, result::Output};
use postroad_runtime::inspect::JournalEntryView;

use super::{Context, read};

/// The interval for polling new messages.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Show or follow an actor's recent messages
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad tail node/control\n\n\
                        With --follow, the command runs until Ctrl-C and prints one line per message, or one JSON \
                        object with --json. If more than 256 messages arrive within half a second, only the newest \
                        are shown.")]
pub struct Command {
    /// The actor's path, as shown by postroad top
    path: String,
    /// Show new messages as they arrive
    #[arg(short, long)]
    follow: bool,
    /// The node that runs the actor [default: the node on this host]
    #[arg(long, value_name = "NAME")]
    on: Option<String>,
    /// Number of recent messages to show
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=256))]
    messages: u64,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the actor does not exist.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let mut output = self.fetch(context, self.messages)?;
        let page: Actor = read(&output)?;
        if !self.follow {
            output.human = grid::text(&[grid::messages(&page)], context.style);
            return Ok(output);
        }
        let mut last = 0;
        let mut page = page;
        loop {
            // The response lists the newest message first, but a log starts with the oldest.
            for message in page.messages.iter().rev().filter(|message| message.number > last) {
                if print_entry(message, context.global.json).is_err() {
                    // The reader closed the pipe, as `head` does.
                    return Ok(Output::default());
                }
            }
            last = page.messages.first().map_or(last, |message| message.number.max(last));
            sleep(POLL_INTERVAL);
            page = read(&self.fetch(context, 256)?)?;
        }
    }

    fn fetch(&self, context: &Context, messages: u64) -> Result<Output, Failure> {
        let request = endpoint::ACTOR_PAGE
            .request(&self.path)
            .query("node", self.on.as_deref().unwrap_or_default())
            .query("messages", &messages.to_string());
        context.send(request)
    }
}

fn print_entry(message: &JournalEntryView, json: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if json {
        writeln!(out, "{}", serde_json::to_string(message).unwrap_or_default())
    } else {
        let effects: Vec<String> = message.effects.iter().map(name).collect();
        let effects = message.failure.clone().unwrap_or_else(|| effects.join(", "));
        let took = message.took_ns.map_or_else(String::new, nanoseconds);
        let number = message.number;
        let kind = &message.kind;
        let sender = &message.sender;
        let trace = message.trace;
        let waited = nanoseconds(message.waited_ns);
        writeln!(out, "{number:>8}  {kind:<18} {sender:<28} waited {waited:>8}  took {took:>8}  {trace}  {effects}")
    }
}
