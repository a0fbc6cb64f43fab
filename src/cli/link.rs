//! `postroad link add|list|show|set|retarget|remove|test`: private connections from a local address on some nodes to a
//! target behind another.

mod set;
mod test;

use std::collections::BTreeMap;

use axum::http::Method;
use clap::{Args, Subcommand};
use postroad_admin::api::types;
use postroad_client::options::link::{End, end};
use postroad_cluster::{id::Name, limits::SPREAD_DEFAULT};
use postroad_host::output::{
    errors::Failure,
    format::{self, now, plural},
    result::Output,
    table::Table,
};
use serde::Deserialize;
use serde_json::json;

use super::{Context, read, segment};

/// Forward TCP connections between nodes: add, list, show, change, test and remove links
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad link list")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::doc_markdown, reason = "people read these as help, where backticks are noise")]
enum Verb {
    /// Add a link: connections to an address on one node are forwarded to a target behind another
    #[command(after_help = "Example: postroad link add db --from web-1=127.0.0.1:5432 --to db-1=127.0.0.1:5432\n\n\
                            Programs on web-1 then connect to 127.0.0.1:5432 and reach port 5432 on db-1. The node \
                            that listens is called a consumer, and each forwarded connection is called a flow.")]
    Add {
        /// The link's name
        name: Name,
        /// A node that accepts connections, and the address that it listens on; localhost means both 127.0.0.1 and ::1.
        /// Can be repeated
        #[arg(long, value_name = "NODE=ADDRESS:PORT", required = true, value_parser = end)]
        from: Vec<End>,
        /// The node that connects to the target, and the target's address as seen from that node
        #[arg(long, value_name = "NODE=HOST:PORT", value_parser = end)]
        to: End,
        /// How many relays new connections are spread over, 1 to 8. With more relays, fewer connections stall when one
        /// dies; each relay costs one more circuit between the nodes
        #[arg(long, value_name = "RELAYS", default_value_t = SPREAD_DEFAULT)]
        spread: u8,
    },
    /// List the links
    #[command(after_help = "Example: postroad link list")]
    List,
    /// Show one link
    #[command(after_help = "Example: postroad link show db")]
    Show {
        /// The link's name
        name: String,
    },
    /// Change a link's target address, keeping its target node
    #[command(after_help = "Example: postroad link retarget db --to 127.0.0.1:5433\n\n\
                            Connections to the old target are closed. New connections wait until the change has \
                            taken effect.")]
    Retarget {
        /// The link's name
        name: String,
        /// The new target address, as seen from the link's target node
        #[arg(long, value_name = "HOST:PORT", value_parser = super::host_port)]
        to: String,
    },
    /// Add or remove listening nodes, move the target to another node, change the spread, or reserve the link
    #[command(after_help = "Example: postroad link set db --from web-2=localhost:5432 --no-from web-1\n\n\
                            Removing a listening node closes its connections. Changing the target closes all \
                            connections. Other changes close none.\n\n\
                            Links between the same two nodes share circuits, so the largest of their spreads applies \
                            to all of them.")]
    Set(set::Change),
    /// Measure a link up to its target node: latency, throughput and, optionally, the stall when a relay dies
    #[command(after_help = "Example: postroad link test db --kill-relay")]
    Test(test::Trial),
    /// Remove a link, and close its open connections
    #[command(after_help = "Example: postroad link remove db")]
    Remove {
        /// The link's name
        name: String,
        /// Has no effect: this command never asks, and prints how to add the link again
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Deserialize)]
struct Links {
    links: Vec<types::Link>,
}

impl Command {
    /// Runs the verb.
    ///
    /// # Errors
    /// When the node does not answer or the cluster refuses.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { name, from, to, spread } => add(context, name, from, to, *spread),
            Verb::List => list(context),
            Verb::Show { name } => show(context, name),
            Verb::Retarget { name, to } => retarget(context, name, to),
            Verb::Set(change) => change.run(context),
            Verb::Test(test) => test.run(context),
            Verb::Remove { name, .. } => remove(context, name),
        }
    }
}

/// The address on which each node listens.
fn by_node(from: &[End]) -> Result<BTreeMap<String, String>, Failure> {
    let mut consumers = BTreeMap::new();
    for end in from {
        if consumers.insert(end.node.clone(), end.address.clone()).is_some() {
            return Err(Failure::usage(format!(
                "--from names {} twice, but a node can have only one address for a link",
                end.node
            )));
        }
    }
    Ok(consumers)
}

fn add(context: &Context, name: &Name, from: &[End], to: &End, spread: u8) -> Result<Output, Failure> {
    let wanted = types::LinkAdd {
        name: name.to_string(),
        from: by_node(from)?,
        to: to.node.clone(),
        address: to.address.clone(),
        spread: Some(spread),
    };
    let mut output = context.ask(Method::POST, "/api/links", Some(&json!(wanted)))?;
    let listeners = from.iter().map(|end| format!("{} on {}", end.address, end.node)).collect::<Vec<_>>().join(", ");
    output.human = format!(
        "link {name}: connections to {listeners} are forwarded to {} on {}\nTo undo: postroad link remove {name}",
        to.address, to.node
    );
    Ok(output)
}

fn consumers(link: &types::Link) -> String {
    link.from.iter().map(|end| format!("{}={}", end.node, end.listen)).collect::<Vec<_>>().join(", ")
}

fn target(link: &types::Link) -> String {
    match &link.to.address {
        Some(address) => format!("{}={address}", link.to.node),
        None => link.to.node.clone(),
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let mut output = context.ask(Method::GET, "/api/links", None)?;
    let Links { links } = read(&output)?;
    let mut table = Table::new(["link", "from", "to", ">spread", "made"]);
    for link in &links {
        let made = link.made.map_or_else(|| "-".to_owned(), |made| format::relative_time(made, now()));
        table.row([link.name.clone(), consumers(link), target(link), link.spread.to_string(), made]);
    }
    output.human = if table.is_empty() {
        "there is no link yet; add one: postroad link add NAME --from NODE=ADDRESS:PORT --to NODE=HOST:PORT".to_owned()
    } else {
        table.render(context.style) + "See whether they work: postroad status"
    };
    Ok(output)
}

fn show(context: &Context, name: &str) -> Result<Output, Failure> {
    let mut output = context.ask(Method::GET, &format!("/api/links/{}", segment(name)?), None)?;
    let link: types::Link = read(&output)?;
    let made = link.made.map_or_else(|| "not known on this node".to_owned(), |made| format::relative_time(made, now()));
    output.human = format!(
        "{} ({}, route generation {})\n  from   {}\n  to     {}\n  spread {} of new connections\n  made   {made}\n{}\
         For its flows and relays: postroad status, on its nodes",
        context.style.heading(&link.name),
        link.id,
        link.generation,
        consumers(&link),
        target(&link),
        plural(link.spread.into(), "relay"),
        if link.reserved == Some(true) { "It is reserved, so an overloaded relay refuses it last.\n" } else { "" }
    );
    Ok(output)
}

fn retarget(context: &Context, name: &str, to: &str) -> Result<Output, Failure> {
    let wanted = types::LinkRetarget { address: to.to_owned() };
    let mut output =
        context.ask(Method::POST, &format!("/api/links/{}/target", segment(name)?), Some(&json!(wanted)))?;
    let types::LinkRetargetResult { link, before, changed } = read(&output)?;
    output.human = if changed {
        format!(
            "link {} now connects to {to} on {}; connections to {before} are closed\n\
             To undo: postroad link retarget {} --to {before}",
            link.name, link.to.node, link.name
        )
    } else {
        format!("the target of link {} was {to} already", link.name)
    };
    Ok(output)
}

fn remove(context: &Context, name: &str) -> Result<Output, Failure> {
    let mut output = context.ask(Method::DELETE, &format!("/api/links/{}", segment(name)?), None)?;
    let link: types::Link = read(&output)?;
    let from = link.from.iter().map(|end| format!("--from {}={}", end.node, end.listen)).collect::<Vec<_>>().join(" ");
    let spread = if link.spread == SPREAD_DEFAULT { String::new() } else { format!(" --spread {}", link.spread) };
    let reserved = (link.reserved == Some(true)).then(|| format!("; postroad link set {} --reserved on", link.name));
    let reserved = reserved.unwrap_or_default();
    output.human = format!(
        "link {} is removed and its open flows are closed\n\
         To add it again: postroad link add {} {from} --to {}{spread}{reserved}",
        link.name,
        link.name,
        target(&link)
    );
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_a_node_and_an_address() {
        let made = |node: &str, address: &str| End { node: node.into(), address: address.into() };
        assert_eq!(end("web-1=127.0.0.1:5432"), Ok(made("web-1", "127.0.0.1:5432")));
        assert_eq!(end("db=[::1]:5432"), Ok(made("db", "[::1]:5432")));
        for bad in ["web-1", "web-1=", "web-1=5432", "web-1=:5432", "web-1=a:0", "web-1=a:70000", "Web=a:1", "=a:1"] {
            assert!(end(bad).is_err(), "{bad}");
        }
    }
}
