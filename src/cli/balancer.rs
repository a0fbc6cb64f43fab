//! `postroad balancer`: runs and manages database and media balancers.
//!
//! - `database` and `media` run a standalone balancer.
//! - `add`, `set`, `list`, `show` and `remove` manage the balancers that run on a cluster's nodes.
//! - `status`, `check` and `example` work for both kinds.

mod cluster;
mod media;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use postroad_admin::console::grid;
use postroad_api::{
    endpoint,
    status::balancer::{BalancerStatus, NodeStatus},
};
use postroad_cluster::{balancer::database::settings::Port, id::Name};
use postroad_host::{
    api::admin,
    config::media::table,
    output::{
        errors::Failure,
        format,
        result::{Output, Style},
        shell::quoted,
        table::{Table, Width},
    },
    system::handover::worker,
};
use postroad_services::balancer::{
    self,
    config::{NodeSource, admin_address},
};
use serde_json::json;

use super::{Context, config::success_summary, read};
use crate::supervisor::Plan;

/// Run and manage database and media balancers, with or without a cluster
#[derive(Debug, Args)]
#[command(alias = "balance")]
#[command(after_help = "Example: postroad balancer database --config proxy.toml\n\n\
                        The database and media subcommands run a standalone balancer from its own configuration \
                        file. In a cluster, database balancers run on nodes, and you manage them with add, set, \
                        list, show and remove. For a cluster's media balancers, see: postroad media status")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::doc_markdown, reason = "people read these as help, where backticks are noise")]
enum Verb {
    /// Run a database balancer that sends writes to the primary and reads to the read replicas
    #[command(after_help = "Example: postroad balancer database --config proxy.toml\n\n\
                            The balancer runs in the foreground until SIGTERM or Ctrl-C, and notifies systemd when \
                            it is ready. SIGHUP reloads the binary and the configuration from disk without dropping \
                            connections. You can pass the monitoring account's password in \
                            $POSTROAD_PROXY_PASSWORD.\n\n\
                            Limits: a connection with mixed reads and writes must use the rw port. A read on the ro \
                            port may miss a write that was just made. KILL, cancel requests and connection IDs \
                            belong to the database node that the connection reached. The exception is an \
                            unencrypted PostgreSQL cancel request on the ro port, which is sent to all nodes.")]
    Database {
        /// Append the log to this file [default: proxy.log_file in the configuration, otherwise standard error]
        #[arg(long, value_name = "FILE")]
        log: Option<PathBuf>,
    },
    /// Run a media balancer that sends Media over QUIC clients to the media relay for their namespace
    #[command(after_help = "Example: postroad balancer media --table media.toml --listen 0.0.0.0:443 --certificate \
                            media.pem --key media.key\n\n\
                            The balancer runs in the foreground until SIGTERM or Ctrl-C, and notifies systemd when \
                            it is ready. SIGHUP reloads the table. An invalid table is ignored.\n\n\
                            A standalone balancer checks the health of the media relays itself, and ignores the \
                            table keys balancers, max_age_seconds and load_max_percent.")]
    Media(media::Media),
    /// Add a database balancer to the cluster and choose the nodes that run it
    #[command(
        after_help = "Example: postroad balancer add orders --to db-1=10.0.0.1:5432 --to db-2=10.0.0.2:5432 --on \
                      web-1\n\n\
                      Each node listed with --on needs a file with the balancer's ports and monitoring account. Add \
                      that file under [balancers] in the node's postroad.toml, as orders = FILE, before or after \
                      you run this command. For a template, run: postroad balancer example"
    )]
    Add(cluster::Add),
    /// Change a balancer's database nodes (without dropping connections) or the nodes that run it
    #[command(after_help = "Example: postroad balancer set orders --to db-3=10.0.0.3:5432 --without db-1")]
    Set(cluster::Set),
    /// List the cluster's database balancers
    #[command(after_help = "Example: postroad balancer list")]
    List,
    /// Show a balancer, including its routing decisions if it runs on this node
    #[command(after_help = "Example: postroad balancer show orders")]
    Show {
        /// The balancer's name
        name: Name,
    },
    /// Remove a balancer from the cluster, closing its ports and connections on every node
    #[command(after_help = "Example: postroad balancer remove orders --yes")]
    Remove {
        /// The balancer's name
        name: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Show where a running balancer sends connections, and why
    #[command(after_help = "Example: postroad balancer status --admin 127.0.0.1:9444\n\n\
                            If --config is a balancer's configuration, the command uses the admin port in that \
                            file. If it is a node's configuration, the command uses the port of the only balancer \
                            under [balancers], or the default port if there is none.")]
    Status {
        /// The balancer's admin address [default: proxy.admin in the --config file, otherwise 127.0.0.1:9444]
        #[arg(long, value_name = "ADDRESS")]
        admin: Option<SocketAddr>,
    },
    /// Validate a balancer configuration or a media table
    #[command(after_help = "Example: postroad balancer check proxy.toml")]
    Check {
        /// The file to check
        file: PathBuf,
        /// Check the file for use in a cluster, which provides the list of database nodes
        #[arg(long)]
        role: bool,
        /// Check the file as a media table [default: detected from its keys]
        #[arg(long, conflicts_with = "role")]
        media: bool,
    },
    /// Print a commented example configuration for a database balancer
    #[command(after_help = "Example: postroad balancer example > proxy.toml")]
    Example {
        /// Print an example media table instead
        #[arg(long)]
        media: bool,
    },
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the balancer cannot start or is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Database { log } => {
                let missing = || {
                    Failure::usage("the balancer needs a configuration file")
                        .hint("Create one and pass it with --config: postroad balancer example > proxy.toml")
                };
                let file = context.global.config.as_ref().ok_or_else(missing)?;
                let Some(launch) = worker::launch() else {
                    return Plan::new()?.supervise(None).map(|never| match never {});
                };
                if launch.is_candidate {
                    balancer::check(file, NodeSource::Own)?;
                }
                worker::begin(crate::version::version())?;
                balancer::run(file, log.as_ref())?;
                Ok(Output::new(json!({ "stopped": true }), ""))
            }
            Verb::Status { admin } => {
                let address = match (admin, &context.global.config) {
                    (Some(address), _) => *address,
                    (None, Some(file)) => configured_admin(file, context)?,
                    (None, None) => default_admin(),
                };
                let mut output = match context.block_on(admin::ask(address)) {
                    Err(_) if admin.is_none() && is_media_node(context) => return media_status(context),
                    response => response?,
                };
                output.human = match read(&output) {
                    Ok(report) => grid::text(&grid::media::standalone(&report), context.style),
                    Err(_) => text(&read(&output)?, context.style),
                };
                Ok(output)
            }
            Verb::Media(media) => media.run(),
            Verb::Add(add) => add.run(context),
            Verb::Set(set) => set.run(context),
            Verb::List => cluster::list(context),
            Verb::Show { name } => cluster::show(context, name),
            Verb::Remove { name, yes } => cluster::remove(context, name, *yes),
            Verb::Check { file, role: false, media } if *media || table::is_table(file) => media::check(file),
            Verb::Check { file, role, .. } => {
                let config = balancer::check(file, if *role { NodeSource::Cluster } else { NodeSource::Own })?;
                let nodes: Vec<&String> = config.nodes.keys().collect();
                let has = if *role {
                    "its database nodes are managed by the cluster".to_owned()
                } else {
                    format::plural(nodes.len() as u64, "node")
                };
                let human = format!("{}: {}; {has}", file.display(), success_summary(&config.warnings));
                Ok(Output::new(json!({ "file": file, "nodes": nodes }), human).warn(config.warnings))
            }
            Verb::Example { media } => {
                let example = if *media { table::EXAMPLE.to_owned() } else { balancer::SCHEMA.example() };
                Ok(Output::new(json!({ "example": example }), example))
            }
        }
    }
}

/// Finds the admin address from `--config`. The file may also be a node's configuration or a media table, because
/// `POSTROAD_CONFIG` applies to all commands.
fn configured_admin(file: &Path, context: &Context) -> Result<SocketAddr, Failure> {
    let failure = match admin_address(file) {
        Ok(address) => return Ok(address),
        Err(failure) => failure,
    };
    let Ok(node) = context.load_config() else {
        return if table::is_table(file) { Ok(default_admin()) } else { Err(failure) };
    };
    let balancers = node.config.balancers;
    let ports = balancers.iter().map(|(name, file)| admin_address(file).map(|address| (name, address)));
    match &ports.collect::<Result<Vec<_>, _>>()?[..] {
        [] => Ok(default_admin()),
        [(_, address)] => Ok(*address),
        several => {
            let each: Vec<_> = several
                .iter()
                .map(|(name, address)| format!("--admin {} for {name}", quoted(address.to_string())))
                .collect();
            let message = format!("{} lists {} balancers", file.display(), several.len());
            Err(Failure::usage(message).hint(format!("Choose one: {}", each.join(", "))))
        }
    }
}

/// Returns whether `--config` belongs to a node that only runs a media balancer, which has no admin port.
fn is_media_node(context: &Context) -> bool {
    let loaded = context.global.config.as_ref().and_then(|_| context.load_config().ok());
    loaded.is_some_and(|loaded| loaded.config.media.listen.is_some() && loaded.config.balancers.is_empty())
}

fn media_status(context: &Context) -> Result<Output, Failure> {
    let (page, output) = context.call(endpoint::MEDIA_PAGE.request())?;
    Ok(Output { human: grid::text(&grid::media::status(&page), context.style), ..output })
}

/// Returns the default admin address of a balancer.
fn default_admin() -> SocketAddr {
    let key = balancer::SCHEMA.find("proxy", "admin").and_then(|key| key.default);
    key.and_then(|text| text.parse().ok()).expect("a test checks every default")
}

fn text(status: &BalancerStatus, style: Style) -> String {
    let uptime = format::duration(std::time::Duration::from_millis(status.uptime_ms));
    let primary = match (&status.primary, &status.no_primary) {
        (Some(primary), _) => {
            format!("writes go to {primary}, database epoch {}", status.epoch.unwrap_or_default())
        }
        (None, Some(why)) => style.bad(format_args!("writes are rejected: {why}")),
        (None, None) => style.bad("writes are rejected"),
    };
    let mut lines =
        vec![format!("postroad {} · up {uptime} · generation {} · {primary}", status.version, status.generation)];
    if status.old_write_connections > 0 {
        let open = status.old_write_connections;
        lines.push(style.warning(format_args!("{open} write connections are still open to a former primary")));
    }
    for port in &status.ports {
        let totals = port.totals;
        let word = port.port.as_str();
        let failure_note =
            port.failure.as_ref().map_or_default(|why| style.bad(format_args!(" · not listening: {why}")));
        lines.push(format!(
            "  {word}  {} · {} forwarded, {} rejected{failure_note}",
            port.address, totals.passed, totals.refused
        ));
    }
    if let Some(primary) = &status.primary
        && status.ports.iter().any(|port| port.port == Port::Ro)
        && !status.nodes.iter().any(|node| node.report.reads)
    {
        lines.push(style.warning(format_args!("reads also go to {primary}, because no replica can serve them")));
    }
    let mut table = Table::new([
        "node", "address", "role", "epoch", "health", "conn/max", "active", "lag", "rw", "ro", "score", "reads",
    ]);
    for node in &status.nodes {
        table.row(row(node));
    }
    let mut rows = table.lines(Width::Whole).into_iter();
    lines.extend(rows.next().map(|heading| style.heading(heading)));
    lines.extend(rows);
    for node in &status.nodes {
        let report = &node.report;
        let describe =
            |what: &str, why: &Option<String>| why.as_ref().map(|why| format!("  {} {what}: {why}", report.node));
        lines.extend(describe("is excluded", &report.aside));
        lines.extend(describe("receives no reads", &report.no_reads).filter(|_| report.healthy));
        // The failures of an excluded node are already shown above.
        lines.extend(describe("last probe", &report.probe_error).filter(|_| report.healthy));
    }
    lines.join("\n")
}

fn row(node: &NodeStatus) -> [String; 12] {
    let report = &node.report;
    // If the role is unknown, the last known epoch appears only in `--json`.
    let known = report.role.is_some();
    let lag = match (report.lag_bytes, report.lag_ms) {
        (Some(bytes), Some(ms)) => format!("{} {:.1} s", format::bytes(bytes), ms as f64 / 1e3),
        _ => "-".to_owned(),
    };
    [
        report.node.clone(),
        report.address.clone(),
        report.role.map_or("unknown", postroad_cluster::balancer::database::evidence::Role::as_str).to_owned(),
        if known { report.epoch.to_string() } else { "-".to_owned() },
        match (report.healthy, report.refusal()) {
            (true, None) => "ok",
            (true, Some(_)) => "unwatched",
            (false, _) => "aside",
        }
        .to_owned(),
        if known { format!("{}/{}", report.connections, report.connections_max) } else { "-".to_owned() },
        report.active.to_string(),
        lag,
        node.open.rw.to_string(),
        node.open.ro.to_string(),
        node.score.to_string(),
        if report.reads { "yes" } else { "no" }.to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_never_truncates_address() {
        for address in ["127.0.0.1:45432", "orders-1.cluster-abcdefghijkl.eu-central-1.databases.example.com:5432"] {
            let node = json!({
                "node": "orders-1", "address": address, "writable": false, "epoch": 1, "healthy": true,
                "connections": 1, "connections_max": 100, "active": 0, "lag_bytes": 123_456, "lag_ms": 12_000,
                "reads": true, "failures": 0, "probe_error": "access denied", "rw": 0, "ro": 0, "score": 0,
            });
            let status = json!({
                "version": "1", "uptime_ms": 1, "generation": 1, "ambiguous": [], "old_write_connections": 0,
                "connections_max": 9, "ports": [], "nodes": [node],
            });
            let text = text(&serde_json::from_value(status).unwrap(), Style::default());
            assert!(text.contains(address) && text.contains("unwatched") && !text.contains('…'), "{text}");
        }
    }
}
