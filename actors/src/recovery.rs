//! Recovery from a loss of quorum and from a wrong clock. [`backup`] handles the loss of all control nodes, and
//! [`reenrol`] handles a host that lost its disk or its key.

pub mod backup;
pub mod reenrol;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    limits::CLOCK_AHEAD_MAX,
    refusal::{Refusal, code},
    state::ClusterState,
};
use postroad_core::{
    collect::{self, Collect},
    time::Clock as _,
};
use postroad_raft::{LostMember, StoppedMember};
use postroad_store::Databases;
use postroad_transport::join::{JoinError, SeedFailure};

use crate::{
    control::{
        certificate::{self, KeyRenewal, RenewError},
        moved, search,
        service::ControlService,
    },
    identity::NodeIdentity,
    ports::{FlooredClock, NodeSettings, Ports},
    setup::SetupError,
    start::NodeHandle,
};

/// The result of making a control node continue alone.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub cluster: Name,
    /// The control nodes that were left behind, with their names.
    pub lost: Vec<(String, LostMember)>,
}

/// Makes this stopped control node the only control node of its cluster. `lost` must name every other voting control
/// node, because this cannot be undone, and two halves that each continue alone would cause a split brain.
///
/// # Errors
/// Fails if a control node is not named, or if a named node still responds.
pub async fn go_on_alone(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    lost: &BTreeSet<String>,
) -> Result<Recovered, SetupError> {
    let identity = NodeIdentity::load(&databases.node)?;
    let member = StoppedMember::read(identity.node, databases.log.clone(), databases.state.clone())?;
    let clock = Arc::new(FlooredClock::new(ports, &databases.node)?);
    let others = member.other_voters();
    check_named(member.state(), &others, lost)?;
    for node in &others {
        let renewal = KeyRenewal {
            identity: &identity,
            network: &ports.network,
            clock: clock.clone(),
            entropy: Arc::clone(&ports.entropy),
            local: settings.outbound.ip(),
        };
        check_unreachable(member.state(), *node, &renewal).await?;
    }
    let names = member.state().clone();
    let lost = member.go_on_alone(clock.wall()).await?;
    let named = lost.into_iter().map(|member| (name(&names, member.node), member)).collect();
    Ok(Recovered { cluster: identity.cluster, lost: named })
}

fn name(state: &ClusterState, node: NodeId) -> String {
    state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string())
}

fn refused(message: String, hint: &str) -> SetupError {
    SetupError::Refused(Refusal::new(code::RECOVERY_REFUSED, message, hint))
}

fn check_named(state: &ClusterState, others: &BTreeSet<NodeId>, lost: &BTreeSet<String>) -> Result<(), SetupError> {
    if others.is_empty() {
        let message = "there is nothing to recover, because this is the only voting control node".to_owned();
        return Err(refused(message, "Start it again. For instructions: postroad status"));
    }
    let expected: BTreeSet<String> = others.iter().map(|node| name(state, *node)).collect_set();
    if expected == *lost {
        return Ok(());
    }
    let names = expected.into_iter().collect::<Vec<_>>();
    let message =
        format!("recovery is only safe if all other voting control nodes are permanently lost: {}", names.join(", "));
    let hint = format!("If they are, list all of them: postroad control recover --lost {}", names.join(" --lost "));
    Err(refused(message, &hint))
}

/// Requests a certificate from a supposedly lost control node. Any response proves that it is not lost.
async fn check_unreachable(state: &ClusterState, node: NodeId, renewal: &KeyRenewal<'_>) -> Result<(), SetupError> {
    let Some(address) = state.nodes.get(&node).and_then(|record| record.advertised.clone()) else { return Ok(()) };
    let responded = match renewal.ask(std::slice::from_ref(&address)).await {
        Ok(_) | Err(RenewError::Join(JoinError::Refused { .. })) => true,
        Err(RenewError::Join(JoinError::NoAnswer(tried))) => {
            tried.iter().any(|(_, failure)| matches!(failure, SeedFailure::Later(_) | SeedFailure::Untrusted { .. }))
        }
        Err(_) => false,
    };
    if !responded {
        return Ok(());
    }
    let message = format!("{} is not lost: it still responds at {address}", name(state, node));
    Err(refused(
        message,
        "Bring the control nodes back online instead. The cluster recovers once a majority of them are running. To \
         replace them anyway, shut them down permanently first",
    ))
}

/// The effect of resetting a node's time to its host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeReset {
    /// How far the node's time was ahead of its clock.
    pub ahead: Duration,
    /// Whether the cluster's time was set back too.
    pub cluster: bool,
}

impl NodeHandle {
    /// Points this node at a control node whose address it does not know, and returns all control nodes that the latter
    /// lists. A control node uses the address for Raft too, until the cluster has committed it.
    ///
    /// # Errors
    /// Fails if no control node of this cluster responds at the address.
    pub async fn connect_control(&self, address: &str) -> Result<BTreeMap<NodeId, String>, Refusal> {
        let node = self.context();
        let control = self.control();
        let identity = node.stored_identity();
        let mut connected = identity.controls.clone();
        connected.retain(|known, _| control.connections().contains_key(known));
        if moved::is_missing_members(control) {
            match moved::connect(control, address).await {
                Ok(found) => {
                    connected.insert(found, address.to_owned());
                    return Ok(connected);
                }
                // With a leader, the checks below report that this node is already connected.
                Err(_) if control.group().is_some_and(|group| group.leader().is_some()) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        if connected.values().any(|known| known == address) {
            return Ok(connected);
        }
        if let Some(connected) = connected.values().next() {
            let message = format!("this node is already connected to the control node at {connected}");
            return Err(Refusal::new(
                code::RECOVERY_REFUSED,
                message,
                "List its control nodes: postroad status --verbose",
            ));
        }
        // First try a normal connection. This also works for a node that is missing from the backup, which presents its
        // snapshot once it is connected.
        if let Some(found) = search::control_at(node, address).await {
            search::add_control(control, found, address);
            return Ok(collect::map([(found, address.to_owned())]));
        }
        // Otherwise prove the node's key, which also works with an expired certificate.
        let joined =
            KeyRenewal::for_node(node, &identity).ask(&[address.to_owned()]).await.map_err(|error| match error {
                RenewError::Join(JoinError::Refused { refusal, .. }) => refusal,
                error => {
                    let reason =
                        if let RenewError::Join(error) = &error { error.to_string() } else { error.to_string() };
                    let message = format!("no control node of {} responds at {address}: {reason}", node.cluster);
                    Refusal::new(
                        code::CONTROL_UNREACHABLE,
                        message,
                        "Check that the address is correct and that the node is running",
                    )
                }
            })?;
        for (found, address) in &joined.controls {
            search::add_control(control, *found, address);
        }
        Ok(joined.controls)
    }

    /// Trusts this host's clock again after it was corrected. On a control node, this also resets the cluster's time if
    /// it had been moved ahead.
    ///
    /// # Errors
    /// Fails if the disk fails, the certificate cannot be renewed, or the cluster rejects the change.
    pub async fn reset_time(&self) -> Result<TimeReset, Refusal> {
        let node = self.context();
        let ahead = node.clock.ahead();
        node.clock.clear_floor();
        let stored = node.write_durably(vec![node.clock.floor_write()]).await;
        stored.map_err(|error| Refusal::new(error.code(), error.to_string(), "Check this disk"))?;
        let renewed = certificate::renew(self.control()).await;
        renewed.map_err(|error| {
            let message =
                format!("this node now uses the host's clock again, but its certificate could not be renewed: {error}");
            let hint = "Run this command on the control nodes first, then run it here again";
            Refusal::new(code::CERTIFICATE_NOT_YET_VALID, message, hint)
        })?;
        let cluster = match self.service() {
            Some(service) => service.reset_cluster_time().await?,
            None => false,
        };
        Ok(TimeReset { ahead, cluster })
    }
}

impl ControlService {
    async fn reset_cluster_time(&self) -> Result<bool, Refusal> {
        let limit = self.context.node.wall().after(CLOCK_AHEAD_MAX);
        if self.context.group().is_none_or(|group| group.state().time <= limit) {
            return Ok(false);
        }
        self.propose(Action::TimeReset, None).await.map(|_| true)
    }
}
