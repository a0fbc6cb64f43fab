//! `postroad node`: runs the local node. `postroad node reload` replaces its worker, and
//! `postroad node list|show|drain|resume|remove` manage the cluster's nodes.

pub(super) mod reload;
pub(super) mod role;
mod run;

use std::time::Duration;

use clap::{Args, Subcommand};
use postroad_api::{endpoint, types};
use postroad_cluster::{control::releases::replacement_hint, printable::some};
use postroad_core::level::Level;
use postroad_host::output::{
    errors::Failure,
    format::{self, now},
    result::{Output, Style},
    table::Table,
};

use super::{
    Context, confirm, describe_domain,
    removal::{REJOIN_ADVICE, Removal},
    segment,
    workload::drain,
};

/// Run or reload this node, or manage the cluster's nodes
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad node\n\n\
                        Without a subcommand, this runs the node in the foreground until it receives SIGTERM or \
                        Ctrl-C, and then shuts it down cleanly. Its replicas keep running for up to ten minutes, so \
                        a restart does not interrupt them.\n\n\
                        The process is a supervisor. It starts a worker process, and restarts the worker if it \
                        crashes or hangs. SIGHUP applies the binary and configuration that are on disk, and \
                        replaces the worker if necessary. The node notifies systemd when it is ready.")]
pub struct Command {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Add hosts to the cluster over SSH
    #[command(after_help = "Example: postroad node add root@lon-1\n\n\
                            The command works like postroad setup. New hosts become control nodes until there are \
                            three, and plain nodes after that. The other nodes and their workloads keep running.")]
    Add(super::setup::Hosts),
    /// List the cluster's nodes and whether they are reachable
    #[command(after_help = "Example: postroad node list\n\n\
                            Nodes report every 5 s. A node that has not reported for 15 s is unreachable: it is \
                            either down or cut off from the control nodes. While the leader is not responding, the \
                            state of the nodes is unknown.")]
    List,
    /// Show one node
    #[command(after_help = "Example: postroad node show web-1")]
    Show {
        /// The node's name
        name: String,
    },
    /// Apply the binary and configuration that are on disk, without dropping open connections
    #[command(after_help = "Example: postroad node reload\n\n\
                            A new worker process checks the configuration first, and nothing changes if it is \
                            invalid. The worker then takes over the connections of links, workloads and database \
                            balancers. Replicas keep running, and HTTP requests get 30 s to finish. If the new \
                            worker is not ready within 30 s, the node rolls back to the previous binary and \
                            configuration.")]
    Reload {
        /// Reset connections that are not ready for the handover, and do not wait for long HTTP requests
        #[arg(long)]
        force: bool,
    },
    /// Move all workload replicas off a node, and stop placing new replicas on it
    #[command(after_help = "Example: postroad node drain web-1\n\n\
                            If a workload has one replica, it stops before its replacement starts. If it has \
                            several, the old replica stops once its replacement is serving. If any replica cannot \
                            be placed on another node, nothing is moved. The node's relay is not affected: see \
                            postroad relay drain.")]
    Drain {
        /// The node's name
        name: String,
    },
    /// Allow a drained node to run workloads again
    #[command(after_help = "Example: postroad node resume web-1")]
    Resume {
        /// The node's name
        name: String,
    },
    /// Remove a node from the cluster permanently, and revoke its certificates
    #[command(after_help = "Example: postroad node remove web-1 --yes\n\n\
                            Use this for a lost host. On a host that is still running, use postroad leave. If the \
                            host is only unreachable, power it off before you remove it. Otherwise it does not \
                            learn of its removal, and its replicas keep running.")]
    Remove {
        /// The node's name
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// For a stolen host: also remove the node from all links and workloads, and list the secrets to change
        #[arg(long)]
        force: bool,
    },
    /// Change a node's role (plain node, relay or control node) while its links and workloads keep running
    #[command(after_help = "Example: postroad node role web-1 relay --advertise web-1.example.com:9443\n\n\
                            The node replaces its worker as in a reload, so replicas keep running and connections \
                            stay open. A relay is drained before it becomes a plain node. If the command is \
                            interrupted, run it again.")]
    Role(role::Arguments),
    /// Let a reinstalled host rejoin as its previous node, with a new key
    #[command(after_help = "Example: postroad node re-enroll web-1\n\n\
                            Prints a command to run on the node's host. It can be used once, and expires after 7 \
                            days. The node keeps its name, links and workloads.")]
    ReEnroll(super::lost_host::Arguments),
    /// Finish an upgrade now by raising the cluster's format level. Every node must run the new release
    #[command(after_help = "Example: postroad node raise-level --yes\n\n\
                            The format level determines which releases can read the cluster's data. Until it is \
                            raised, you can roll any node back to its previous release, and features of the next \
                            level are unavailable. After a manual upgrade, the level rises automatically one day \
                            after the last node was upgraded. It cannot be lowered.")]
    RaiseLevel {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Reset this node's time to the host's clock, after you have corrected a clock that was ahead
    #[command(after_help = "Example: postroad node reset-time\n\n\
                            A node never moves its time backward automatically, so that nothing that has expired \
                            becomes valid again. To see whether a reset is needed, run: postroad status")]
    ResetTime,
}

impl Command {
    /// Runs the subcommand, or the node itself if there is no subcommand.
    ///
    /// # Errors
    /// Fails if the node cannot run, or if the local node does not respond or rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            None => run::run(context).map(|()| Output::default()),
            Some(Verb::Reload { force }) => reload::run(context, *force),
            Some(Verb::Add(hosts)) => hosts.add(context),
            Some(Verb::List) => list(context),
            Some(Verb::Show { name }) => show(context, name),
            Some(Verb::Drain { name }) => drain::drain(context, segment(name)?),
            Some(Verb::Resume { name }) => drain::resume(context, segment(name)?),
            Some(Verb::RaiseLevel { yes }) => raise_level(context, *yes),
            Some(Verb::Role(arguments)) => arguments.run(context),
            Some(Verb::ResetTime) => reset_time(context),
            Some(Verb::ReEnroll(arguments)) => arguments.run(context),
            Some(Verb::Remove { name, yes, force: true }) => super::lost_host::remove(context, name, *yes),
            Some(Verb::Remove { name, yes, force: false }) => {
                Removal::new("node", name).confirm(
                    context,
                    *yes,
                    &format!(
                        "{name} will be permanently removed from the cluster, and its certificates will be revoked"
                    ),
                )?;
                let removed = context.send(endpoint::NODE_REMOVE.request(segment(name)?));
                // A retry after a lost response does not find the node, although it was removed.
                let mut output = removed.map_err(|failure| match &*failure.code {
                    "NODE_UNKNOWN" | "CERTIFICATE_REVOKED" => failure,
                    _ => failure.if_rejected(&format!("{name} was not removed")),
                })?;
                output.human = format!("removed {name}. {REJOIN_ADVICE}");
                Ok(output.warn(super::contexts::forget_removed_node(context, name)))
            }
        }
    }
}

fn reset_time(context: &Context) -> Result<Output, Failure> {
    let (types::TimeReset { ahead_ms, cluster }, mut output) = context.call(endpoint::TIME_RESET.request())?;
    let ahead = format::duration(Duration::from_millis(ahead_ms));
    output.human = format!("this node follows the host's clock again; its time was set back by {ahead}");
    if cluster {
        output.human += ", and so was the cluster's time";
    }
    Ok(output)
}

fn raise_level(context: &Context, yes: bool) -> Result<Output, Failure> {
    confirm(yes, "after the format level is raised, no node can be rolled back to an earlier release")?;
    let (types::LevelRaised { before, level }, mut output) = context.call(endpoint::LEVEL_RAISE.request())?;
    output.human = if level == before {
        format!("the cluster is already at format level {level}, the highest that this release supports")
    } else {
        format!("the cluster is now at format level {level}; every node needs {}", level.releases())
    };
    Ok(output)
}

/// What `node list` needs to explain when the format level rises.
#[derive(Default)]
struct UpgradeState {
    cluster: Option<String>,
    /// Whether an update keeps the level from rising automatically.
    awaits_confirmation: bool,
}

impl UpgradeState {
    /// Ignores errors, because the node list is still useful without this information.
    fn query(context: &Context) -> Self {
        let status = context.call(endpoint::STATUS_SHOW.request()).ok();
        let run = context.call(endpoint::UPDATE_PAGE.request()).ok().and_then(|(page, _)| page.run);
        Self {
            cluster: status.map(|(status, _)| status.cluster.to_string()),
            awaits_confirmation: run.is_some_and(|run| run.next_level.is_some() && (run.can_restore || run.is_open())),
        }
    }
}

/// Describes which nodes do not support the current format level, or what the next level is waiting for. Returns `None`
/// if all nodes are at the cluster's level.
fn next_level(nodes: &[types::Node], level: Level, upgrade: &UpgradeState) -> Option<String> {
    let below: Vec<_> = nodes.iter().filter(|node| node.level.is_some_and(|reads| reads < level)).collect();
    if !below.is_empty() {
        let names = some(below.iter().map(|node| &node.name));
        let releases = level.releases();
        return Some(format!(
            "Changes have no effect on {names}, because the cluster is at format level {level}. Install {releases} \
             there"
        ));
    }
    if !supports_next_level(nodes, level) {
        return None;
    }
    let (unreachable, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.alive == Some(false));
    let behind: Vec<&str> =
        others.iter().filter(|node| node.level <= Some(level)).map(|node| node.name.as_str()).collect();
    let waits = if !behind.is_empty() {
        format!("The level cannot be raised until these nodes support the next one: {}", some(behind))
    } else if !unreachable.is_empty() {
        let names: Vec<&str> = unreachable.iter().map(|node| node.name.as_str()).collect();
        let hint = replacement_hint(upgrade.cluster.as_deref().unwrap_or("CLUSTER"), &names);
        format!("The level does not rise automatically while a node is unreachable.\n{hint}")
    } else if upgrade.awaits_confirmation {
        "To raise the level, confirm the update: postroad update confirm".to_owned()
    } else {
        "The level rises automatically one day after the last upgrade. To raise it now: postroad node raise-level"
            .to_owned()
    };
    Some(format!(
        "The cluster is at format level {level}, so any node can be rolled back to {}. {waits}",
        level.releases()
    ))
}

/// Whether any node supports a higher level than the cluster's.
fn supports_next_level(nodes: &[types::Node], level: Level) -> bool {
    nodes.iter().any(|node| node.level > Some(level))
}

fn or_dash(value: Option<&impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}

fn roles(node: &types::Node) -> String {
    node.roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ")
}

const fn state(node: &types::Node) -> &'static str {
    match node.alive {
        Some(true) if node.drained => "drained",
        Some(true) => "alive",
        Some(false) => "unreachable",
        None => "unknown",
    }
}

fn format_last_seen(ms: u64) -> String {
    format!("{} ago", format::duration(Duration::from_millis(ms)))
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (types::NodeList { nodes, level }, mut output) = context.call(endpoint::NODE_LIST.request())?;
    let upgrade =
        if supports_next_level(&nodes, level) { UpgradeState::query(context) } else { UpgradeState::default() };
    output.human = describe_all(&nodes, level, &upgrade, context.style);
    Ok(output)
}

fn describe_all(nodes: &[types::Node], level: Level, upgrade: &UpgradeState, style: Style) -> String {
    let mut table =
        Table::new(["node", "id", "state", "heard", "roles", "address", ">links", "joined", "release", ">level"]);
    for node in nodes {
        table.row([
            node.name.clone(),
            node.id.to_string(),
            state(node).to_owned(),
            node.heard_ms.map_or_else(|| "-".to_owned(), format_last_seen),
            roles(node),
            node.advertised.clone().unwrap_or_else(|| "-".to_owned()),
            (node.consumes.len() + node.serves.len()).to_string(),
            format::relative_time(node.joined, now()),
            or_dash(node.release.as_ref()),
            or_dash(node.level.as_ref()),
        ]);
    }
    let text = table.render_whole(style);
    match next_level(nodes, level, upgrade) {
        Some(next) => format!("{}\n\n{next}", text.trim_end()),
        None => text,
    }
}

fn show(context: &Context, name: &str) -> Result<Output, Failure> {
    let (node, mut output) = context.call(endpoint::NODE_SHOW.request(segment(name)?))?;
    let or_none = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    output.human = format!(
        "{} ({})\n  state      {}\n  roles      {}\n  address    {}\n  domain     {}\n  joined     {}\n  \
         release    {}\n  level      {}\n  consumes   {}\n  serves     {}",
        context.style.heading(&node.name),
        node.id,
        match node.heard_ms {
            Some(ms) => format!("{}, last seen {}", state(&node), format_last_seen(ms)),
            None => state(&node).to_owned(),
        },
        roles(&node),
        node.advertised.as_deref().unwrap_or("none (outgoing connections only)"),
        describe_domain(&node.domain),
        format::relative_time(node.joined, now()),
        or_dash(node.release.as_ref()),
        or_dash(node.level.as_ref()),
        or_none(&node.consumes),
        or_none(&node.serves)
    );
    Ok(output)
}

#[cfg(test)]
mod tests {
    use postroad_cluster::failure_domain::FailureDomain;
    use serde_json::json;

    use super::*;

    #[test]
    fn list_never_truncates_address() {
        let address = "ec2-203-0-113-25.eu-central-1.compute.internal.example.com:9443";
        let node = json!({
            "id": 1, "name": "ams", "roles": ["control", "relay", "node"], "domain": FailureDomain::default(),
            "joined": 0, "advertised": address, "consumes": [], "serves": [],
        });
        let text = describe_all(
            &[serde_json::from_value(node).unwrap()],
            Level(2),
            &UpgradeState::default(),
            Style::default(),
        );
        assert!(text.contains(address), "{text}");
    }

    #[test]
    fn list_shows_nodes_with_older_level() {
        let node = |(name, level): (&str, u8)| {
            let node = json!({
                "id": 1, "name": name, "roles": [], "domain": FailureDomain::default(), "joined": 0, "level": level,
                "consumes": [], "serves": [],
            });
            serde_json::from_value(node).unwrap()
        };
        for (levels, level, expected) in [
            ([2, 1], 2, Some("Changes have no effect on web,")),
            ([2, 1], 1, Some("support the next one: web")),
            ([2, 2], 1, Some("postroad node raise-level")),
            ([2, 2], 2, None),
        ] {
            let text =
                next_level(&[("ams", levels[0]), ("web", levels[1])].map(node), Level(level), &UpgradeState::default());
            assert_eq!(text.is_some(), expected.is_some(), "{text:?}");
            assert!(text.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()), "{text:?}");
        }
    }
}
