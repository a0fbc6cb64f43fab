//! `postroad explain`: why a link's circuits are on their relays, what a relay carries, and what would happen if it
//! died.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, result::Output};

use super::{Context, read, segment};

/// Explain why a link is on its relays, and what would happen if a relay died
#[derive(Debug, Args)]
#[command(alias = "why")]
#[command(after_help = "Example: postroad explain db\n\n\
                        For a link, shows each relay with its round trip from both ends, its role and why, and then \
                        each circuit (connection between two nodes) that carries the link. For a relay, shows what it carries. For a link and a relay, \
                        shows why the link does or does not use that relay. Each form also predicts what would \
                        happen if a relay died now, using the code that would decide it.")]
pub struct Command {
    /// A link or a relay [default: all of them]
    name: Option<String>,
    /// A relay: explain why the link does or does not use it
    relay: Option<String>,
}

impl Command {
    /// Sends the request and formats the answer.
    ///
    /// # Errors
    /// When the node does not answer, or nothing has that name.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let ask = |key: &str, name: &str| context.send(endpoint::EXPLAIN_PAGE.request().query(key, name));
        let relay = self.relay.as_deref().map(segment).transpose()?;
        let mut output = match (self.name.as_deref().map(segment).transpose()?, relay) {
            (None, _) => ask("link", ""),
            (Some(link), Some(relay)) => {
                context.send(endpoint::EXPLAIN_PAGE.request().query("link", link).query("relay", relay))
            }
            // Where a link and a relay have the same name, the link is meant more often.
            (Some(name), None) => match ask("link", name) {
                Err(failure) if failure.code == "LINK_UNKNOWN" => ask("relay", name).map_err(|other| {
                    if other.code == "RELAY_UNKNOWN" {
                        Failure::refused("NAME_UNKNOWN", format!("there is no link and no relay {name:?}"))
                            .hint("See them: postroad link list, postroad relay list")
                    } else {
                        other
                    }
                }),
                answer => answer,
            },
        }?;
        output.human = grid::text(&grid::explain(&read(&output)?), context.style);
        Ok(output)
    }
}
