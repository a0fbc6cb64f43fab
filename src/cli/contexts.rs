//! `postroad context`: manages the clusters that this machine connects to over SSH.

pub(super) mod refresh;
pub(super) mod saved;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use postroad_api::{endpoint, status::node::Status};
use postroad_client::ssh::Target;
use postroad_cluster::{id::Name, limits::AUTHORITY_FILE_BYTES_MAX, printable::some, refusal::Kind};
use postroad_host::{
    input,
    output::{errors::Failure, result::Output, shell::quoted_path, table::Table},
};
use postroad_trust::Authority;
use serde_json::{Value, json};

use self::saved::{Host, SavedContext};
use super::{Context, context::route};

/// Manage the clusters that this machine connects to over SSH
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad context list\n\n\
                        A context is a saved list of a cluster's hosts. On a machine without a node, commands use \
                        the current context and connect to a host that can reach the leader. To use another \
                        context, pass --context or set POSTROAD_CONTEXT.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the contexts and their hosts
    #[command(after_help = "Example: postroad context list")]
    List,
    /// Save a running cluster's hosts as a context, or add hosts to a context
    #[command(after_help = "Example: postroad context add harbour root@ams-1 root@fra-1 root@par-1\n\n\
                            The command asks each host for its node name and changes nothing on the host. The SSH \
                            user must be root, a user with sudo access, or the user that runs the node.")]
    Add {
        /// The context's name
        name: Name,
        /// A host, as user@host, an SSH alias or ssh://user@host:port. List control nodes first
        #[arg(value_name = "TARGET", required = true)]
        targets: Vec<Target>,
        /// The local path of the authority file (the cluster's root CA), for commands that add control nodes
        #[arg(long, value_name = "FILE")]
        authority: Option<PathBuf>,
    },
    /// Set the current context
    #[command(after_help = "Example: postroad context use harbour")]
    Use {
        /// The context's name
        name: String,
    },
    /// Remove a context or some of its hosts, without changing the cluster or its authority file
    #[command(after_help = "Example: postroad context remove harbour par-1")]
    Remove {
        /// The context's name
        name: Name,
        /// Remove only the hosts of these nodes
        #[arg(value_name = "NODE")]
        nodes: Vec<Name>,
    },
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the context does not exist, its file cannot be read or written, or a host is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::List => list(context),
            Verb::Add { name, targets, authority } => add(context, name, targets, authority.as_deref()),
            Verb::Use { name } => {
                let saved = saved::named(name)?;
                saved.make_current()?;
                Ok(Output::new(describe(&saved)?, format!("{name} is now the current context"))
                    .warn(override_warning(context)))
            }
            Verb::Remove { name, nodes } => remove(name, nodes),
        }
    }
}

fn describe(saved: &SavedContext) -> Result<Value, Failure> {
    let hosts = saved.hosts.iter().map(|host| json!({ "node": host.node, "target": host.target.as_str() }));
    Ok(json!({
        "name": saved.name,
        "current": saved::current()?.as_ref() == Some(&saved.name),
        "hosts": hosts.collect::<Vec<_>>(),
        "authority": saved.authority.as_ref().map(|path| path.to_string_lossy()),
    }))
}

/// Returns a warning if something overrides the current context.
fn override_warning(context: &Context) -> Option<String> {
    match &context.route_options.context {
        Some(other) => {
            Some(format!("--context or POSTROAD_CONTEXT selects {other:?}, which overrides the current context"))
        }
        None => route::has_own_node().then(|| {
            "this host runs a node, so commands only use a context if you pass --context or --node".to_owned()
        }),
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
        "No contexts yet. To add one for an existing cluster: postroad context add NAME TARGET".to_owned()
    } else {
        warnings.extend(override_warning(context));
        table.render_whole(context.style)
    };
    Ok(Output::new(json!({ "contexts": all }), human).warn(warnings))
}

fn add(context: &Context, name: &Name, targets: &[Target], authority: Option<&Path>) -> Result<Output, Failure> {
    if name.as_str() == route::THIS_HOST {
        return Err(
            Failure::usage("the context name localhost is reserved for this host's node").hint("Choose another name")
        );
    }
    if let Some(path) = authority.filter(|path| !path.is_file()) {
        let message = format!("the authority {} is not a file", quoted_path(path));
        return Err(Failure::failed("AUTHORITY_UNREADABLE", message).hint("Check the path, or omit --authority"));
    }
    let mut saved = SavedContext::read(name)?.unwrap_or_else(|| SavedContext {
        name: name.clone(),
        hosts: Vec::new(),
        authority: None,
    });
    let ask = |targets: Vec<Target>| -> Result<Status, Failure> {
        Ok(context.via_hosts(targets).call(endpoint::STATUS_SHOW.request())?.0)
    };
    let mut known = None;
    let mut unreachable = None;
    if !saved.hosts.is_empty() {
        match ask(saved.targets()) {
            Ok(status) => known = Some(status),
            Err(failure) if failure.kind == Kind::Unreachable => unreachable = Some(failure),
            Err(failure) => return Err(failure),
        }
    }
    let mut warnings = Vec::new();
    for target in targets {
        let status = ask(vec![target.clone()])?;
        if let Some(failure) = unreachable.take() {
            warnings.extend(check_cluster_offline(&saved, target, &status, failure)?);
        }
        if let Some(known) = known
            .as_ref()
            .filter(|known| (&known.cluster, &known.fingerprint) != (&status.cluster, &status.fingerprint))
        {
            let message = format!(
                "{target} is in a different cluster ({}) from {} ({}); nothing was saved",
                status.cluster, known.node.name, known.cluster
            );
            return Err(Failure::refused("CONTEXT_MIXED", message).hint("Use a separate context for each cluster"));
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
    warnings.extend(known.and_then(|status| authority_warning(&saved, &status)));
    // Adding another context must not change which cluster commands go to.
    let is_first = saved::names()?.is_empty();
    let before = saved::current()?;
    if let Some(before) = before.map(|before| SavedContext::read(&before)).transpose()?.flatten() {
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
    let human = format!("context {name} contains {}\n{next}", some(saved.hosts.iter().map(|host| host.node.as_str())));
    Ok(Output::new(describe(&saved)?, human).warn(warnings).warn(override_warning(context)))
}

/// Checks that a host belongs to the context's cluster when no saved host responds, which is when `recover` needs a
/// surviving host to be added. Returns a warning if only the cluster's name could be compared.
fn check_cluster_offline(
    saved: &SavedContext,
    target: &Target,
    status: &Status,
    unreachable: Failure,
) -> Result<Option<String>, Failure> {
    let name = &saved.name;
    match authority_fingerprint(saved) {
        Some(fingerprint) if status.fingerprint.as_ref() == Some(&fingerprint) => Ok(None),
        None if status.cluster == *name => Ok(Some(format!(
            "no other host in the context responded, so {target} was added because its cluster is also named {name}"
        ))),
        _ => Err(unreachable.hint(format!(
            "Without them, it is not known whether {target} is in the same cluster. If it is, remove the context and \
             add all of its hosts again: postroad context remove {name}"
        ))),
    }
}

/// Returns a warning if the context's authority file is not the running cluster's, as after a replacement.
fn authority_warning(saved: &SavedContext, status: &Status) -> Option<String> {
    if authority_fingerprint(saved)? == *status.fingerprint.as_ref()? {
        return None;
    }
    Some(format!(
        "{} is not the current authority of {}. Run this command again with --authority and the current file",
        quoted_path(saved.authority.as_ref()?),
        status.cluster
    ))
}

/// The fingerprint in the context's authority file, if that file is readable on this machine.
fn authority_fingerprint(saved: &SavedContext) -> Option<String> {
    let text = input::read_text(saved.authority.as_ref()?, AUTHORITY_FILE_BYTES_MAX as u64).ok()?;
    Authority::stated_fingerprint(text.as_bytes()).ok()
}

/// Drops a removed node from the context in use, so that no later command sends it a secret. Returns a warning if the
/// node could not be dropped.
pub(super) fn forget_removed_node(context: &Context, node: &str) -> Option<String> {
    let mut saved = context.saved().ok()??;
    let position = saved.hosts.iter().position(|host| host.node.as_str() == node)?;
    saved.hosts.remove(position);
    let name = &saved.name;
    if saved.hosts.is_empty() {
        return Some(format!(
            "{node} is the only host in context {name}. Remove the context, and then add it again with another host: \
             postroad context remove {name}"
        ));
    }
    let failure = saved.save().err()?;
    Some(format!(
        "could not remove {node} from the context: {}. Try: postroad context remove {name} {node}",
        failure.message
    ))
}

fn remove(name: &Name, nodes: &[Name]) -> Result<Output, Failure> {
    if !nodes.is_empty() {
        let mut saved = saved::named(name.as_str())?;
        if let Some(node) = nodes.iter().find(|node| !saved.hosts.iter().any(|host| host.node == **node)) {
            let message = format!("context {name} has no host {node}; nothing was removed");
            return Err(
                Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint("To list the hosts: postroad context list")
            );
        }
        saved.hosts.retain(|host| !nodes.contains(&host.node));
        if !saved.hosts.is_empty() {
            saved.save()?;
            let human = format!("context {name} contains {}", some(saved.hosts.iter().map(|host| host.node.as_str())));
            return Ok(Output::new(describe(&saved)?, human));
        }
    }
    // Allow removing a corrupt file too.
    let authority = match saved::named(name.as_str()) {
        Ok(saved) => saved.authority,
        Err(failure) if failure.code == "CONTEXT_UNKNOWN" => return Err(failure),
        Err(_) => None,
    };
    saved::remove(name)?;
    let kept = authority.map_or_default(|path| format!("\nThe authority file is still at {}", quoted_path(&path)));
    let human = format!("removed context {name}; the cluster is not affected{kept}");
    Ok(Output::new(json!({ "name": name, "hosts": [] }), human))
}
