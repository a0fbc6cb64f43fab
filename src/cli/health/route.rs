//! `postroad health route list|show|watch`: shows this node's view of the servers that clients connect to.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use postroad_api::{
    endpoint,
    types::{RouteList, ServedRoute},
};
use postroad_cluster::{health::route::RouteServer, id::Name};
use postroad_host::output::{errors::Failure, result::Output, table::Table};

use super::{mark_if_stale, watch};
use crate::cli::Context;

/// List routes and their servers, or keep a server list up to date for nginx, HAProxy and others
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad health route show web\n\n\
                        A route is a named group of servers that clients choose from. Every node knows all routes, \
                        even while no control node is reachable. Unreachable servers are excluded, unless the route \
                        has no healthier server.")]
pub(super) struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List all routes with the servers that are offered to clients
    #[command(after_help = "Example: postroad health route list")]
    List,
    /// Show the servers that a route offers to clients, preferred servers first
    #[command(after_help = "Example: postroad health route show web")]
    Show {
        /// The route's name
        route: Name,
    },
    /// Write a route's servers to a file or run a command whenever they change
    Watch(watch::Watch),
}

impl Command {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::List => list(context),
            Verb::Show { route } => {
                let (ServedRoute { route, servers }, mut output) = context.call(endpoint::ROUTE_SHOW.request(route))?;
                let mut routes = BTreeMap::new();
                routes.insert(route, servers);
                output.human = table(&routes, &output).render_whole(context.style);
                Ok(output)
            }
            Verb::Watch(watch) => watch.run(context),
        }
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (RouteList { routes }, mut output) = context.call(endpoint::ROUTE_LIST.request())?;
    output.human = if routes.is_empty() {
        "no routes yet. To add a server to one: postroad health server set NAME --route ROUTE".to_owned()
    } else {
        table(&routes, &output).render_whole(context.style)
    };
    Ok(output)
}

fn table(routes: &BTreeMap<String, Vec<RouteServer>>, response: &Output) -> Table {
    let mut table = Table::new(["route", "server", "address", "state"]);
    for (route, servers) in routes {
        let mut route = route.clone();
        for server in servers {
            let state = mark_if_stale(&state(server), response);
            table.row([std::mem::take(&mut route), server.name.to_string(), server.address.clone(), state]);
        }
    }
    table
}

/// Describes the state of a server in a route.
fn state(server: &RouteServer) -> String {
    match server.verdict {
        Some(verdict) => format!("{}, but the route has no healthier server", verdict.as_str()),
        None if server.unreached => "marked: no prober can reach it".to_owned(),
        None if server.marked => "marked: other servers are preferred".to_owned(),
        None => "ok".to_owned(),
    }
}
