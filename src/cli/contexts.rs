//! `postroad context`: the clusters that this machine reaches over ssh.

pub(super) mod saved;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use postroad_api::{endpoint, status::node::Status};
use postroad_client::ssh::Target;
use postroad_cluster::{id::Name, printable::some};
use postroad_host::output::{errors::Failure, result::Output, shell::quoted_path, table::Table};
use serde_json::{Value, json};

use self::saved::{Host, Saved};
use super::{Context, context::route};

/// List, add and choose the clusters that this machine reaches over ssh
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad context list\n\n\
                        A context is a list of a cluster's hosts. On a machine without a node, commands go to the \
                        current context, by a host that has a leader. --context and POSTROAD_CONTEXT choose another.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the contexts and their hosts
    #[command(after_help = "Example: postroad context list")]
    List,
    /// Save the hosts of a running cluster as a context, or add hosts to one
    #[command(after_help = "Example: postroad context add harbour root@ams-1 root@fra-1 root@par-1\n\n\
                            Each host is asked for its node's name, and nothing on it changes. The login must be \
                            root, or able to use sudo, or the user that runs the node.")]
    Add {
        /// The context's name
        name: Name,
        /// A host, as user@host, an alias of ssh or ssh://user@host:port; name control nodes first
        #[arg(value_name = "TARGET", required = true)]
        targets: Vec<Target>,
        /// The cluster's authority file on this machine, for commands that make control nodes
        #[arg(long, value_name = "FILE")]
        authority: Option<PathBuf>,
    },
    /// Make a context the current one
    #[command(after_help = "Example: postroad context use harbour")]
    Use {
        /// The context's name
        name: String,
    },
    /// Forget a context, or some of its hosts; the cluster and its authority file stay as they are
    #[command(after_help = "Example: postroad context remove harbour par-1")]
    Remove {
        /// The context's name
        name: Name,
        /// Forget only the hosts of these nodes
        #[arg(value_name = "NODE")]
        nodes: Vec<Name>,
    },
}

impl Command {
    /// Runs the verb.
    ///
    /// # Errors
    /// When a context is unknown, its file cannot be used, or a host does not answer.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::List => list(context),
            Verb::Add { name, targets, authority } => add(context, name, targets, authority.as_deref()),
            Verb::Use { name } => {
                let saved = saved::named(name)?;
                saved.make_current()?;
                Ok(Output::new(describe(&saved)?, format!("{name} is the current context")).warn(overruled(context)))
            }
            Verb::Remove { name, nodes } => remove(name, nodes),
        }
    }
}

fn describe(saved: &Saved) -> Result<Value, Failure> {
    let hosts = saved.hosts.iter().map(|host| json!({ "node": host.node, "target": host.target.as_str() }));
    Ok(json!({
        "name": saved.name,
        "current": saved::current()?.as_ref() == Some(&saved.name),
        "hosts": hosts.collect::<Vec<_>>(),
        "authority": saved.authority.as_ref().map(|path| path.to_string_lossy()),
    }))
}

/// Why commands do not follow the current context.
fn overruled(context: &Context) -> Option<String> {
    match &context.wish.context {
        Some(other) => Some(format!("--context or POSTROAD_CONTEXT chooses {other:?}, whichever context is current")),
        None => route::has_own_node()
            .then(|| "this host has a node, so commands use a context only with --context or --node".to_owned()),
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let mut table = Table::new(["context", "node", "target"]);
    let mut all = Vec::new();
    let current = saved::current()?;
    let mut warnings = Vec::new();
    for name in saved::names()? {
        match saved::named(name.as_str()) {
            Ok(saved) => {
                let mut label =
                    if current.as_ref() == Some(&name) { format!("{name} (current)") } else { name.to_string() };
                for host in &saved.hosts {
                    table.row([std::mem::take(&mut label), host.node.to_string(), host.target.to_string()]);
                }
                all.push(describe(&saved)?);
            }
            Err(failure) => warnings.push(failure.to_string()),
        }
    }
    let human = if all.is_empty() {
        "There is no context. For a cluster that runs: postroad context add NAME TARGET".to_owned()
    } else {
        warnings.extend(overruled(context));
        table.render_whole(context.style)
    };
    Ok(Output::new(json!({ "contexts": all }), human).warn(warnings))
}

fn add(context: &Context, name: &Name, targets: &[Target], authority: Option<&Path>) -> Result<Output, Failure> {
    if name.as_str() == route::THIS_HOST {
        return Err(Failure::usage("the context localhost always means this host's node").hint("Choose another name"));
    }
    if let Some(path) = authority.filter(|path| !path.is_file()) {
        let message = format!("the authority {} is not a file", quoted_path(path));
        return Err(Failure::failed("AUTHORITY_UNREADABLE", message).hint("Check the path, or leave --authority out"));
    }
    let mut saved =
        Saved::read(name)?.unwrap_or_else(|| Saved { name: name.clone(), hosts: Vec::new(), authority: None });
    let ask = |targets: Vec<Target>| -> Result<Status, Failure> {
        Ok(context.through(targets).call(endpoint::STATUS_SHOW.request())?.0)
    };
    let mut known = if saved.hosts.is_empty() { None } else { Some(ask(saved.targets())?) };
    for target in targets {
        let status = ask(vec![target.clone()])?;
        if let Some(known) = known
            .as_ref()
            .filter(|known| (&known.cluster, &known.fingerprint) != (&status.cluster, &status.fingerprint))
        {
            let message = format!(
                "{target} is in another cluster ({}) than {} ({}), so nothing was saved",
                status.cluster, known.node.name, known.cluster
            );
            return Err(Failure::refused("CONTEXT_MIXED", message).hint("Give each cluster a context of its own"));
        }
        let host = Host { target: target.clone(), node: status.node.name.clone() };
        saved.hosts.retain(|other| other.target != host.target || other.node == host.node);
        match saved.hosts.iter_mut().find(|other| other.node == host.node) {
            Some(other) => *other = host,
            None => saved.hosts.push(host),
        }
        known.get_or_insert(status);
    }
    saved.authority = authority.map(Path::to_owned).or(saved.authority);
    // A further context must not change where commands go.
    let is_first = saved::names()?.is_empty();
    let before = saved::current()?;
    if let Some(before) = before.map(|before| Saved::read(&before)).transpose()?.flatten() {
        before.make_current()?;
    }
    saved.save()?;
    if is_first {
        saved.make_current()?;
    }
    let next = if saved::current()?.as_ref() == Some(name) {
        "It is the current context. Try: postroad status".to_owned()
    } else {
        format!("To make it the current context: postroad context use {name}")
    };
    let human = format!("{name} has {}\n{next}", some(saved.hosts.iter().map(|host| host.node.as_str())));
    Ok(Output::new(describe(&saved)?, human).warn(overruled(context)))
}

/// Takes a node that the cluster has removed out of the command's context, so that no later command sends it a secret.
/// Returns a warning if it has to stay.
pub(super) fn forget_removed_node(context: &Context, node: &str) -> Option<String> {
    let mut saved = context.saved().ok()??;
    let position = saved.hosts.iter().position(|host| host.node.as_str() == node)?;
    saved.hosts.remove(position);
    let name = &saved.name;
    if saved.hosts.is_empty() {
        return Some(format!(
            "{node} is the only host of the context {name}. Remove that context, and add it with another host: postroad \
             context remove {name}"
        ));
    }
    let failure = saved.save().err()?;
    Some(format!("{node} is still in the context: {}. Try: postroad context remove {name} {node}", failure.message))
}

fn remove(name: &Name, nodes: &[Name]) -> Result<Output, Failure> {
    if !nodes.is_empty() {
        let mut saved = saved::named(name.as_str())?;
        if let Some(node) = nodes.iter().find(|node| !saved.hosts.iter().any(|host| host.node == **node)) {
            let message = format!("{name} has no host {node}, so nothing was removed");
            return Err(Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint("See them all: postroad context list"));
        }
        saved.hosts.retain(|host| !nodes.contains(&host.node));
        if !saved.hosts.is_empty() {
            saved.save()?;
            let human = format!("{name} has {}", some(saved.hosts.iter().map(|host| host.node.as_str())));
            return Ok(Output::new(describe(&saved)?, human));
        }
    }
    // A file that is damaged can be removed too.
    let authority = match saved::named(name.as_str()) {
        Ok(saved) => saved.authority,
        Err(failure) if failure.code == "CONTEXT_UNKNOWN" => return Err(failure),
        Err(_) => None,
    };
    saved::remove(name)?;
    let kept = authority.map(|path| format!("\nIts authority stays in {}", quoted_path(&path))).unwrap_or_default();
    let human = format!("the context {name} is removed, and its cluster runs on{kept}");
    Ok(Output::new(json!({ "name": name, "hosts": [] }), human))
}
