//! The paths of a node's actors in its supervision tree, and functions that look the actors up.

use postroad_cluster::{
    alert::notifier::Notifier,
    control::{connections::ControlConnections, leader::Leader},
    health::{dns::Responder, ingress::publisher::Publisher, judge::Judge, prober::Prober},
    id::{LinkId, Name, NodeId},
    media::{agent::Agent, balancer::MediaBalancer},
    node::Node,
    relays::{link::Link, peer::Peer, service::Relay, session::Session, wire::session::NodeResponse},
    update::installer::Installer,
    workload::{
        archivist::Archivist,
        backup::scheduler::Scheduler,
        checker::Checker,
        data::custodian::Custodian,
        lease::{claimant::Claimant, voter::Voter},
        placement::Placement,
        planner::Planner,
        preparer::Preparer,
        spare::{SpareAnswer, voter::SpareVoter},
        wire::LeaseResponse,
    },
};
use postroad_core::behavior::Behavior;
use postroad_runtime::{handle::Handle, registry::ActorRegistry, supervisor::SupervisorHandle};

/// The supervisor of the sessions with relays.
pub(crate) const SESSIONS: &str = "node/sessions";

/// The supervisor of the peer actors, one for each node that shares a link with this node.
pub(crate) const PEERS: &str = "node/peers";

/// The supervisor of the node's links.
pub(crate) const LINKS: &str = "node/links";

/// The supervisor of the node's database balancers.
pub(crate) const BALANCERS: &str = "node/balancers";

/// The supervisor of the lease voters.
pub(crate) const VOTERS: &str = "node/voters";

/// The supervisor of the spare voters.
pub(crate) const SPARE_VOTERS: &str = "node/spare-voters";

/// The supervisor of the health checks of this node's replicas.
pub(crate) const CHECKERS: &str = "node/checkers";

/// The supervisor of the custodians, which replicate workload data on this host.
pub(crate) const CUSTODIANS: &str = "node/custodians";

/// The supervisor of the archivists, which back up and restore that data.
pub(crate) const ARCHIVISTS: &str = "node/archivists";

/// The supervisor of the claimants, which compete for workload leases.
pub(crate) const CLAIMANTS: &str = "node/claimants";

/// The supervisor of the replicas that run without a lease.
pub(crate) const PLACEMENTS: &str = "node/placements";

/// The id of a session's actor below [`SESSIONS`].
pub(crate) fn session_id(relay: NodeId) -> String {
    format!("relay-{}", relay.0)
}

/// The id of a peer's actor below [`PEERS`].
pub(crate) fn peer_id(peer: NodeId) -> String {
    format!("peer-{}", peer.0)
}

/// The id of a link's actor below [`LINKS`].
pub(crate) fn link_id(link: LinkId) -> String {
    format!("link-{}", link.0)
}

/// The node's own actor.
pub(crate) fn node(registry: &ActorRegistry) -> Option<Handle<Node>> {
    registry.find("node/self")
}

/// The actor that manages the connections to control nodes.
pub(crate) fn control(registry: &ActorRegistry) -> Option<Handle<ControlConnections>> {
    registry.find("node/control")
}

/// The leader's actor, on control nodes.
pub(crate) fn leader(registry: &ActorRegistry) -> Option<Handle<Leader>> {
    registry.find("node/leader")
}

/// The actor that probes servers.
pub(crate) fn prober(registry: &ActorRegistry) -> Option<Handle<Prober>> {
    registry.find("node/witness")
}

/// The actor that probes other ingress nodes, on ingress nodes.
pub(crate) fn ingress_prober(registry: &ActorRegistry) -> Option<Handle<Prober>> {
    registry.find("node/ingress-prober")
}

/// The actor that judges ingress nodes and runs the command for DNS, on control nodes.
pub(crate) fn dns_publisher(registry: &ActorRegistry) -> Option<Handle<Publisher>> {
    registry.find("node/dns-publisher")
}

/// The DNS responder, on nodes that have one.
pub(crate) fn dns(registry: &ActorRegistry) -> Option<Handle<Responder>> {
    registry.find("node/dns")
}

/// The actor that counts the health votes on servers, on control nodes.
pub(crate) fn judge(registry: &ActorRegistry) -> Option<Handle<Judge>> {
    registry.find("node/judge")
}

/// The actor that sends alerts, on control nodes.
pub(crate) fn notifier(registry: &ActorRegistry) -> Option<Handle<Notifier>> {
    registry.find("node/notifier")
}

/// The workload scheduler, on control nodes.
pub(crate) fn planner(registry: &ActorRegistry) -> Option<Handle<Planner>> {
    registry.find("node/planner")
}

/// The actor that keeps the host ready for containers, on hosts that have an engine.
pub(crate) fn preparer(registry: &ActorRegistry) -> Option<Handle<Preparer>> {
    registry.find("node/preparer")
}

/// The actor that installs releases, on nodes that can.
pub(crate) fn installer(registry: &ActorRegistry) -> Option<Handle<Installer>> {
    registry.find("node/installer")
}

/// The configuration agent, on control nodes.
pub(crate) fn agent(registry: &ActorRegistry) -> Option<Handle<Agent>> {
    registry.find("node/agent")
}

/// The media balancer.
pub(crate) fn media(registry: &ActorRegistry) -> Option<Handle<MediaBalancer>> {
    registry.find("node/media")
}

/// The voter on a workload's lease.
pub(crate) fn voter(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Voter, LeaseResponse>> {
    registry.find(&format!("{VOTERS}/{workload}"))
}

/// The voter on a workload's spares.
pub(crate) fn spare_voter(registry: &ActorRegistry, workload: &Name) -> Option<Handle<SpareVoter, SpareAnswer>> {
    registry.find(&format!("{SPARE_VOTERS}/{workload}"))
}

/// The health checker of this node's replica of a workload.
pub(crate) fn checker(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Checker>> {
    registry.find(&format!("{CHECKERS}/{workload}"))
}

/// The actor that replicates a workload's data on this host.
pub(crate) fn custodian(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Custodian>> {
    registry.find(&format!("{CUSTODIANS}/{workload}"))
}

/// The actor that backs up and restores a workload's data on this host.
pub(crate) fn archivist(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Archivist>> {
    registry.find(&format!("{ARCHIVISTS}/{workload}"))
}

/// The actor that schedules backups, on control nodes.
pub(crate) fn backup_scheduler(registry: &ActorRegistry) -> Option<Handle<Scheduler>> {
    registry.find("node/backups")
}

/// The actor that competes for a workload's lease and runs the replica while it holds the lease.
pub(crate) fn claimant(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Claimant>> {
    registry.find(&format!("{CLAIMANTS}/{workload}"))
}

/// The actor that runs this node's replica of a workload without a lease.
pub(crate) fn placement(registry: &ActorRegistry, workload: &Name) -> Option<Handle<Placement>> {
    // This runs for every local request, and `format!` is several times as slow.
    registry.find(&[PLACEMENTS, "/", workload.as_str()].concat())
}

/// The workloads that one of these supervisors has actors for.
pub(crate) fn workloads(registry: &ActorRegistry, supervisor: &str) -> Vec<Name> {
    let found = SupervisorHandle::find(registry, supervisor);
    found.map_or_default(|found| found.children()).iter().filter_map(|id| id.parse().ok()).collect()
}

/// The relay service, on relays.
pub(crate) fn relay_service(registry: &ActorRegistry) -> Option<Handle<Relay, NodeResponse>> {
    registry.find("node/relay")
}

/// On relays, returns a function that reports whether a node has a session with this relay.
pub(crate) fn relay_sessions(registry: &ActorRegistry) -> Option<impl Fn(NodeId) -> bool + use<>> {
    let (relay, _) = relay_service(registry)?.published()?;
    Some(move |node| relay.sessions.contains_key(&node))
}

/// The session with a relay.
pub(crate) fn session(registry: &ActorRegistry, relay: NodeId) -> Option<Handle<Session>> {
    registry.find(&format!("{SESSIONS}/{}", session_id(relay)))
}

/// The sessions with all relays.
pub(crate) fn sessions(registry: &ActorRegistry) -> Vec<Handle<Session>> {
    children(registry, SESSIONS)
}

/// Whether this node has a working session with any relay.
pub(crate) fn has_relay_session(registry: &ActorRegistry) -> bool {
    sessions(registry).iter().filter_map(Handle::published).any(|(session, _)| session.is_up())
}

/// The actor for another node.
pub(crate) fn peer(registry: &ActorRegistry, peer: NodeId) -> Option<Handle<Peer>> {
    registry.find(&format!("{PEERS}/{}", peer_id(peer)))
}

/// All peer actors.
pub(crate) fn peers(registry: &ActorRegistry) -> Vec<Handle<Peer>> {
    children(registry, PEERS)
}

/// A link of this node.
pub(crate) fn link(registry: &ActorRegistry, link: LinkId) -> Option<Handle<Link>> {
    registry.find(&format!("{LINKS}/{}", link_id(link)))
}

fn children<B: Behavior>(registry: &ActorRegistry, supervisor: &str) -> Vec<Handle<B>> {
    let Some(found) = SupervisorHandle::find(registry, supervisor) else { return Vec::new() };
    found.children().iter().filter_map(|id| registry.find(&format!("{supervisor}/{id}"))).collect()
}
