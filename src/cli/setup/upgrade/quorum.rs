//! Rejects an upgrade that would wait for a dead control node, and then fail.

use postroad_api::endpoint;
use postroad_client::Client;
use postroad_cluster::{
    control::releases::replacement_hint,
    id::Name,
    printable::some,
    refusal::{Refusal, code},
};
use postroad_host::output::errors::Failure;

use crate::cli::setup::{
    host_program::node_release,
    inputs::{InspectedHost, Roster},
    recover::level,
};

/// Checks that the control nodes keep quorum while each outdated one restarts.
pub(super) fn check(
    client: &Client,
    roster: &Roster,
    inspected: &[InspectedHost],
    skip: &[Name],
    release: &str,
) -> Result<(), Failure> {
    let voters: Vec<_> = roster.nodes.iter().filter(|node| node.is_promoted).collect();
    let mut dead = Vec::new();
    let mut has_outdated = false;
    for voter in &voters {
        let name = voter.name.as_str();
        let is_skipped = skip.iter().any(|skipped| skipped.as_str() == name);
        // During an election no node counts as alive, so a running service is enough.
        match inspected.iter().find(|host| host.is_host_of(roster, name) && host.facts.has("active")) {
            Some(host) => has_outdated |= !is_skipped && node_release(host) != release,
            None if voter.is_alive => {}
            None => dead.push(name),
        }
    }
    if dead.is_empty() || !has_outdated || voters.len() - dead.len() - 1 > voters.len() / 2 {
        return Ok(());
    }
    let (list, _) = client.call(endpoint::NODE_LIST.request())?;
    // Without a leader, a voter that is only missing from the context looks dead too.
    if list.nodes.iter().all(|node| node.alive.is_none()) {
        return Ok(());
    }
    let (status, _) = client.call(endpoint::STATUS_SHOW.request())?;
    let lost: Vec<Name> = dead.iter().filter_map(|name| name.parse().ok()).collect();
    let hint = match level::check(list.level, &list.nodes, &lost, false) {
        Ok(()) => replacement_hint(status.cluster.as_str(), &dead),
        Err(too_low) => too_low.hint,
    };
    let message =
        format!("the cluster would lose quorum if the upgrade restarted a control node. Unreachable: {}", some(&dead));
    Err(Refusal::new(code::QUORUM_WOULD_BE_LOST, message, hint).into())
}
