//! Re-enrollment: a host rejoins as the same node with a new key, whether its disk is empty or its node is still
//! running (RP-52).

use std::sync::Arc;

use postroad_cluster::{
    command::Enrolment,
    control::connections,
    id::Name,
    limits::{CERTIFICATE_EARLY, REENROLMENT_LEASE_PAUSE},
    node::{self, Certificate},
    refusal::{Refusal, code},
};
use postroad_core::time::Clock as _;
use postroad_store::{Databases, NodeStore};
use postroad_transport::{
    connection::CloseCode,
    join::{JoinClaim, Joined},
    tls::Identity,
};
use postroad_trust::{Fingerprint, SigningKey};

use crate::{
    addresses,
    control::certificate::{KeyRenewal, RenewError},
    identity::{self, IdentityError, NodeIdentity},
    keyring::Keyring,
    ports::{FlooredClock, NodeSettings, Ports},
    problem::{Problem, Severity},
    setup::{self, Invitation, SetupError},
    snapshot,
    start::NodeHandle,
};

/// Whether a node is offline, has failed, or has a problem that calls for re-enrollment (RP-56). A node with an expired
/// certificate counts as offline.
#[must_use]
pub fn is_needed(name: &Name, is_heard: bool, problems: &[Problem]) -> bool {
    let subjects = [format!("node {name}"), format!("relay {name}")];
    // A problem that is local to the control node, such as a lost session, says little about the other node.
    let is_broken = |problem: &Problem| {
        !problem.local && problem.severity >= Severity::Degraded && subjects.contains(&problem.subject)
    };
    !is_heard || problems.iter().any(is_broken)
}

/// Re-enrolls a stopped node.
///
/// # Errors
/// The same as for a join. An existing identity in the directory is then unchanged.
pub async fn reenrol(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    invitation: Invitation,
) -> Result<NodeIdentity, SetupError> {
    let store = &databases.node;
    let clock = Arc::new(FlooredClock::new(ports, &databases.node)?);
    let mut identity = match NodeIdentity::load(store) {
        Ok(identity) => identity,
        Err(IdentityError::Absent | IdentityError::Malformed(_)) => {
            // The pause is stored first, so that a crash cannot leave an identity without it. It is stored again later
            // because it counts from when the old key stops working.
            identity::pause_leases(store, clock.wall().after(REENROLMENT_LEASE_PAUSE * 4))?;
            let identity = setup::enrol(ports, settings, databases, invitation).await?;
            // A clock that is behind jumps to the cluster's time with the first snapshot, which must not end the pause.
            let certified = identity.identity()?.peer_identity().starts.after(CERTIFICATE_EARLY);
            identity::pause_leases(store, clock.wall().max(certified).after(REENROLMENT_LEASE_PAUSE))?;
            snapshot::forget(store)?;
            return Ok(identity);
        }
        Err(error) => return Err(error.into()),
    };
    let network = &ports.network;
    let entropy = Arc::clone(&ports.entropy);
    let local = settings.outbound.ip();
    let renewal = KeyRenewal { identity: &identity, network, clock, entropy, local };
    let (key, joined) = reenroll(&renewal, store, settings, invitation).await?;
    let keyring = Keyring::load(store.clone(), identity.key(), Arc::clone(&ports.entropy))?;
    identity.replace_key(&key, joined.chain, joined.controls);
    identity.save(store)?;
    // The snapshot is for the old key, and may list control nodes that are gone or revoke the current ones.
    snapshot::forget(store)?;
    // A key that is not stored is fetched again.
    let _ = keyring.store_with_key(key).await;
    Ok(identity)
}

impl NodeHandle {
    /// Re-enrolls this running node. It keeps its old identity until the cluster has accepted the new one.
    ///
    /// # Errors
    /// The same as for a join.
    pub async fn reenrol(&self, invitation: Invitation) -> Result<NodeIdentity, SetupError> {
        let node = self.context();
        let identity = node.stored_identity();
        let (key, joined) =
            reenroll(&KeyRenewal::for_node(node, &identity), &node.store, &node.settings, invitation).await?;
        let shown = Identity::new(joined.chain.clone(), SigningKey::from_seed(*key.seed()), &identity.anchors())?;
        let described = shown.peer_identity();
        let addresses = joined.controls;
        let certificate = Certificate { starts: described.starts, expires: described.expires };
        node.update_identity_durably(|stored| stored.replace_key(&key, joined.chain, addresses.clone())).await?;
        node.credentials.identity.replace(shown);
        // The node keeps using its snapshot until the next one arrives, but that snapshot may revoke the current
        // control nodes (RP-51).
        node.pin_controls(addresses.clone());
        node.write_durably(snapshot::deletions(&node.store)?).await?;
        if let Some((root, control)) = addresses::node(&node.registry).zip(addresses::control(&node.registry)) {
            let _ = root.send(node::Event::Renewed { certificate });
            let _ = control.send(connections::Event::ControlNodes { addresses });
        }
        let _ = node.keyring.store_with_key(key).await;
        for connection in self.control().connections().into_values() {
            connection.close(CloseCode::Done, "this node has a new key");
        }
        tracing::warn!("this node was re-enrolled with a new key");
        Ok(node.stored_identity())
    }
}

/// Gets a certificate for a new key, without changing the current identity.
async fn reenroll(
    renewal: &KeyRenewal<'_>,
    store: &NodeStore,
    settings: &NodeSettings,
    invitation: Invitation,
) -> Result<(SigningKey, Joined), SetupError> {
    let identity = renewal.identity;
    let is_same_cluster = identity.authorities.iter().any(|known| Fingerprint::of(known) == invitation.fingerprint);
    if !is_same_cluster || identity.name != invitation.name {
        let message = format!(
            "this command re-enrolls {}, but this host is {} in cluster {}",
            if is_same_cluster { invitation.name.as_str() } else { "a node under a different authority" },
            identity.name,
            identity.cluster
        );
        let hint = if is_same_cluster {
            format!("Create a command for this node: postroad node re-enroll {}", identity.name)
        } else {
            "If the authority was replaced, stop the node, move the *.redb files out of its data directory, and run \
             the command again"
                .into()
        };
        return Err(SetupError::Refused(Refusal::new(code::TOKEN_OTHER_NAME, message, hint)));
    }
    if identity.issuing().is_some_and(|keys| keys.certificate.is_some()) {
        return Err(SetupError::Refused(Refusal::new(
            code::REENROLL_CONTROL,
            format!("this data directory still contains the keys and log of control node {}", identity.name),
            "Stop the node, move its data directory away, and run the same command again",
        )));
    }
    let key = setup::pending_key(&*renewal.entropy, &*renewal.clock, store, Some(&identity.key())).await?;
    let advertised = settings.advertised.clone();
    let domain = settings.domain.clone();
    let enrolment = Enrolment { name: invitation.name, public: key.public().0, advertised, domain };
    let claim = JoinClaim::Token { secret: invitation.secret, enrolment };
    let joined = renewal.claim(&invitation.seeds, claim).await.map_err(|error| match error {
        RenewError::Join(error) => SetupError::Join(error),
        error => SetupError::Socket(std::io::Error::other(error.to_string())),
    })?;
    if joined.node != identity.node {
        // The old node was removed and the token created a new node, which must not inherit the old node's promises.
        return Err(SetupError::AlreadyJoined { cluster: identity.cluster.clone(), name: identity.name.clone() });
    }
    Ok((key, joined))
}
