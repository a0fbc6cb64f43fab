//! Handlers for `/api/links`, which list, add, change, remove and test links.

mod behind;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use postroad_actors::relays::flow::link_test::{self, LinkTestError};
use postroad_api::{endpoint, pick};
use postroad_cluster::{
    address::{listen_address, localhost_port},
    command::{Action, LinkChange, LinkSpec, Outcome},
    health::ingress::{is_private, is_publishable},
    id::{LinkId, Name, NodeId},
    limits::SPREAD_DEFAULT,
    refusal::{Refusal, code},
    state::{ClusterState, LinkRecord},
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use serde_json::json;

use super::{
    ApiResult, ApiState,
    listeners::{is_shared, new_addresses},
    lookup::link_of,
    node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    types, unknown,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::LINK_LIST.pattern, &ApiState::link_list),
    serve(endpoint::LINK_ADD.pattern, &ApiState::link_add),
    serve(endpoint::LINK_SHOW.pattern, &ApiState::link_show),
    serve(endpoint::LINK_SET.pattern, &ApiState::link_set),
    serve(endpoint::LINK_REMOVE.pattern, &ApiState::link_remove),
    serve(endpoint::LINK_RETARGET.pattern, &ApiState::link_retarget),
    // Only local callers may run a test, because a test can drop this node's packets.
    serve(endpoint::LINK_TEST.pattern, &ApiState::link_test).open_to(OpenTo::ThisHost),
];

/// Converts a link in the cluster state to its API type.
fn to_api_link(state: &ClusterState, id: LinkId, record: &LinkRecord) -> types::Link {
    let spec = &record.spec;
    let mut from = Vec::new();
    for (node, listen) in &spec.consumers {
        from.push(types::Consumer { node: node_name(state, *node), listen: listen.clone() });
    }
    types::Link {
        id,
        name: record.name.to_string(),
        generation: record.generation.0,
        from,
        to: types::Target { node: node_name(state, spec.target), address: Some(spec.target_address.clone()) },
        spread: spec.spread,
        made: Some(record.made),
        reserved: Some(record.is_reserved),
    }
}

/// A node's name, or its ID if the node is not in the state.
fn node_name(state: &ClusterState, node: NodeId) -> String {
    match state.nodes.get(&node) {
        Some(record) => record.name.to_string(),
        None => node.to_string(),
    }
}

impl ApiState {
    /// Lists the known links, with warnings. A control node knows all links, and other nodes only know their own.
    async fn links(&self) -> Result<(Vec<types::Link>, Vec<String>), Failure> {
        if self.consensus().is_err() {
            let warning = "showing only this node's links; run the command on a control node to see all of them";
            return Ok((self.own_links(), vec![warning.to_owned()]));
        }
        let (state, warnings) = self.state().await?;
        let links = state.links.iter().map(|(id, record)| to_api_link(&state, *id, record)).collect();
        Ok((links, warnings))
    }

    /// Looks up one of the known links, and returns it with warnings.
    async fn find_link(&self, name: &str) -> Result<(types::Link, Vec<String>), Failure> {
        if self.consensus().is_ok() {
            let (state, warnings) = self.state().await?;
            let (id, record) = link_of(&state, name)?;
            return Ok((to_api_link(&state, id, record), warnings));
        }
        let (links, warnings) = self.links().await?;
        match pick(name, links.iter().map(|link| (link.id, link.name.as_str(), link))) {
            Some(link) => Ok((link.clone(), warnings)),
            None => Err(unknown_link(name, links.iter().map(|link| link.name.as_str()))),
        }
    }

    /// The links in this node's snapshot, excluding the internal links that the cluster creates for workloads.
    fn own_links(&self) -> Vec<types::Link> {
        let context = self.context();
        let Some(snapshot) = context.snapshot() else { return Vec::new() };
        let mut links = Vec::new();
        for (id, link) in &snapshot.content.links {
            if id.leads_to_replica() {
                continue;
            }
            let mut from = Vec::new();
            if let Some(listen) = &link.listen {
                from.push(types::Consumer { node: context.name.to_string(), listen: listen.clone() });
            }
            let target_name = if link.target == context.me {
                context.name.to_string()
            } else if let Some(peer) = snapshot.content.peers.get(&link.target) {
                peer.name.to_string()
            } else {
                link.target.to_string()
            };
            links.push(types::Link {
                id: *id,
                name: link.name.to_string(),
                generation: link.generation.0,
                from,
                to: types::Target { node: target_name, address: link.target_address.clone() },
                spread: link.spread,
                made: None,
                reserved: None,
            });
        }
        links
    }

    async fn link_list(&self, _: &ApiRequest) -> ApiResult {
        let (links, warnings) = self.links().await?;
        Ok(endpoint::LINK_LIST.answer(&types::LinkList { links }).warn(warnings))
    }

    async fn link_show(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let (link, warnings) = self.find_link(name).await?;
        let problems = self.link_problems(call, &link.name).await;
        Ok(endpoint::LINK_SHOW.answer(&link).warn(warnings).warn(problems))
    }

    async fn link_add(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::LINK_ADD)?;
        let (state, _) = self.state().await?;
        let name: Name = wanted.name.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let (consumers, mut warnings) = resolve_consumers(&state, wanted.from)?;
        let (target, _) = node_of(&state, &wanted.to)?;
        let link = LinkSpec {
            consumers,
            target,
            target_address: wanted.address,
            spread: wanted.spread.unwrap_or(SPREAD_DEFAULT),
        };
        warnings.extend(check_loop(&link.consumers, &link.target_address, |node| advertised_ip(&state, node))?);
        warnings.extend(self.nodes_behind(&state, &[&link]).await);
        let consumers = link.consumers.clone();
        let action = Action::LinkAdd { name: name.clone(), link };
        let listeners = new_addresses(&BTreeMap::new(), &consumers);
        self.check_listeners(&state, &action, listeners, |address| is_shared(&consumers, address)).await?;
        match self.propose(action).await? {
            Outcome::LinkAdded { link, generation } => {
                let response = json!({ "id": link, "name": name, "generation": generation });
                Ok(data(response).warn(warnings))
            }
            _ => Err(Failure::failed("ANSWER_MALFORMED", "the cluster's response does not describe a link")),
        }
    }

    /// Changes a link. Open flows stay where they are, unless their consumer is removed or their target changes
    /// (RP-10).
    async fn link_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::LINK_SET)?;
        if wanted == types::LinkSet::default() {
            return Err(Failure::usage("nothing to change: specify from, no_from, to, address, spread or reserved"));
        }
        let name = call.parameter.as_str();
        let (state, _) = self.state().await?;
        let (link, record) = link_of(&state, name)?;
        let (add, mut warnings) = resolve_consumers(&state, wanted.from)?;
        let target = match &wanted.to {
            Some(to) => Some(node_of(&state, to)?.0),
            None => None,
        };
        let types::LinkSet { address: target_address, spread, reserved, .. } = wanted;
        let mut change = LinkChange { add, target, target_address, spread, reserved, ..LinkChange::default() };
        for removed in &wanted.no_from {
            let (node, _) = node_of(&state, removed)?;
            if change.add.contains_key(&node) {
                return Err(Failure::usage(format!("{removed} cannot be both added and removed")));
            }
            if !record.spec.consumers.contains_key(&node) {
                warnings.push(format!("{removed} was not a consumer of link {}", record.name));
            }
            change.remove.insert(node);
        }
        let changed_spec = change.applied_to(&record.spec);
        let own_ip = |node| advertised_ip(&state, node);
        warnings.extend(check_loop(&changed_spec.consumers, &changed_spec.target_address, own_ip)?);
        warnings.extend(self.nodes_behind(&state, &[&record.spec, &changed_spec]).await);
        let spread_before = record.spec.spread;
        let previous = Some(to_api_link(&state, link, record));
        let action = action_for(link, &record.spec, change);
        let consumers = &changed_spec.consumers;
        let listeners = new_addresses(&record.spec.consumers, consumers);
        self.check_listeners(&state, &action, listeners, |address| is_shared(consumers, address)).await?;
        self.propose(action).await?;

        let (state, outdated) = self.state().await?;
        let result = types::LinkSetResult { link: changed_link(&state, link, name)?, before: spread_before, previous };
        Ok(endpoint::LINK_SET.answer(&result).warn(warnings).warn(outdated))
    }

    /// Changes the target's address. The link gets a new generation, which closes the old generation's flows (RP-31,
    /// RP-35).
    async fn link_retarget(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::LINK_RETARGET)?;
        let name = call.parameter.as_str();
        let (state, _) = self.state().await?;
        let (link, record) = link_of(&state, name)?;
        let may_loop = check_loop(&record.spec.consumers, &wanted.address, |node| advertised_ip(&state, node))?;
        let before = record.spec.target_address.clone();
        let changed = before != wanted.address;
        let behind = self.nodes_behind(&state, &[&record.spec]).await;
        self.propose(Action::LinkRetarget { link, target_address: wanted.address }).await?;

        let (state, warnings) = self.state().await?;
        let result = types::LinkRetargetResult { link: changed_link(&state, link, name)?, before, changed };
        Ok(endpoint::LINK_RETARGET.answer(&result).warn(warnings).warn(behind).warn(may_loop))
    }

    async fn link_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (link, record) = link_of(&state, &call.parameter)?;
        let removed = to_api_link(&state, link, record);
        self.propose(Action::LinkRemove { link }).await?;
        Ok(endpoint::LINK_REMOVE.answer(&removed))
    }
}

/// Resolves the consumers' names to node IDs. Also returns a warning if `localhost` cannot include `::1`.
fn resolve_consumers(
    state: &ClusterState,
    from: BTreeMap<String, String>,
) -> Result<(BTreeMap<NodeId, String>, Vec<String>), Failure> {
    let mut consumers = BTreeMap::new();
    let mut has_replaced_localhost = false;
    for (name, mut listen) in from {
        if state.level == Level::FIRST
            && let Some(port) = localhost_port(&listen)
        {
            listen = format!("127.0.0.1:{port}");
            has_replaced_localhost = true;
        }
        let (node, _) = node_of(state, &name)?;
        if consumers.insert(node, listen).is_some() {
            return Err(Failure::usage(format!(
                "{name} is listed twice, but a node can have only one address for a link"
            )));
        }
    }
    let mut warnings = Vec::new();
    if has_replaced_localhost {
        let warning = "localhost means only 127.0.0.1, not ::1, because the cluster is at format level 1";
        warnings.push(warning.to_owned());
    }
    Ok((consumers, warnings))
}

/// Detects a target that is one of the link's own listeners, where each connection would open the next one.
///
/// The target is rejected if other nodes reach the consumer at that IP address, which `own_ip` returns. Any other public
/// address gets a warning, because it may be an anycast address or a local alias. A private address, such as that of a
/// Docker bridge, commonly exists on both hosts.
fn check_loop(
    consumers: &BTreeMap<NodeId, String>,
    target: &str,
    own_ip: impl Fn(NodeId) -> Option<IpAddr>,
) -> Result<Option<String>, Failure> {
    let Ok(target) = target.parse::<SocketAddr>() else { return Ok(None) };
    let is_public = is_publishable(target.ip()) && !is_private(target.ip());
    let listening = consumers.iter().filter(|(_, listen)| listen_address(listen).ok() == Some(target));
    let listening: Vec<NodeId> = listening.map(|(node, _)| *node).collect();
    if !is_public || listening.is_empty() {
        return Ok(None);
    }
    let cause = format!("the link itself listens on the target address {target}");
    let hint = "Set --to to the address of the service";
    if listening.into_iter().any(|node| own_ip(node) == Some(target.ip())) {
        return Err(Refusal::new(code::LINK_INVALID, format!("{cause}, so its connections would loop"), hint).into());
    }
    Ok(Some(format!("{cause}, so its connections loop unless that address leads elsewhere from the target node")))
}

fn advertised_ip(state: &ClusterState, node: NodeId) -> Option<IpAddr> {
    let advertised: SocketAddr = state.nodes.get(&node)?.advertised.as_deref()?.parse().ok()?;
    Some(advertised.ip())
}

/// Chooses the action of the lowest format level that can express the change, so that a cluster at that level accepts
/// it.
fn action_for(link: LinkId, before: &LinkSpec, change: LinkChange) -> Action {
    let after = change.applied_to(before);
    let keeps_ends = change.add.is_empty() && change.remove.is_empty() && after.target == before.target;
    match change {
        LinkChange { spread: Some(spread), target_address: None, reserved: None, .. } if keeps_ends => {
            Action::LinkSpread { link, spread }
        }
        LinkChange { spread: None, target_address: Some(target_address), reserved: None, .. } if keeps_ends => {
            Action::LinkRetarget { link, target_address }
        }
        change => Action::LinkSet { link, change },
    }
}

/// Returns a link after a change. Looks it up by ID, because its name may belong to a new link by then.
fn changed_link(state: &ClusterState, id: LinkId, name: &str) -> Result<types::Link, Failure> {
    match state.links.get(&id) {
        Some(record) => Ok(to_api_link(state, id, record)),
        None => Err(unknown_link(name, [])),
    }
}

impl ApiState {
    /// Measures a link on which this node is a consumer.
    async fn link_test(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::LINK_TEST)?;
        let name = call.parameter.as_str();
        let context = self.context();
        let links = context.snapshot().map_or_default(|accepted| accepted.content.links.clone());
        let added_links = links.iter().filter(|(id, _)| !id.leads_to_replica());
        let found = pick(name, added_links.map(|(id, link)| (id, link.name.as_str(), (id, link))));
        let Some((link, view)) = found.filter(|(_, link)| link.listen.is_some()) else {
            // If no link has that name at all, `link_show` gives the better error.
            self.link_show(call).await?;
            let message =
                format!("{} does not listen for {name}, and only a listening node can test the link", context.name);
            return Err(Failure::refused("LINK_NOT_CONSUMED", message).hint(format!(
                "Run the test on a listening node. To list them, run this on a control node: postroad link show {name}"
            )));
        };
        if view.target == context.me {
            let message = format!("{} is the target node of {name}, so there is no path to measure", context.name);
            return Err(
                Failure::refused("LINK_NOT_CONSUMED", message).hint("Check its addresses: postroad address list")
            );
        }
        if !(1..=30).contains(&wanted.seconds) {
            return Err(Failure::usage(format!(
                "the test duration must be between 1 and 30 s, not {}",
                wanted.seconds
            )));
        }
        let Ok(_only_test) = self.link_test.try_lock() else {
            return Err(Failure::refused(
                "LINK_TEST_RUNNING",
                "another test is running, and concurrent tests would skew the results",
            )
            .hint("Try again when it has finished. Each phase takes at most 30 s"));
        };
        let duration = Duration::from_secs(wanted.seconds.into());
        let failed = |reason: LinkTestError| {
            Failure::failed("LINK_TEST_FAILED", format!("the test of {name} failed: {reason}"))
                .hint("Check the link: postroad status")
        };
        let measured = match wanted.kind.as_str() {
            "latency" => link_test::latency(self.relays(), *link, duration).await.map(data).map_err(failed),
            "throughput" => link_test::throughput(self.relays(), *link, duration).await.map(data).map_err(failed),
            "relay-loss" => link_test::relay_loss(self.relays(), *link).await.map(data).map_err(failed),
            other => Err(Failure::usage(format!("{other:?} is not a test; use latency, throughput or relay-loss"))),
        }?;
        Ok(measured.warn(self.link_problems(call, view.name.as_str()).await))
    }
}

fn unknown_link<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Failure {
    unknown("LINK_UNKNOWN", "link", name, names, "List the links: postroad link list")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_that_is_a_public_listener_of_the_same_link_is_rejected_or_warned_about() {
        for (listen, target, expected) in [
            ("203.0.113.14:7100", "203.0.113.14:7100", "rejected"),
            ("203.0.113.99:7100", "203.0.113.99:7100", "warning"),
            ("203.0.113.14:7100", "203.0.113.14:7101", "accepted"),
            ("172.17.0.1:5432", "172.17.0.1:5432", "accepted"),
            ("localhost:5432", "127.0.0.1:5432", "accepted"),
            ("0.0.0.0:5432", "0.0.0.0:5432", "accepted"),
        ] {
            let consumers = [(NodeId(1), listen.to_owned())].into();
            let found = match check_loop(&consumers, target, |_| Some([203, 0, 113, 14].into())) {
                Ok(None) => "accepted",
                Ok(Some(_)) => "warning",
                Err(_) => "rejected",
            };
            assert_eq!(found, expected, "{listen} to {target}");
        }
    }
}
