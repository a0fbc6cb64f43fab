//! `postroad address list`: shows whether each HTTP address is online.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use postroad_admin::{
    console::grid::traffic,
    model::{addresses::Addresses, answers::Condition},
};
use postroad_api::{Failure, Output, endpoint};

use super::{Context, read};

/// How long to wait for pending checks. A hung program is detected after 12 s and reported 2 s later.
const CHECKS_WAIT: Duration = Duration::from_secs(15);

/// Check the HTTP addresses of workloads and links
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad address list")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check the addresses from each ingress node and list up to 1,000 of them, worst first
    #[command(after_help = "Example: postroad address list")]
    List,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let Verb::List = self.verb;
        let deadline = Instant::now() + CHECKS_WAIT;
        loop {
            let (_, output) = context.call(endpoint::ADDRESSES_PAGE.request().query("limit", "1000"))?;
            let page: Addresses = read(&output)?;
            if !page.excerpt.by_state.contains_key(&Condition::Pending) || Instant::now() >= deadline {
                return Ok(Output { human: traffic::addresses(&page).text(context.style), ..output });
            }
            sleep(CHECKS_WAIT / 60);
        }
    }
}
