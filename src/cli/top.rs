//! `postroad top`: lists a node's actors, busiest first.

use clap::{Args, ValueEnum};
use postroad_admin::console::grid;
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, result::Output};

use super::{Context, read};

/// The sort order of the actors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sort {
    Busy,
    Depth,
    Wait,
    Rate,
    Restarts,
    Handled,
    Path,
}

/// List a node's actors, busiest first
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad top --sort depth\n\n\
                        The list is printed once. For a live view, use postroad console. The wait time is the 99th \
                        percentile over the window.")]
pub struct Command {
    /// The node whose actors to list [default: the node on this host]
    #[arg(long, value_name = "NAME")]
    on: Option<String>,
    /// The column to sort by
    #[arg(long, value_enum, default_value_t = Sort::Busy)]
    sort: Sort,
    /// Only list actors whose path or behavior contains this text
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Number of actors to list
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    limit: u64,
    /// The time window for wait times, rates and utilization, in seconds: 5, 20 or 59
    #[arg(long, value_name = "SECONDS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=59))]
    window: u64,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let sort = self.sort.to_possible_value().map_or_default(|value| value.get_name().to_owned());
        let request = endpoint::ACTORS_PAGE
            .request()
            .query("node", self.on.as_deref().unwrap_or_default())
            .query("sort", &sort)
            .query("q", self.search.as_deref().unwrap_or_default())
            .query("limit", &self.limit.to_string())
            .query("window", &self.window.to_string());
        let mut output = context.send(request)?;
        output.human = grid::text(&[grid::actors(&read(&output)?)], context.style);
        Ok(output)
    }
}
