//! `postroad balancer add|set|list|show|remove`: manages the balancers that run on a cluster's nodes (DB-43).

use clap::{Arg, Args};
use postroad_api::{
    Failure, Output, endpoint,
    types::{Balancer, BalancerDetails, BalancerNode, BalancerSetResult},
};
use postroad_client::{
    options::{
        self,
        balancer::{FIELDS, databases, present, undo},
    },
    plan::Wanted,
};
use postroad_cluster::id::Name;
use postroad_host::output::{
    format::{self, now},
    table::Table,
};

use super::text;
use crate::cli::{
    Context,
    options::{self as arguments, Parsed, verbs},
    read,
    removal::Removal,
};

/// `add`
#[derive(Debug, Args)]
pub(super) struct Add {
    /// The balancer's name
    name: Name,
    #[command(flatten)]
    flags: Parsed<Add>,
}

impl arguments::Table for Add {
    fn arguments() -> Vec<Arg> {
        verbs::for_add(FIELDS)
    }
}

/// `set`
#[derive(Debug, Args)]
pub(super) struct Set {
    /// The balancer's name
    name: Name,
    #[command(flatten)]
    flags: Parsed<Set>,
}

impl arguments::Table for Set {
    fn arguments() -> Vec<Arg> {
        verbs::for_set(FIELDS)
    }
}

/// Formats the nodes that run a balancer, and its database nodes.
fn nodes_and_databases(balancer: &Balancer) -> (String, String) {
    let options = present(balancer);
    (options.on.join(", "), databases(&options).join(", "))
}

impl Add {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let name = &self.name;
        let mut output = context.change(Wanted::NewBalancer(name, &self.flags))?;
        let (nodes, databases) = nodes_and_databases(&read(&output)?);
        output.human = format!(
            "balancer {name} runs on {nodes} and routes to {databases}\n\
             Each of these nodes needs a file with the ports and the monitoring account:\n\
             \x20 1. Create the file from the template: postroad balancer example\n\
             \x20 2. Set {name} = FILE under [balancers] in the node's postroad.toml.\n\
             \x20 3. On that node, run: postroad node reload\n\
             To undo: postroad balancer remove {name}"
        );
        Ok(output)
    }
}

impl Set {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let name = &self.name;
        let mut output = context.change(Wanted::Balancer(name, &self.flags))?;
        let BalancerSetResult { balancer, before, changed } = read(&output)?;
        let (nodes, databases) = nodes_and_databases(&balancer);
        output.human = if changed {
            format!(
                "balancer {name} runs on {nodes} and routes to {databases}; existing connections stay open\n\
                 To undo: postroad balancer set {name}{}",
                verbs::shell_arguments(&undo(&before, &balancer))
            )
        } else {
            format!("balancer {name} is unchanged: {databases} on {nodes}")
        };
        Ok(output)
    }
}

/// Summarizes a balancer's state on one node.
fn state(node: &BalancerNode) -> String {
    match (node.runs, &node.primary, &node.error) {
        (None, ..) => "no report yet".to_owned(),
        (Some(_), _, Some(error)) => error.clone(),
        (Some(false), ..) => "not running".to_owned(),
        (Some(true), primary, None) => {
            let list = if node.current == Some(false) { ", with an outdated list" } else { "" };
            format!("writes go to {}{list}", primary.as_deref().unwrap_or("no node"))
        }
    }
}

pub(super) fn list(context: &Context) -> Result<Output, Failure> {
    let (list, mut output) = context.call(endpoint::BALANCER_LIST.request())?;
    let mut table = Table::new(["balancer", "routes to", "on", "state there"]);
    for balancer in &list.balancers {
        let ids = balancer.databases.keys().cloned().collect::<Vec<_>>().join(", ");
        let mut first = [balancer.name.clone(), ids];
        if balancer.on.is_empty() {
            table.row(first.iter().cloned().chain(["-".to_owned(), "not running on any node".to_owned()]));
        }
        for node in &balancer.on {
            table.row(std::mem::take(&mut first).into_iter().chain([node.node.clone(), state(node)]));
        }
    }
    output.human = if table.is_empty() {
        "no balancers yet. To add one: postroad balancer add NAME --to ID=HOST:PORT --on NODE".to_owned()
    } else {
        table.render(context.style)
    };
    Ok(output)
}

pub(super) fn show(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (BalancerDetails { balancer, here }, mut output) = context.call(endpoint::BALANCER_SHOW.request(name))?;
    let created =
        balancer.made.map_or_else(|| "unknown on this node".to_owned(), |time| format::relative_time(time, now()));
    let mut lines = vec![context.style.heading(&balancer.name), format!("  made   {created}")];
    for (label, text) in options::lines(FIELDS, &present(&balancer)) {
        lines.push(format!("  {label:<8} {text}"));
    }
    for runner in &balancer.on {
        lines.push(format!("  on       {}: {}", runner.node, state(runner)));
    }
    match here.as_ref().map(|here| (&here.status, &here.error)) {
        Some((Some(status), _)) => lines.extend(["here:".to_owned(), text(status, context.style)]),
        Some((None, Some(error))) => lines.push(context.style.bad(format_args!("here: {error}"))),
        Some((None, None)) | None => {}
    }
    output.human = lines.join("\n");
    Ok(output)
}

pub(super) fn remove(context: &Context, name: &Name, yes: bool) -> Result<Output, Failure> {
    Removal::new("balancer", name.as_str()).confirm(
        context,
        yes,
        &format!("{name} will be removed, which closes its ports and connections on every node that runs it"),
    )?;
    let output = context.change(Wanted::NoBalancer(name))?;
    let flags = verbs::shell_arguments(&options::export(FIELDS, &present(&read(&output)?)));
    let human = format!("removed balancer {name}\nTo add it again: postroad balancer add {name}{flags}");
    Ok(Output { human, ..output })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(databases: &[(&str, &str)], on: &[&str]) -> Balancer {
        let runner = |node: &&str| BalancerNode {
            node: (*node).to_owned(),
            runs: None,
            current: None,
            primary: None,
            error: None,
        };
        Balancer {
            name: "orders".to_owned(),
            databases: databases.iter().map(|(id, at)| ((*id).to_owned(), (*at).to_owned())).collect(),
            on: on.iter().map(runner).collect(),
            made: None,
            changed: None,
        }
    }

    #[test]
    fn printed_flags_undo_the_change() {
        let undo_flags = |now: &Balancer, before: &Balancer| verbs::shell_arguments(&undo(before, now));
        let before = balancer(&[("a", "a:1"), ("b", "b:1")], &["web-1"]);
        let now = balancer(&[("a", "a:2"), ("c", "c:1")], &["web-2"]);
        assert_eq!(undo_flags(&now, &before), " --to a=a:1 --to b=b:1 --without c --on web-1 --off web-2");
        assert_eq!(undo_flags(&before, &before), "");
        let odd = balancer(&[("-x", "x:1"), ("my $(db)", "[::1]:1")], &["web-1"]);
        assert_eq!(undo_flags(&balancer(&[], &["web-1"]), &odd), " --to=-x=x:1 --to 'my $(db)=[::1]:1'");
    }

    #[test]
    fn parses_database_node_as_id_and_address() {
        let database = |text: &str| {
            let command = clap::Command::new("set").args(verbs::for_set(FIELDS));
            let matches = command.try_get_matches_from(["set", "--to", text]);
            matches.map(|matches| matches.get_one::<String>("to").unwrap().clone())
        };
        assert_eq!(database("db-1=10.0.0.1:5432").unwrap(), "db-1=10.0.0.1:5432");
        assert_eq!(database("db-1=db.example.com.:5432").unwrap(), "db-1=db.example.com:5432");
        for bad in ["db-1", "db-1=", "db-1=10.0.0.1", "=a:1", "a/b=c:1"] {
            assert!(database(bad).is_err(), "{bad}");
        }
    }
}
