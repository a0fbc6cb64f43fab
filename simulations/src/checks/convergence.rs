//! Checks that the cluster recovers once all faults have ended: there is one leader, the logs are equal, and every
//! session, registration, circuit and flow works.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::id::NodeId;
use tokio::time::Instant;

use super::relays::{missing, relay_of, session_of};
use crate::{
    traffic::{ROUTES, Traffic},
    world::{World, is_control},
};

/// The state of the cluster before the first fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Baseline {
    /// The relays that each node had a session with.
    sessions: BTreeMap<usize, BTreeSet<NodeId>>,
}

impl Baseline {
    /// Captures the current state.
    #[must_use]
    pub fn of(world: &World) -> Self {
        let sessions =
            world.hosts.iter().enumerate().filter_map(|(index, host)| {
                Some((index, host.node.as_ref()?.relays().sessions().into_keys().collect()))
            });
        Self { sessions: sessions.collect() }
    }
}

/// Checks that the cluster is ready: every node has a session with every relay, and every link has a circuit and a
/// registration.
///
/// # Errors
/// Describes what is still missing.
pub fn is_ready(world: &World) -> Result<(), String> {
    let relays: BTreeSet<NodeId> =
        world.hosts.iter().filter(|host| relay_of(host).is_some()).filter_map(|host| host.id).collect();
    for host in &world.hosts {
        let node = host.node.as_ref().ok_or_else(|| format!("{} is not running", host.name))?;
        let sessions: BTreeSet<NodeId> = node.relays().sessions().into_keys().collect();
        if sessions != relays {
            return Err(format!("{} has sessions with {sessions:?}, not with {relays:?}", host.name));
        }
    }
    control(world)?;
    registered(world)?;
    circuits(world)
}

/// Whether the control plane agrees and has applied everything.
fn control(world: &World) -> Result<(), String> {
    let mut agreed = None;
    for (_, host) in world.hosts.iter().enumerate().filter(|(index, _)| is_control(*index)) {
        let consensus = host.node.as_ref().and_then(|node| node.control().consensus.as_ref());
        let status = consensus.ok_or_else(|| format!("{} is not a member", host.name))?.status();
        let here = (status.leader, status.term, status.last_log, status.applied);
        if status.leader.is_none() || status.applied != status.last_log {
            return Err(format!("{} is at {here:?}", host.name));
        }
        if *agreed.get_or_insert(here) != here {
            return Err(format!("{} is at {here:?}, another member at {agreed:?}", host.name));
        }
    }
    Ok(())
}

fn registered(world: &World) -> Result<(), String> {
    if let Some((relay, node, link)) = missing(world).first() {
        return Err(format!("{relay} has no registration of {link} by {node}"));
    }
    for route in ROUTES {
        let target = &world.hosts[route.target];
        let relays = world.hosts.iter().filter_map(|host| host.id);
        let here = relays.filter_map(|relay| session_of(target, relay));
        let registered = here.filter(|session| {
            session.is_up()
                && !session.endpoints.is_empty()
                && session.endpoints.values().all(|endpoint| endpoint.registered == Some(endpoint.generation))
        });
        if registered.count() < 2 {
            return Err(format!("{} is not registered at two relays", route.name));
        }
    }
    Ok(())
}

fn circuits(world: &World) -> Result<(), String> {
    for route in ROUTES {
        for (here, there) in [(route.consumer, route.target), (route.target, route.consumer)] {
            let host = &world.hosts[here];
            let peer = &world.hosts[there];
            let relays = host.node.as_ref().ok_or("the node is not running")?.relays();
            let circuits = peer.id.map_or_default(|peer| relays.circuits.of_peer(peer));
            if circuits.is_empty() {
                return Err(format!("{} has no circuit to {}", host.name, peer.name));
            }
            for circuit in circuits {
                let status = relays.socket.status(circuit.key).map_err(|error| error.to_string())?;
                let spare = status.channels.iter().filter(|channel| channel.candidate).count();
                if circuit.connection.close_reason().is_some() || status.stranded || spare < 2 {
                    return Err(format!(
                        "a circuit of {} to {} has {spare} proven channels, stranded: {}",
                        host.name, peer.name, status.stranded
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that the cluster matches its baseline again, and that every flow has carried bytes in both directions since
/// `since`.
///
/// # Errors
/// Describes what has not recovered.
pub fn converged(world: &World, baseline: &Baseline, traffic: &Traffic, since: Instant) -> Result<(), String> {
    is_ready(world)?;
    let now = Baseline::of(world);
    if now != *baseline {
        return Err(format!("the sessions changed from {baseline:?} to {now:?}"));
    }
    let flows = traffic.flows();
    for slot in 0..traffic.slots() {
        let newest = flows.iter().rev().find(|flow| flow.slot == slot);
        let flow = newest.ok_or_else(|| format!("slot {slot} never opened a flow"))?;
        let last = flow.with(|state| state.last);
        if flow.with(|state| state.client.is_some()) {
            // This flow just finished as planned, and the next one is opening.
            continue;
        }
        if !last.iter().all(|at| at.is_some_and(|at| at >= since)) {
            return Err(format!("flow {} of {} is not carrying data in both directions", flow.number, flow.route.name));
        }
    }
    Ok(())
}
