//! Defines each command's scope, which decides where it runs when requests go over SSH. A command for one host never
//! acts on the operator's machine, or on whichever host happens to respond.

mod hints;
pub(super) mod on_host;

use std::ffi::OsString;

use clap::{ArgMatches, parser::ValueSource};
use postroad_cluster::{printable::some, refusal::Kind};
use postroad_host::output::{errors::Failure, result::Output, shell::quoted};

use self::Reach::{Cluster, Here, Host, HostOnly, Node};
use super::{
    Context,
    context::route::{self, Hosts, RouteOptions, THIS_HOST},
};

/// The scope of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The local machine.
    Here,
    /// The whole cluster. Any host can serve the request.
    Cluster,
    /// One node, through its API.
    Node,
    /// One host's files. The command is forwarded to that host, and paths refer to files there.
    Host,
    /// One host, with files or a terminal that cannot be forwarded.
    HostOnly,
}

/// The scope of every command, as `(scope, noun, verbs)`. `-` stands for the noun without a verb.
pub const COMMANDS: &[(Reach, &str, &str)] = &[
    (Cluster, "address", "list"),
    (Cluster, "alert", "list set"),
    (Cluster, "apply", "-"),
    (Cluster, "audit", "-"),
    (Cluster, "backup", "-"),
    (Cluster, "backups", "- disable list repair run set"),
    (Cluster, "balancer", "add list remove set show"),
    (Cluster, "certificate", "disable enable list renew"),
    (Cluster, "console", "-"),
    (Cluster, "control", "demote list remove restore-report step-down"),
    (Cluster, "diagnose", "-"),
    (Cluster, "explain", "-"),
    (Cluster, "export", "-"),
    (Cluster, "health", "- events explain"),
    (Cluster, "health route", "list show watch"),
    (Cluster, "health server", "add list remove set show"),
    (Cluster, "link", "add list remove retarget set show"),
    (Cluster, "media", "diff history publish restore show status"),
    (Cluster, "node", "add drain list raise-level re-enroll remove resume role show"),
    (Cluster, "plan", "-"),
    (Cluster, "relay", "add drain force-disconnect list re-enroll rebalance remove renew-certificate resume show test"),
    (Cluster, "secret", "list remove set"),
    (Cluster, "setting", "list set show"),
    (Cluster, "status", "-"),
    (Cluster, "token", "create list revoke"),
    (Cluster, "trace", "-"),
    (Cluster, "update", "abandon confirm pause plan restore retry start status"),
    (Cluster, "upgrade", "-"),
    (Cluster, "workload", "add adopt apply check data disable exec explain history list logs mcp move promote"),
    (Cluster, "workload", "reload remove restart restore retry rollback run set show start stop wait"),
    (Node, "actor", "-"),
    (Node, "alert", "test"),
    (Node, "control", "connect promote"),
    (Node, "leave", "-"),
    (Node, "link", "test"),
    (Node, "node", "reload reset-time"),
    (Node, "tail", "-"),
    (Node, "top", "-"),
    (Host, "balancer", "status"),
    (Host, "config", "check show"),
    (Host, "control", "recover"),
    (Host, "join", "-"),
    (Host, "service", "install remove"),
    (HostOnly, "control", "found"),
    (HostOnly, "init", "-"),
    (HostOnly, "node", "-"),
    (HostOnly, "restore", "-"),
    (Here, "balancer", "check database example media"),
    (Here, "completions", "-"),
    (Here, "config", "example"),
    (Here, "connect", "-"),
    (Here, "context", "add list remove use"),
    (Here, "demo", "- media"),
    (Here, "deploy-key", "-"),
    (Here, "man", "-"),
    (Here, "recover", "-"),
    (Here, "service", "inspect probe"),
    (Here, "setup", "-"),
    (Here, "uninstall", "-"),
    (Here, "update", "describe keygen sign verify"),
    (Here, "workload", "example"),
];

/// Commands whose scope changes if an argument is present, as `(command, argument id, scope)`.
pub const WITH_ARGUMENT: &[(&str, &str, Reach)] = &[
    ("actor", "on", Cluster),
    ("config check", "file", Here),
    ("console", "make_token", Host),
    ("console", "revoke_token", Host),
    ("join", "run", HostOnly),
    ("leave", "forget", Host),
    ("restore", "check", Here),
    ("service install", "for_package", Here),
    ("tail", "on", Cluster),
    ("top", "on", Cluster),
];

/// Returns a command's scope, ignoring the overrides in [`WITH_ARGUMENT`].
pub fn of(command: &str) -> Option<Reach> {
    let has = |noun: &str, verbs: &str| {
        let verb = if command == noun {
            Some("-")
        } else {
            command.strip_prefix(noun).and_then(|rest| rest.strip_prefix(' '))
        };
        verbs.split(' ').any(|listed| Some(listed) == verb)
    };
    COMMANDS.iter().find(|(_, noun, verbs)| has(noun, verbs)).map(|(reach, ..)| *reach)
}

/// Runs a command on the right host. `here` runs it in this process.
pub(super) fn run(
    context: &Context,
    matches: &ArgMatches,
    line: &[OsString],
    here: impl FnOnce(&Context) -> Result<Output, Failure>,
) -> Result<Output, Failure> {
    let mut words = Vec::new();
    let mut leaf = matches;
    while let Some((word, below)) = leaf.subcommand() {
        words.push(word);
        leaf = below;
    }
    let command = words.join(" ");
    let is_typed = |id: &str| leaf.value_source(id) == Some(ValueSource::CommandLine);
    let special = WITH_ARGUMENT.iter().find(|(name, id, _)| *name == command && is_typed(id));
    // A test checks that `COMMANDS` lists every command. An unlisted one would be treated as `HostOnly`.
    let reach = special.map(|(.., reach)| *reach).or_else(|| of(&command)).unwrap_or(HostOnly);
    let is_connect = command == "connect";
    let context = context.with_route_options(RouteOptions {
        context: if is_connect { Some(THIS_HOST.to_owned()) } else { leaf.get_one::<String>("context").cloned() },
        has_local_flag: is_typed("data") || is_typed("config"),
        host: (command == "control promote").then(|| leaf.get_one::<String>("name").cloned()).flatten(),
    });
    let targets_this_host = is_connect
        || reach == Host && is_typed("context") && context.route_options.context.as_deref() == Some(THIS_HOST);
    if targets_this_host && !context.route_options.has_local_flag && context.global.node.is_none() {
        on_host::become_root(line)?;
    }
    if reach == Here {
        if context.global.node.as_deref().is_some_and(route::is_name) && context.is_remote()? {
            let message = format!("with these arguments, postroad {command} runs on this machine and not on a node");
            return Err(Failure::usage(message).hint("Omit --node"));
        }
        return here(&context);
    }
    let Some(hosts) = context.route()?.hosts() else { return here(&context) };
    let mut flags =
        hints::Flags { context: context.route_options.context.clone().filter(|_| is_typed("context")), node: None };
    let result = match (reach, &hosts.named) {
        (HostOnly, _) => return Err(host_only(&command, hosts)),
        (Node | Host, None) => return Err(no_host_selected(&command, hosts, &flags, line)),
        (Host, Some((_, target))) => return on_host::forward(&context, target, leaf, line),
        (Node, Some((node, _))) => {
            flags.node = Some(node.clone());
            here(&context)
        }
        (Here | Cluster, _) => here(&context),
    };
    // Add flags only to messages about a change. Text that was read from the cluster, or printed by a command in a
    // replica, belongs to the user and must not be modified.
    let is_ours = context.changed().is_some() && !matches!(command.as_str(), "workload exec" | "workload run");
    match result {
        Ok(output) => {
            let mut human = if is_ours { flags.add_to(&output.human) } else { output.human };
            // These two commands refer to "this node" and "this host", so show which host responded.
            if let ("status" | "diagnose", Some(target)) = (command.as_str(), hosts.client.target()) {
                human.extend(["\n", &context.style.dim(format_args!("As seen from {target}"))]);
            }
            let warnings = output.warnings.iter().map(|warning| flags.add_to(warning)).collect();
            let skipped = context.skipped();
            let may_be_outdated = !skipped.is_empty() || matches!(command.as_str(), "status" | "node list");
            let notes = if may_be_outdated { hosts.refresh() } else { Vec::new() };
            Ok(Output { human, warnings, ..output }.warn(skipped).warn(notes))
        }
        Err(failure) => Err(Failure { hint: failure.hint.as_deref().map(|hint| flags.add_to(hint)), ..failure }),
    }
}

fn no_host_selected(command: &str, hosts: &Hosts, flags: &hints::Flags, line: &[OsString]) -> Failure {
    let words: Vec<String> = on_host::forwarded_arguments(line).iter().map(quoted).collect();
    // Do not echo a join token.
    let rest = if command == "join" { "join ...".to_owned() } else { words.join(" ") };
    Failure::new(
        Kind::Usage,
        "HOST_NOT_NAMED",
        format!("postroad {command} applies to a single host, but none was specified"),
    )
    .hint(format!("Choose one of {}: postroad{} --node NODE {rest}", some(hosts.names()), flags.context()))
}

fn host_only(command: &str, hosts: &Hosts) -> Failure {
    let target = hosts.named.as_ref().map_or_else(|| "HOST".to_owned(), |(_, target)| quoted(target.as_str()));
    let step = match command {
        "init" => "To create a cluster on other hosts: postroad setup CLUSTER TARGET".to_owned(),
        "node" => format!("To start a host's node: ssh {target} sudo systemctl start postroad"),
        "join" => "Omit --run, or add the host: postroad node add TARGET".to_owned(),
        _ => format!("Copy its files to the host, log in with ssh {target}, and run it there"),
    };
    let message = format!("postroad {command} only works on the local machine, but the context points to other hosts");
    Failure::new(Kind::Usage, "HOST_ONLY", message)
        .hint(format!("{step}. If you mean this machine, add --context localhost"))
}
