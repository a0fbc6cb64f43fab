//! Creates a cluster on its first node, either with a new authority (the root CA) or with an authority that stays on
//! another machine.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    command::{Action, Command, Enrolment, IssuerRecord, Outcome},
    id::{Name, NodeId, Role},
    refusal::Refusal,
    state::ClusterState,
};
use postroad_core::{collect, time::Clock as _};
use postroad_raft::{Consensus, Options};
use postroad_store::{Databases, KeyWrite, Table};
use postroad_trust::{Anchors, Authority, ControlKeys, SigningKey, TrustError};

use super::{SetupError, refuse_joined, secret};
use crate::{
    control::{
        certificate,
        client::{ControlClient, ControlTransport},
    },
    identity::{IssuingKeys, NodeIdentity},
    ports::{FlooredClock, NodeSettings, Ports},
};

/// Marks a directory whose log comes from an unfinished cluster creation, and can therefore be discarded.
const FOUNDING: &[u8] = b"founding";

/// The result of creating a cluster. The authority should be stored in a safe place, not on a node.
pub struct Initialized {
    /// The new node.
    pub node: NodeId,
    /// The cluster's authority.
    pub authority: Authority,
}

/// The first node's issuing and signing keys. They are stored only with the cluster.
pub struct FirstKeys(IssuingKeys);

impl FirstKeys {
    /// The ID of a cluster's first node.
    pub const NODE: NodeId = NodeId(1);

    /// # Errors
    /// If the directory belongs to a node.
    pub fn generate(ports: &Ports, databases: &Databases) -> Result<Self, SetupError> {
        refuse_joined(databases)?;
        Ok(Self(IssuingKeys::generate(&*ports.entropy)))
    }

    /// The public keys for the authority to certify.
    #[must_use]
    pub const fn public(&self) -> ControlKeys {
        self.0.public(Self::NODE)
    }
}

/// The certificates that an authority issues to the first node.
pub struct Certified {
    pub cluster: Name,
    /// The authority's certificate, DER.
    pub authority: Vec<u8>,
    pub issuer: IssuerRecord,
}

/// Creates a cluster with this node as its first control node, relay and node.
///
/// # Errors
/// If the directory belongs to a node, or a step fails. The call may then be repeated.
pub async fn init(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    cluster: Name,
    name: Name,
) -> Result<Initialized, SetupError> {
    let wall = FlooredClock::new(ports, &databases.node)?.wall();
    let authority = Authority::create(&cluster, &*ports.entropy, wall)?;
    let keys = FirstKeys::generate(ports, databases)?;
    let issuer = authority.certify(&keys.public(), wall, &*ports.entropy)?;
    let certified = Certified { cluster, authority: authority.certificate().to_vec(), issuer };
    found(ports, settings, databases, name, keys, certified).await?;
    Ok(Initialized { node: FirstKeys::NODE, authority })
}

/// Like [`init`], with an authority that has certified `keys` elsewhere.
///
/// # Errors
/// The same as for [`init`]. Also fails if the certificates are for other keys, or are not valid according to this
/// host's clock.
pub async fn found(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    name: Name,
    FirstKeys(mut keys): FirstKeys,
    Certified { cluster, authority, issuer }: Certified,
) -> Result<(), SetupError> {
    let node = FirstKeys::NODE;
    let wall = FlooredClock::new(ports, &databases.node)?.wall();
    Anchors::of_authority(cluster.clone(), authority.clone()).verify_issuer(node, &issuer, wall)?;
    if issuer.snapshot_key != keys.snapshot.public().0 {
        return Err(TrustError::IssuerKeyMismatch.into());
    }
    keys.certify(&issuer);
    let key = SigningKey::generate(&*ports.entropy);
    let roles: BTreeSet<Role> = [Role::Control, Role::Relay, Role::Node].into();
    let first = Enrolment {
        name: name.clone(),
        public: key.public().0,
        advertised: settings.advertised.clone(),
        domain: settings.domain.clone(),
    };
    let address = settings.advertised.clone().unwrap_or_default();
    let level = settings.release.level;
    let action = Action::ClusterInit { cluster: cluster.clone(), authority: authority.clone(), first, issuer, level };
    // Apply the command to an empty state first, so that it is rejected before anything is written.
    let command = Command { at: wall, proposer: node, expected: None, action };
    if let Outcome::Refused(refusal) = ClusterState::default().apply(1, command.clone()) {
        return Err(SetupError::Refused(refusal));
    }
    let controls = collect::map([(node, address.clone())]);
    let mut identity =
        NodeIdentity::new(cluster, node, name, roles, &key, Vec::new(), vec![authority], controls, secret(ports));
    identity.set_issuing(&keys);
    identity.chain = certificate::issue_own(&identity, wall, &*ports.entropy).transpose()?.unwrap_or_default();
    let mark = |value| KeyWrite { table: Table::Identity, key: FOUNDING.to_vec(), value };
    if databases.node.get(Table::Identity, FOUNDING)?.is_some() {
        postroad_raft::forget_group(&databases.log, &databases.state).await?;
    } else if databases.log.vote()?.is_none() {
        databases.node.write(vec![mark(Some(Vec::new()))])?;
    }
    begin_group(ports, settings, databases, &address, command).await?;
    // The identity is written last, because the directory belongs to no node until then.
    Ok(databases.node.write(vec![identity.put(), mark(None)])?)
}

async fn begin_group(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    address: &str,
    command: Command,
) -> Result<(), SetupError> {
    let consensus = Consensus::start(Options {
        me: NodeId(1),
        log: databases.log.clone(),
        state: databases.state.clone(),
        transport: Arc::new(ControlTransport(Arc::new(ControlClient::default()))),
        entropy: Arc::clone(&ports.entropy),
        clock: Arc::clone(&ports.clock),
        observer: settings.observer.clone(),
        timeouts: settings.timeouts,
        retention: settings.retention,
        reads: settings.release.level,
    })
    .await?;
    consensus.init(address.to_owned()).await?;
    let _ = consensus.leadership().until(|leadership| leadership.leader == Some(NodeId(1))).await;
    let outcome = consensus.propose(command).await;
    consensus.shutdown().await;
    match outcome {
        Ok((_, Outcome::Refused(refusal))) => Err(SetupError::Refused(refusal)),
        Ok(_) => Ok(()),
        Err(error) => {
            let hint = "Try again";
            Err(SetupError::Refused(Refusal::new(error.code(), error.to_string(), hint)))
        }
    }
}
