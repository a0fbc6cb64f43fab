//! `postroad link`: manages links, which forward private connections from a local address on some nodes to a target
//! behind another node.

mod test;

use clap::{Arg, ArgGroup, Args, Subcommand};
use postroad_api::{
    Failure, Output, endpoint, segment,
    types::{Link, LinkRetargetResult, LinkSetResult},
};
use postroad_client::{
    options::{
        self, Given,
        link::{self, FIELDS, LinkOptions},
        workload::addresses,
    },
    plan::Wanted,
};
use postroad_cluster::{id::Name, workload::ingress::Ingress};
use postroad_host::output::{
    format::{self, now},
    shell::quoted,
    table::Table,
};

use super::{
    Context,
    options::{self as arguments, Parsed, verbs},
    read,
};

/// Manage links, which forward TCP connections between nodes
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad link list")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::doc_markdown, reason = "people read these as help, where backticks are noise")]
enum Verb {
    /// Add a link that forwards connections from an address on one node to a target behind another
    #[command(after_help = "Example: postroad link add db --from web-1=127.0.0.1:5432 --to db-1=127.0.0.1:5432\n\n\
                            Programs on web-1 can then connect to 127.0.0.1:5432 to reach port 5432 on db-1. The \
                            listening node is called a consumer, and each forwarded connection is called a flow.")]
    Add {
        /// The link's name
        name: Name,
        #[command(flatten)]
        flags: Parsed<Add>,
    },
    /// List the links
    #[command(after_help = "Example: postroad link list")]
    List,
    /// Show a link
    #[command(after_help = "Example: postroad link show db")]
    Show {
        /// The link's name
        name: String,
    },
    /// Change a link's target address, keeping its target node
    #[command(after_help = "Example: postroad link retarget db --to 127.0.0.1:5433\n\n\
                            Connections to the old target are closed. New connections wait until the change takes \
                            effect.")]
    Retarget {
        /// The link's name
        name: String,
        /// The new target address, as seen from the link's target node
        #[arg(long, value_name = "HOST:PORT", value_parser = super::host_port)]
        to: String,
    },
    /// Change a link's listening nodes, target, spread or reservation
    #[command(after_help = "Example: postroad link set db --from web-2=localhost:5432 --no-from web-1\n\n\
                            Removing a listening node closes that node's connections, and changing the target \
                            closes all connections. Other changes keep connections open.\n\n\
                            Links between the same two nodes share circuits, so the largest spread among them \
                            applies to all of them.")]
    #[command(group(any_change()))]
    Set {
        /// The link's name
        name: String,
        #[command(flatten)]
        flags: Parsed<Set>,
    },
    /// Measure latency and throughput to a link's target node, and optionally the stall when a relay fails
    #[command(after_help = "Example: postroad link test db --kill-relay")]
    Test(test::Trial),
    /// Remove a link and close its open connections
    #[command(after_help = "Example: postroad link remove db")]
    Remove {
        /// The link's name
        name: String,
        /// Has no effect. This command never asks for confirmation, and prints how to add the link again
        #[arg(long)]
        yes: bool,
    },
}

/// The flags of `link add`, generated from the option table.
#[derive(Debug)]
struct Add;

impl arguments::Table for Add {
    fn arguments() -> Vec<Arg> {
        verbs::for_add(FIELDS)
    }
}

/// The flags of `link set`, generated from the same table.
#[derive(Debug)]
struct Set;

impl arguments::Table for Set {
    fn arguments() -> Vec<Arg> {
        verbs::for_set(FIELDS)
    }
}

/// Requires at least one of the flags of `set`.
fn any_change() -> ArgGroup {
    let flags = verbs::for_set(FIELDS).into_iter().map(|flag| flag.get_id().clone());
    ArgGroup::new("what").required(true).multiple(true).args(flags)
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { name, flags } => add(context, name, flags),
            Verb::List => list(context),
            Verb::Show { name } => show(context, name),
            Verb::Retarget { name, to } => retarget(context, name, to),
            Verb::Set { name, flags } => set(context, name, flags),
            Verb::Test(test) => test.run(context),
            Verb::Remove { name, .. } => remove(context, name),
        }
    }
}

fn add(context: &Context, name: &Name, given: &Given) -> Result<Output, Failure> {
    let options = LinkOptions::read(given)?;
    let output = context.change(Wanted::NewLink(name, &options))?;

    let listeners: Vec<String> = options.from.iter().map(|end| format!("{} on {}", end.address, end.node)).collect();
    let from = options.clone().into_change().from;
    let has_urls = from.values().any(|address| Ingress::is_http(address));
    let next_step = if has_urls { "To check whether it is online: postroad address list\n" } else { "" };
    let human = format!(
        "link {name}: connections to {} are forwarded to {} on {}\n{next_step}To undo: postroad link remove {name}",
        listeners.join(", "),
        options.rest.address.unwrap_or_default(),
        options.rest.to.unwrap_or_default()
    );
    Ok(Output { human, ..output }.warn(addresses::odd_paths(&from)))
}

fn set(context: &Context, name: &str, given: &Given) -> Result<Output, Failure> {
    let options = LinkOptions::read(given)?;
    let output = context.change(Wanted::Link(name, &options))?;

    let LinkSetResult { link, before: spread_before, previous } = read(&output)?;
    // A 0.1.0 node can only change the spread, so it returns the previous spread instead of the previous link.
    let before = previous.unwrap_or_else(|| Link { spread: spread_before, ..link.clone() });
    let mut effects = String::new();
    let mut undo = String::new();
    for change in link::changes(&before, &link) {
        effects.push_str(&change.effect);
        effects.push('\n');
        undo.push_str(&change.undo.written());
    }
    let human = if undo.is_empty() {
        format!("link {} is unchanged", link.name)
    } else {
        format!("{effects}To undo: postroad link set {}{undo}", link.name)
    };
    let old_from = LinkOptions::from(&before).into_change().from;
    let new_from = LinkOptions::from(&link).into_change().from;
    let mut warnings = addresses::replaced(&old_from, &new_from);
    warnings.extend(addresses::odd_paths(&new_from));
    Ok(Output { human, ..output }.warn(warnings))
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (list, mut output) = context.call(endpoint::LINK_LIST.request())?;
    let mut table = Table::new(["link", "from", "to", ">spread", "made"]);
    for link in &list.links {
        let options = LinkOptions::from(link);
        let created = match link.made {
            Some(time) => format::relative_time(time, now()),
            None => "-".to_owned(),
        };
        table.row([link.name.clone(), options.listeners(), options.target(), link.spread.to_string(), created]);
    }
    output.human = if table.is_empty() && !output.warnings.is_empty() {
        // The warning explains why the cluster may have links that this node does not know.
        "no links are known to this node".to_owned()
    } else if table.is_empty() {
        "no links yet. To add one: postroad link add NAME --from NODE=ADDRESS:PORT --to NODE=HOST:PORT".to_owned()
    } else {
        table.render(context.style) + "To check whether they work: postroad status"
    };
    Ok(output)
}

fn show(context: &Context, name: &str) -> Result<Output, Failure> {
    let (link, output) = context.call(endpoint::LINK_SHOW.request(segment(name)?))?;
    let created = match link.made {
        Some(time) => format::relative_time(time, now()),
        None => "unknown on this node".to_owned(),
    };
    let heading = context.style.heading(&link.name);
    let mut lines = vec![format!("{heading} ({}, generation {})", link.id, link.generation)];
    // Unlabeled lines are full sentences, and are printed below the labeled lines.
    let mut sentences = Vec::new();
    for (label, text) in options::lines(FIELDS, &LinkOptions::from(&link)) {
        if label.is_empty() {
            sentences.push(text);
        } else {
            lines.push(format!("  {label:<6} {text}"));
        }
    }
    lines.push(format!("  made   {created}"));
    lines.append(&mut sentences);
    lines.push("To see its flows and relays, run this on one of its nodes: postroad status --verbose".to_owned());
    Ok(Output { human: lines.join("\n"), ..output })
}

fn retarget(context: &Context, name: &str, to: &str) -> Result<Output, Failure> {
    let mut output = context.change(Wanted::LinkTarget(name, to))?;
    let LinkRetargetResult { link, before, changed } = read(&output)?;
    output.human = if changed {
        format!(
            "link {} now connects to {to} on {}; connections to {before} were closed\n\
             To undo: postroad link retarget {} --to {}",
            link.name,
            link.to.node,
            link.name,
            quoted(&before)
        )
    } else {
        format!("the target of link {} is already {to}", link.name)
    };
    Ok(output)
}

fn remove(context: &Context, name: &str) -> Result<Output, Failure> {
    let output = context.change(Wanted::NoLink(name))?;
    let link: Link = read(&output)?;
    let again = link::command_line(&link);
    let human = format!("removed link {} and closed its connections\nTo add it again: {again}", link.name);
    Ok(Output { human, ..output })
}
