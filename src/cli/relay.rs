//! `postroad relay`: manages relays, from invitation to removal.

mod drain;
mod headroom;
mod life;

use std::time::Duration;

use clap::{Args, Subcommand};
use postroad_admin::console::grid;
use postroad_api::{endpoint, status::relays::Relays, types};
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
};
use postroad_host::output::{
    errors::Failure,
    format::{self, now},
    result::{Output, Style},
    table::Table,
};

use super::{Context, describe_domain, from_console, host_port, milliseconds, segment, token};

/// Manage the relays, which carry link traffic
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad relay list")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Invite a relay and print the command to run on its host
    #[command(after_help = "Example: postroad relay add fra-1 --advertise fra-1.example.com:9443\n\n\
                            The printed command joins the host to the cluster and then runs its node in the \
                            foreground. The cluster starts using the relay once other nodes have reached its \
                            address.")]
    Add {
        /// The relay's name
        name: Name,
        /// The address at which nodes reach the relay. Open this port for UDP and TCP
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        advertise: String,
        /// How long the invitation is valid, such as 90s, 30min, 1h or 2d (at most 7d)
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = token::lifetime)]
        valid_for: Duration,
    },
    /// List the relays
    #[command(after_help = "Example: postroad relay list")]
    List,
    /// Show a relay's state, the nodes that reach it, and the failure domains that it shares
    #[command(after_help = "Example: postroad relay show fra-1")]
    Show {
        /// The relay's name
        name: String,
    },
    /// Take a relay out of service, moving its connections to other relays without downtime
    #[command(after_help = "Example: postroad relay drain fra-1\n\n\
                            The command shows progress until the relay is empty. Interrupting the command does not \
                            stop the drain. Flows that cannot be moved are disconnected after 10 min. A \
                            disconnected relay starts draining as soon as it reconnects.")]
    Drain(drain::Drain),
    /// Return a drained or draining relay to service
    #[command(after_help = "Example: postroad relay resume fra-1")]
    Resume {
        /// The relay's name
        name: String,
    },
    /// Balance the load across relays by moving open connections without downtime
    #[command(after_help = "Example: postroad relay rebalance --dry-run\n\n\
                            Automatic rebalancing considers latency and failures but not load, so many flows can \
                            end up on one relay. This command moves circuits (connections between two nodes) from \
                            the busiest relay to other relays that both ends can reach, as long as that reduces the \
                            peak load. It also retries automatic moves that failed.")]
    Rebalance {
        /// Only show what would be moved, and why
        #[arg(long)]
        dry_run: bool,
    },
    /// Test whether the remaining relays could carry the load if any one relay failed
    #[command(after_help = "Example: postroad relay test --from web-1 --from db-1 --load\n\n\
                            The test uses the nodes' pings and the relays' current load. It only generates traffic \
                            with --load. The exit status is 1 if there is a relay whose loss the others could not \
                            absorb.")]
    Test(headroom::Test),
    /// Permanently remove a drained relay from the cluster
    #[command(after_help = "Example: postroad relay remove fra-1 --yes\n\n\
                            The command fails if a link would be left without a relay. An offline relay can be \
                            removed after its last policy lease expires. To see when that is, use postroad relay \
                            show.")]
    Remove {
        /// The relay's name
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Renew a relay's certificate now
    #[command(after_help = "Example: postroad relay renew-certificate fra-1\n\n\
                            Certificates are renewed automatically, so you only need this after a failed renewal. \
                            The relay must be connected, unless you run the command on its own host.")]
    RenewCertificate {
        /// The relay's name
        name: String,
    },
    /// Disconnect the flows that a drain could not move
    #[command(after_help = "Example: postroad relay force-disconnect fra-1 --yes\n\n\
                            A flow that has no other relay waits for one. It is reset after the timeout in the \
                            cluster setting flow_wait_seconds.")]
    ForceDisconnect {
        /// The relay's name
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Give a relay a new key after its host was reinstalled or its identity became unusable
    #[command(after_help = "Example: postroad relay re-enroll fra-1\n\n\
                            Prints a single-use command that is valid for 7 days, and only on the relay's own host. \
                            The relay keeps its name, its place in the pool and its links.")]
    ReEnroll(super::lost_host::Arguments),
}

/// The number of circuits that `relay show` lists, busiest first.
const CIRCUITS_SHOWN: usize = 10;

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { name, advertise, valid_for } => add(context, name, advertise, *valid_for),
            Verb::List => list(context),
            Verb::ReEnroll(arguments) => arguments.run(context),
            Verb::Show { name } => show(context, name),
            Verb::Drain(drain) => drain.run(context),
            Verb::Resume { name } => drain::resume(context, name),
            Verb::Rebalance { dry_run } => rebalance(context, *dry_run),
            Verb::Test(test) => test.run(context),
            Verb::Remove { name, yes } => life::remove(context, name, *yes),
            Verb::RenewCertificate { name } => life::renew_certificate(context, name),
            Verb::ForceDisconnect { name, yes } => drain::disconnect(context, name, *yes),
        }
    }
}

fn rebalance(context: &Context, dry_run: bool) -> Result<Output, Failure> {
    let (page, mut output) = context.call(endpoint::REBALANCE.with(&types::Rebalance { dry_run }))?;
    let retried = match some(&page.retried) {
        nodes if nodes.is_empty() => nodes,
        nodes => format!("Retrying failed automatic moves on {nodes}.\n"),
    };
    if page.moves.is_empty() {
        output.human = format!("{retried}Nothing to move: flows are already as evenly spread as their circuits allow.");
        return Ok(output);
    }
    let mut table = Table::new(["circuit", ">flows", "from", "to", "", "why"]);
    for moved in &page.moves {
        let done = if moved.done {
            "moved"
        } else if dry_run {
            "planned"
        } else {
            "stayed"
        };
        let between = format!("{} ⇄ {}", moved.node, moved.peer);
        table.row([
            between,
            moved.flows.to_string(),
            moved.from.clone(),
            moved.to.clone(),
            done.into(),
            moved.why.clone(),
        ]);
    }
    let what = if dry_run {
        "Nothing was moved. To move these circuits: postroad relay rebalance"
    } else {
        "To see the result: postroad explain"
    };
    output.human = format!("{}{retried}{what}", table.render(context.style));
    Ok(output)
}

// RP-6: one command with a one-time token, the cluster's address and the authority's fingerprint.
fn add(context: &Context, name: &Name, advertise: &str, valid_for: Duration) -> Result<Output, Failure> {
    // The console's dialog is the only guide that its user has, so its command leaves a relay that survives a reboot.
    let installs_service = from_console::is_run_by_console();
    let request = types::TokenCreate {
        role: Role::Relay,
        valid_seconds: valid_for.as_secs(),
        name: Some(name.clone()),
        advertise: Some(advertise.to_owned()),
        run: !installs_service,
    };
    let (mut output, token) = token::relay_add(context, &request)?;
    let mut command = token.command;
    let mut then = "runs its node in the foreground";
    if installs_service {
        command.push_str(" && postroad service install && systemctl daemon-reload && systemctl enable --now postroad");
        then = "starts its systemd service. Run it in a root shell";
    }
    output.human = format!(
        "run this on the host of {name}. The token expires {}:\n\n\
         {command}\n\n\
         The command joins the host to the cluster and then {then}.\n\
         Open {advertise} for UDP and TCP. The relay is used once other nodes can reach it: postroad relay show \
         {name}\n\
         To undo: postroad token revoke {}",
        format::relative_time(token.expires, now()),
        token.id
    );
    Ok(output)
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (relays, mut output) = context.call(endpoint::RELAY_LIST.request())?;
    output.human = describe_all(&relays, context.style);
    Ok(output)
}

fn describe_all(relays: &Relays, style: Style) -> String {
    let Relays { ready, independent, off_control, .. } = relays;
    let summary = format!("{ready} ready, {independent} of them independent, {off_control} not on control nodes");
    grid::overview::relays(relays, &[])
        .column("address", |relay| &relay.address)
        .column("on control", |relay| if relay.local { "yes" } else { "no" })
        .column("domain", |relay| describe_domain(&relay.domain))
        .done()
        .select(&["relay", "state", "address", "on control", "reached by", "flows", "domain"])
        .lines((!relays.list.is_empty()).then(|| summary.into()))
        .list(style)
}

fn show(context: &Context, name: &str) -> Result<Output, Failure> {
    let (types::RelayDetails { relay, shares, session, carries }, mut output) =
        context.call(endpoint::RELAY_SHOW.request(segment(name)?))?;
    let place = if relay.local { "on a control node" } else { "not on a control node" };
    let reason =
        postroad_admin::model::explain::current_reason(&relay).map_or_else(String::new, |reason| format!(", {reason}"));
    let mut lines = vec![
        format!("{} ({}) {place}", context.style.heading(&relay.name), relay.id),
        format!("  state    {}{reason}", relay.describe_state()),
        format!("  address  {}", relay.address),
        format!("  domain   {}", describe_domain(&relay.domain)),
    ];
    if let Some(capabilities) = &relay.capabilities {
        lines.push(format!("  offers   {}", capabilities.join(", ")));
    }
    if relay.protected {
        lines.push("  mode     protected: it only relays traffic and votes".to_owned());
    }
    if let Some(after) = relay.removable_after {
        let when = format::relative_time(after, now());
        lines.push(format!("  offline  it can be removed when its last policy lease expires, {when}"));
    }
    if let Some(drain) = &relay.drain {
        lines.push(drain::describe(drain, now()));
    }
    if let (Some(circuits), Some(flows)) = (relay.circuits, relay.flows) {
        let circuit = if circuits == 1 { "circuit" } else { "circuits" };
        let flow = if flows == 1 { "flow" } else { "flows" };
        lines.push(format!("  carries  {circuits} {circuit} with {} {flow}", format::count(flows)));
    }
    for circuit in carries.iter().take(CIRCUITS_SHOWN) {
        lines.push(format!("           {}", drain::pair(circuit)));
    }
    for pair in &shares {
        let other = if pair.one == relay.name { &pair.other } else { &pair.one };
        lines.push(format!("  with     {other}: {}", pair.what));
    }
    for (node, round_trip_us) in &relay.reachable_from {
        lines.push(format!("  reached  by {node} in {}", milliseconds(*round_trip_us)));
    }
    for (node, why) in &relay.unreachable_from {
        lines.push(format!("  failed   from {node}: {why}"));
    }
    if let Some(session) = session {
        let how = match (session.up, session.round_trip_us) {
            (true, Some(us)) => format!("up, {}", milliseconds(us)),
            (true, None) => "up".to_owned(),
            (false, _) => format!("{}: {}", session.phase, session.last_error.as_deref().unwrap_or("connecting")),
        };
        lines.push(format!("  session  from this node: {how}"));
    }
    output.human = lines.join("\n");
    Ok(output)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn list_never_truncates_address() {
        let address = "ec2-203-0-113-25.eu-central-1.compute.internal.example.com:9443";
        let relay = json!({
            "id": 2, "name": "fra-1", "address": address, "state": "ready", "reason": "", "local": false,
            "domain": {}, "reachable_from": {}, "unreachable_from": {},
        });
        let relays = Relays { ready: 1, list: vec![serde_json::from_value(relay).unwrap()], ..Relays::default() };
        let text = describe_all(&relays, Style::default());
        assert!(text.contains(address), "{text}");
    }

    #[test]
    fn the_list_keeps_its_columns() {
        let relay = json!({
            "id": 2, "name": "fra-1", "address": "10.0.0.2:7400", "state": "ready", "reason": "", "local": false,
            "domain": {}, "reachable_from": { "web": 900 }, "unreachable_from": { "db": "timed out" },
        });
        let relays = Relays { ready: 1, list: vec![serde_json::from_value(relay).unwrap()], ..Relays::default() };
        let text = describe_all(&relays, Style::default());
        let expected = "relay  state  address        on control  reached by  flows  domain\n\
                        fra-1  ready  10.0.0.2:7400  no              1 of 2      -  ";
        assert!(text.starts_with(expected) && text.ends_with("0 not on control nodes"), "{text}");
        assert!(describe_all(&Relays::default(), Style::default()).starts_with("No relays yet."));
    }
}
