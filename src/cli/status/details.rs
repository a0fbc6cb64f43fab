//! The lines of `status` about a node's components. A few are always shown, and the rest need `--verbose`.

use postroad_admin::model::{lanes, media};
use postroad_api::status::{
    balancer::{BalancerRoleStatus, BalancerState},
    control::ControlView,
    health::HealthSummary,
    node::Status,
    relays::RelayState,
};
use postroad_cluster::{
    id::{Name, NodeId},
    relays::drain::Phase,
};
use postroad_core::time::WallTime;
use postroad_host::output::format::{self, plural};

use crate::cli::milliseconds;

/// The number of the node's own links that are shown without `--verbose`.
const LINKS_SHOWN: usize = 3;

/// A label and its text. An empty label continues the previous entry.
pub(super) type Line = (&'static str, String);

/// Returns the lines for whatever the cluster runs other than workloads.
pub(super) fn services(status: &Status, is_verbose: bool) -> Vec<Line> {
    let mut lines = Vec::new();
    if is_verbose || status.link_count > 0 {
        lines.push(("links", links_line(status)));
    }
    // Hide links to replicas, because the workloads' own lines already cover them.
    let links: Vec<_> = status.links.iter().filter(|link| is_verbose || !link.id.leads_to_replica()).collect();
    let shown = if is_verbose { links.len() } else { LINKS_SHOWN };
    lines.extend(links.iter().take(shown).map(|link| ("", link_line(link, &status.node.name))));
    if links.len() > shown {
        lines.push(("", format!("and {} more: postroad status --verbose", links.len() - shown)));
    }
    if status.health.servers > 0 {
        lines.push(("servers", servers_line(&status.health)));
    }
    lines.extend(status.balancers.iter().map(|balancer| ("balancer", balancer_line(balancer))));
    lines.extend(status.media.iter().map(|report| ("media", media::summary(report))));
    if let Some(backups) = &status.backups {
        let cluster = backups.cluster.summary();
        lines.push((
            "backups",
            format!("every night at {} UTC to {}; cluster state: {cluster}", backups.at, backups.location),
        ));
    }
    lines.extend(status.update.iter().map(|summary| ("update", summary.clone())));
    if status.relays.draining > 0 && !is_verbose {
        lines.push(("relays", relays_line(status)));
    }
    lines
}

/// Returns the lines about the internals of the cluster and this node.
pub(super) fn internals(status: &Status) -> Vec<Line> {
    let mut lines = vec![("node", status.node.name.to_string()), ("can lose", can_lose_line(status))];
    match &status.control {
        Some(control) => lines.push(("control", control_line(control, status.now))),
        None => lines.extend([("control", connections_line(status)), ("sessions", sessions_line(status))]),
    }
    lines.push(("relays", relays_line(status)));
    lines.extend(status.circuits.iter().map(|circuit| ("", circuit_line(circuit))));
    if status.flows.lanes.are_used() {
        lines.push(("lanes", lanes::summary(&status.flows.lanes)));
        for [peer, relay, state] in lanes::rows(&status.flows.lanes) {
            lines.push(("", format!("{peer} via {relay}: {state}")));
        }
    }
    if let Some(relay) = &status.relay_service {
        let text = format!(
            "{}, {}, {}, {} · {} forwarded",
            plural(relay.sessions as u64, "session"),
            plural(relay.registrations as u64, "endpoint"),
            plural(relay.channels as u64, "channel"),
            plural(relay.lanes as u64, "lane"),
            format::bytes(relay.bytes)
        );
        lines.push(("relay", text));
    }
    lines.extend([("watch", watch_line(status)), ("format", format!("level {}", status.level))]);
    // Joining hosts verify the fingerprint, so show it on the nodes that create tokens.
    if let (Some(_), Some(fingerprint)) = (&status.control, &status.fingerprint) {
        lines.push(("authority", fingerprint.clone()));
    }
    lines
}

fn can_lose_line(status: &Status) -> String {
    let controls = status.can_lose.controls.map(|count| plural(count, "more control node") + " or ");
    controls.unwrap_or_default() + &plural(status.can_lose.relays, "more relay")
}

fn name(control: &ControlView, node: NodeId) -> String {
    let member = control.members.iter().find(|member| member.id == node);
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}

fn control_line(control: &ControlView, now: WallTime) -> String {
    let voters = control.voters().count();
    let reachable = control.voters().filter(|member| member.live != Some(false)).count();
    let learners = control.members.len() - voters;
    let learners = if learners == 0 { String::new() } else { format!(", {learners} non-voting") };
    let leader = match control.leader {
        Some(leader) => {
            let duration = format::duration(now.since(control.leads_since));
            let cause = control.cause.as_ref().map_or_else(String::new, |cause| format!(", because {cause}"));
            format!("leader {} (term {}, for {duration}{cause})", name(control, leader), control.term)
        }
        None => format!("no leader (term {})", control.term),
    };
    let slowest = control.slowest().map_or_else(String::new, |member| {
        let behind = member.lag_entries.unwrap_or_default();
        let behind = if behind == 0 { String::new() } else { format!(", {behind} entries behind") };
        format!(", slowest follower {} responded {} ms ago{behind}", member.name, member.silent_ms.unwrap_or_default())
    });
    let log = format::count(control.log);
    // Only the leader knows which voters are reachable.
    let reachable =
        if control.voters().all(|member| member.live.is_some()) { format!("{reachable} of ") } else { String::new() };
    format!("{reachable}{voters} voting{learners}, {leader}, log {log}{slowest}")
}

fn relays_line(status: &Status) -> String {
    let relays = &status.relays;
    let mut parts = vec![format!("{} ready", relays.ready)];
    for (count, state) in [
        (relays.pending, RelayState::Pending),
        (relays.draining, RelayState::Draining),
        (relays.unreachable, RelayState::Unreachable),
    ] {
        if count > 0 {
            let names = relays.list.iter().filter(|relay| relay.state == state).map(|relay| match &relay.drain {
                Some(drain) if state == RelayState::Draining => match &drain.progress {
                    Some(progress) if progress.phase == Phase::Over => format!("{}: drained", relay.name),
                    Some(progress) => {
                        format!("{}: {} left, {}", relay.name, plural(progress.flows, "flow"), progress.phase.as_str())
                    }
                    None => relay.name.clone(),
                },
                _ => relay.name.clone(),
            });
            parts.push(format!("{count} {} ({})", state.as_str(), names.take(3).collect::<Vec<_>>().join(", ")));
        }
    }
    format!("{} · {} independent, {} not on control nodes", parts.join(", "), relays.independent, relays.off_control)
}

fn links_line(status: &Status) -> String {
    let flows = match status.flows.fleet {
        Some(fleet) => plural(fleet, "flow"),
        None => format!("{} on {}", plural(status.flows.open, "flow"), status.node.name),
    };
    // The most frequent error code is more useful than a count.
    let reasons = status.flows.refused_by_reason.values().flatten().max_by_key(|(_, count)| **count);
    let max = reasons.map_or_else(String::new, |(code, _)| format!(", mostly {code}"));
    let refused = match status.flows.refused {
        0 => String::new(),
        refused => format!(" · {refused} rejected on {}{max}", status.node.name),
    };
    format!("{} · {flows}{refused}", status.link_count)
}

fn link_line(link: &postroad_actors::relays::status::Link, node: &Name) -> String {
    let end = match (&link.listen, &link.target_address) {
        (Some(listen), _) => {
            let how = link.listener.as_deref().unwrap_or("not listening");
            format!("{listen} on {node} ({how}) to {}", link.target_name)
        }
        (None, Some(address)) => {
            let relays =
                if link.registered_at.is_empty() { "no relay".to_owned() } else { link.registered_at.join(", ") };
            format!("to {address} on {node}, registered at {relays}")
        }
        (None, None) => format!("to {}", link.target_name),
    };
    let by = link
        .flows_by_relay
        .iter()
        .map(|(relay, count)| format!("{count} via {}", if relay.is_empty() { "no relay" } else { relay }));
    let by = by.collect::<Vec<_>>().join(", ");
    let by = if by.is_empty() { String::new() } else { format!(" ({by})") };
    format!("{}: {end} · {}{by}", link.name, plural(link.flows, "flow"))
}

fn servers_line(health: &HealthSummary) -> String {
    let hidden = health.by_verdict.iter().rev().map(|(verdict, count)| (*count, verdict.as_str()));
    let parts = hidden.chain([(health.marked, "marked")]).filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, state)| format!(" · {count} {state}")).collect();
    format!("{}{}", format::count(health.servers as u64), parts.concat())
}

fn balancer_line(balancer: &BalancerRoleStatus) -> String {
    let name = &balancer.name;
    let Some(status) = &balancer.status else {
        let why = match balancer.standing {
            BalancerState::NotListed => "configured here, but not assigned to this node: postroad balancer add",
            BalancerState::NotConfigured => "not configured on this host",
            BalancerState::Running => "begins",
        };
        return format!("{name}: {why}");
    };
    let ports = status.ports.iter().map(|port| format!("{} {}", port.port.as_str(), port.address));
    let healthy = status.nodes.iter().filter(|node| node.report.healthy).count();
    let open: u64 = status.nodes.iter().map(|node| node.open.rw + node.open.ro).sum();
    let writes = match &status.primary {
        Some(primary) => format!("writes go to {primary}"),
        None => "writes are rejected".to_owned(),
    };
    format!(
        "{name}: {} · {writes} · {healthy} of {} nodes · {}",
        ports.collect::<Vec<_>>().join(", "),
        status.nodes.len(),
        plural(open, "connection")
    )
}

fn circuit_line(circuit: &postroad_actors::relays::status::Circuit) -> String {
    let relay = circuit.relay_name.as_deref().unwrap_or("no relay");
    let why = if circuit.choice.is_empty() { String::new() } else { format!(" ({})", circuit.choice) };
    let moves = match &circuit.move_reason {
        Some(reason) if circuit.moves > 1 => format!(", moved {} times, last: {reason}", circuit.moves),
        _ => String::new(),
    };
    let usable = plural(circuit.channels.iter().filter(|channel| channel.candidate).count() as u64, "usable relay");
    let flows = plural(circuit.flows, "flow");
    let opens = &circuit.takes_flows;
    format!("circuit to {} via {relay}{why}, {flows}, {usable}{moves}; {opens}", circuit.peer_name)
}

fn sessions_line(status: &Status) -> String {
    let up = status.sessions.iter().filter(|session| session.up);
    let shown = up.clone().map(|session| {
        let round_trip = session.round_trip_us.map_or_else(String::new, |us| format!(" {}", milliseconds(us)));
        let over_tcp = if session.over_tcp_seconds.is_some() { " over TCP" } else { "" };
        format!("{}{round_trip}{over_tcp}", session.name)
    });
    let shown = shown.take(6).collect::<Vec<_>>().join(", ");
    format!("{} of {} relays: {shown}", up.count(), status.sessions.len())
}

fn connections_line(status: &Status) -> String {
    let shown = status.controls.iter().filter(|control| control.up || control.last_failure.is_some()).map(|control| {
        match &control.last_failure {
            Some(failure) if !control.up => format!("{} not connected: {failure}", control.address),
            _ => format!("{} connected", control.address),
        }
    });
    let shown = shown.collect::<Vec<_>>().join(", ");
    if shown.is_empty() { "not connected".to_owned() } else { shown }
}

fn watch_line(status: &Status) -> String {
    let watch = &status.renewals;
    let renews = format::relative_time(watch.certificate_renews, status.now);
    let lease = watch.lease_ends.map_or_else(
        || "no policy yet".to_owned(),
        |ends| format!("policy lease expires {}", format::relative_time(ends, status.now)),
    );
    let restarts = match status.actors.restarts {
        0 => String::new(),
        count => format!(" · {} of actors", plural(count, "restart")),
    };
    format!("certificate of {} renews {renews} · {lease}{restarts}", status.node.name)
}
