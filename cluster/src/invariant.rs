//! Invariants of the cluster state and of relays. Each is defined once and shared by assertions, tests and simulations.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{behavior::ReplyId, collect::Collect};

use crate::{
    address::{host_and_port, listeners_conflict},
    capability::holds,
    command::implied_roles,
    id::Role,
    limits::{AUDIT_LINES_MAX, CLUSTER_NODES_MAX, LINKS_MAX, SPREAD_MAX, TOKENS_REMEMBERED_MAX},
    relays::service::{Effect, Relay},
    state::ClusterState,
    workload::ingress::Ingress,
};

/// Checks that the replicated state is consistent.
///
/// # Errors
/// A description of the first inconsistency.
pub fn check_state(state: &ClusterState) -> Result<(), String> {
    nodes_consistent(state)?;
    links_consistent(state)?;
    state.check_capabilities()?;
    for (token, record) in &state.tokens {
        holds(record.holder.used().is_none() || record.revoked.is_none(), || {
            format!("{token} is both used and revoked")
        })?;
        let joined = record.holder.used().is_none_or(|used| used.node <= state.last_node);
        holds(joined, || format!("{token} was used by a node that never was"))?;
    }
    holds(state.tokens.len() <= TOKENS_REMEMBERED_MAX, || "too many tokens are remembered".to_owned())?;
    for (name, setting) in &state.settings {
        let (known, value) = setting.describe();
        let is_consistent = known.name == name && setting.is_valid() && value != known.default;
        holds(is_consistent, || format!("setting {name} is out of bounds, misnamed or its default"))?;
    }
    holds(state.audit.len() <= AUDIT_LINES_MAX, || "the audit has too many lines".to_owned())?;
    let ordered = state.audit.windows(2).all(|pair| pair[0].version < pair[1].version && pair[0].at <= pair[1].at);
    holds(ordered, || "the audit is out of order".to_owned())?;
    let last = state.audit.last().is_none_or(|line| line.version <= state.version && line.at <= state.time);
    holds(last && state.grants_issued <= state.time, || "something is newer than the state".to_owned())
}

fn nodes_consistent(state: &ClusterState) -> Result<(), String> {
    let nodes = &state.nodes;
    holds(nodes.len() <= CLUSTER_NODES_MAX, || "there are too many nodes".to_owned())?;
    let names: BTreeSet<_> = nodes.values().map(|record| &record.name).collect_set();
    let keys: BTreeSet<_> = nodes.values().map(|record| record.public).collect_set();
    holds(names.len() == nodes.len() && keys.len() == nodes.len(), || "two nodes share a name or key".to_owned())?;
    let mut places = BTreeSet::new();
    for (node, record) in nodes {
        holds(*node <= state.last_node, || format!("{node} is beyond {}", state.last_node))?;
        holds(!state.revoked_nodes.contains(node), || format!("{node} is revoked and still there"))?;
        holds(implied_roles(&record.roles) == record.roles, || format!("{node} is missing an implied role"))?;
        let relay = record.roles.contains(&Role::Relay);
        holds(!relay || record.advertised.is_some(), || format!("relay {node} advertises nothing"))?;
        holds(relay || !(record.ready || record.drain.is_some()), || format!("{node} is ready without being a relay"))?;
        if let Some(text) = &record.advertised {
            let place = host_and_port("the address", text).map_err(|refusal| refusal.to_string())?;
            holds(places.insert(place), || format!("two nodes advertise {text}"))?;
        }
    }
    for node in state.issuers.keys() {
        let control = nodes.get(node).is_some_and(|record| record.roles.contains(&Role::Control));
        holds(control, || format!("{node} signs but is not a control node"))?;
        holds(!nodes[node].awaits_promotion, || format!("{node} signs and awaits its promotion"))?;
    }
    holds(state.cluster.is_none() || !state.issuers.is_empty(), || "the cluster has no issuer".to_owned())
}

fn links_consistent(state: &ClusterState) -> Result<(), String> {
    holds(state.links.len() <= LINKS_MAX, || "there are too many links".to_owned())?;
    let names: BTreeSet<_> = state.links.values().map(|record| &record.name).collect_set();
    holds(names.len() == state.links.len(), || "two links share a name".to_owned())?;
    let mut listens: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (link, record) in &state.links {
        let spec = &record.spec;
        holds(*link <= state.last_link, || format!("{link} is beyond {}", state.last_link))?;
        holds(!spec.consumers.is_empty(), || format!("{link} has no consumer"))?;
        holds(!spec.is_circular(), || format!("{link} connects a node to itself"))?;
        for node in spec.consumers.keys().chain([&spec.target]) {
            let there = state.nodes.get(node).is_some_and(|record| record.roles.contains(&Role::Node));
            holds(there, || format!("{link} has the end {node}, which is not a node"))?;
        }
        holds((1..=SPREAD_MAX).contains(&spec.spread), || format!("{link} has the spread {}", spec.spread))?;
        host_and_port("the target address", &spec.target_address).map_err(|refusal| refusal.to_string())?;
        for (consumer, text) in &spec.consumers {
            let Some(address) = Ingress::parse(text).map_err(|refusal| refusal.to_string())?.port() else { continue };
            let taken = listens.entry(*consumer).or_default();
            holds(!taken.iter().any(|other| listeners_conflict(*other, address)), || {
                format!("{consumer} listens twice at {text}")
            })?;
            taken.push(address);
        }
    }
    Ok(())
}

/// Whether each node has at most one session, on an open connection that has sent its hello.
///
/// # Errors
/// The first session that violates this.
pub fn sessions_unique(relay: &Relay) -> Result<(), String> {
    for (node, connection) in &relay.sessions {
        let is_consistent =
            relay.connections.get(connection).is_some_and(|known| known.node == *node && known.session.is_some());
        holds(is_consistent, || format!("the session of {node} is of no connection of it"))?;
    }
    for (connection, known) in &relay.connections {
        let is_consistent = known.session.is_none() || relay.sessions.get(&known.node) == Some(connection);
        holds(is_consistent, || format!("{} has a second session, connection {connection}", known.node))?;
    }
    Ok(())
}

/// Whether every registration belongs to a live route, and to a node that has a session or announced its restart.
///
/// # Errors
/// The first registration that violates this.
pub fn check_registrations_live(relay: &Relay) -> Result<(), String> {
    for (link, known) in &*relay.registrations {
        let there = relay.sessions.contains_key(&known.node) == known.held_until.is_none();
        holds(there, || format!("{link} is registered by {}, which is not here", known.node))?;
        let route = relay.policy.as_ref().and_then(|held| held.policy.routes.get(link));
        holds(route.is_some_and(|route| route.target == known.node), || format!("{link} is registered without route"))?;
    }
    Ok(())
}

/// Checks that a registration never goes back to an older generation of the same node (RP-31).
///
/// # Errors
/// The first registration that did.
pub fn registrations_guarded(before: &Relay, after: &Relay) -> Result<(), String> {
    for (link, known) in &*after.registrations {
        let older = before.registrations.get(link).filter(|older| older.node == known.node);
        holds(older.is_none_or(|older| older.generation <= known.generation), || {
            format!("{link} went back to generation {}", known.generation)
        })?;
    }
    Ok(())
}

/// Whether every channel connects two live sessions whose nodes have a live route, with tokens that are all
/// different.
///
/// # Errors
/// The first channel that violates this.
pub fn channels_joined(relay: &Relay) -> Result<(), String> {
    let mut tokens = BTreeSet::new();
    for (key, channel) in &*relay.channels {
        let joined = relay.policy.as_ref().is_some_and(|held| held.is_allowed(key.low, key.high));
        holds(joined, || format!("a channel joins {} and {}, but no link does", key.low, key.high))?;
        for end in &channel.ends {
            let live = relay.sessions.get(&end.node) == Some(&end.connection);
            holds(live, || format!("a channel of {} outlives its session", end.node))?;
            holds(tokens.insert(end.token_out) && tokens.insert(end.token_in), || "two ends share a token".to_owned())?;
        }
    }
    Ok(())
}

/// Checks every invariant of a relay. They must hold after each event.
///
/// # Errors
/// The first violation.
pub fn check_relay(relay: &Relay) -> Result<(), String> {
    sessions_unique(relay)?;
    check_registrations_live(relay)?;
    channels_joined(relay)
}

/// Checks that the effects reply to each request exactly once, except for requests that are still pending.
///
/// # Errors
/// The first request that got two replies or none, or the first reply without a request.
pub fn check_replies_once<'a>(
    asked: &BTreeSet<ReplyId>,
    effects: impl IntoIterator<Item = &'a Effect>,
    relay: &Relay,
) -> Result<(), String> {
    let mut open = asked.clone();
    for effect in effects {
        if let Effect::Reply { reply, .. } = effect {
            holds(open.remove(reply), || format!("{reply:?} was answered twice or never asked"))?;
        }
    }
    let owed = relay.unanswered();
    holds(open == owed, || format!("{open:?} were not answered, but the relay owes {owed:?}"))
}
