//! The restore of a cluster's backup on a new host.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use postroad_cluster::{
    command::{Action, Command, Enrolment, IssuerRecord},
    id::{Name, NodeId, Role, SecretKeyBytes, SecretKeyId},
    limits::CLOCK_AHEAD_MAX,
    refusal::{Refusal, code},
    state::ClusterState,
};
use postroad_core::{
    collect::{self, Collect as _},
    time::{Clock as _, Entropy, WallTime},
};
use postroad_raft::StoppedMember;
use postroad_store::Databases;
use postroad_trust::{Authority, ControlKeys, SecretKey, SigningKey};

pub use crate::control::backup::Backup;
use crate::{
    control::certificate::{self, KeyRenewal},
    identity::{IssuingKeys, NodeIdentity},
    keyring::Keyring,
    ports::{FlooredClock, NodeSettings, Ports},
    setup::{self, SetupError},
};

impl Backup {
    /// Puts the backup under a new authority. No node trusts that one, so each has to be re-enrolled. Their old keys
    /// are forgotten, because whoever had the old authority could have read them.
    pub fn replace_authority(&mut self, authority: &Authority, entropy: &dyn Entropy) {
        self.state.authorities = vec![authority.certificate().to_vec()];
        for record in self.state.nodes.values_mut() {
            record.public = SigningKey::generate(entropy).public().0;
        }
    }

    /// Refuses an authority that is not the one of the backup's cluster.
    ///
    /// # Errors
    /// Returns `AUTHORITY_FOREIGN` if the backup does not list the authority's certificate.
    pub fn check_authority(&self, authority: &Authority) -> Result<(), Refusal> {
        if self.state.authorities.iter().any(|known| known == authority.certificate()) {
            return Ok(());
        }
        let message =
            format!("this authority file (for {}) does not belong to the cluster in the backup", authority.cluster());
        let hint = "Use the authority file that postroad init wrote for that cluster. If the file is lost, see \
            --new-authority";
        Err(Refusal::new(code::AUTHORITY_FOREIGN, message, hint))
    }
}

/// Restores the backup into an empty data directory, as the cluster's only control node. Returns the state.
///
/// # Errors
/// If the directory belongs to a node, a control node of the backup still answers, or the name or the address is
/// another node's. The directory belongs to no node then, and the restore can be repeated.
pub async fn restore(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    (backup, authority): (Backup, &Authority),
    name: Name,
) -> Result<ClusterState, SetupError> {
    setup::refuse_joined(databases)?;
    backup.check_authority(authority).map_err(SetupError::Refused)?;
    let certify = |keys: &ControlKeys, wall| Ok(authority.certify(keys, wall, &*ports.entropy)?);
    restore_certified_by(ports, settings, databases, Restoring { backup, name, off: BTreeSet::new() }, certify).await
}

/// What a host restores.
#[doc(hidden)]
pub struct Restoring {
    pub backup: Backup,
    /// The name of this host's node.
    pub name: Name,
    /// The nodes of the backup whose hosts the operator has declared off.
    pub off: BTreeSet<Name>,
}

/// The same where the authority is on another machine.
///
/// # Errors
/// Those of [`restore`], and of `certify`.
#[doc(hidden)]
pub async fn restore_certified_by(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    Restoring { backup, name, off }: Restoring,
    certify: impl FnOnce(&ControlKeys, WallTime) -> Result<IssuerRecord, SetupError>,
) -> Result<ClusterState, SetupError> {
    setup::refuse_joined(databases)?;
    let Some(cluster) = backup.state.cluster.clone() else {
        return Err(super::refused("the backup does not contain a cluster".to_owned(), "Use an earlier backup"));
    };
    let clock = Arc::new(FlooredClock::new(ports, &databases.node)?);
    let wall = clock.wall();
    let entropy = &*ports.entropy;
    if backup.state.time > wall.after(CLOCK_AHEAD_MAX) {
        let message = "the backup's timestamp is ahead of this host's clock".to_owned();
        return Err(super::refused(message, "Correct this host's clock, then run the command again"));
    }
    let node = backup.state.restoring_node(wall);
    let key = SigningKey::generate(entropy);
    let mut keys = IssuingKeys::generate(entropy);
    let issuer = certify(&keys.public(node), wall)?;
    keys.certify(&issuer);
    let advertised = settings.advertised.clone();
    let domain = settings.domain.clone();
    let first = Enrolment { name: name.clone(), public: key.public().0, advertised, domain };
    let state = backup.state.clone().restored(wall, first, issuer, &mut || SigningKey::generate(entropy).public().0);
    let mut state = state.map_err(SetupError::Refused)?;
    // This comes before the node's first start, or a workload could start on its empty disk.
    let nodes = off.iter().filter_map(|name| Some(backup.state.node_by_name(name)?.0)).collect_set();
    if !nodes.is_empty() {
        let command = Command { at: wall, proposer: node, expected: None, action: Action::NodesOff { nodes } };
        if let Some(refusal) = state.apply(state.version.0 + 1, command).refusal() {
            return Err(SetupError::Refused(refusal.clone()));
        }
    }
    let mut identity = NodeIdentity::new(
        cluster,
        node,
        name,
        collect::set([Role::Control, Role::Relay, Role::Node]),
        &key,
        Vec::new(),
        state.authorities.clone(),
        state.controls(),
        setup::secret(ports),
    );
    identity.set_issuing(&keys);
    identity.chain = certificate::issue_own(&identity, wall, entropy).transpose()?.unwrap_or_default();
    let network = &ports.network;
    let local = settings.outbound.ip();
    let renewal = KeyRenewal { identity: &identity, network, clock, entropy: Arc::clone(&ports.entropy), local };
    for lost in backup.state.issuers.keys() {
        super::check_unreachable(&backup.state, *lost, &renewal).await?;
    }
    store(ports, databases, (node, key), &state, backup.keys).await?;
    // Last: without it the directory belongs to no node.
    identity.save(&databases.node)?;
    Ok(state)
}

async fn store(
    ports: &Ports,
    databases: &Databases,
    (node, key): (NodeId, SigningKey),
    state: &ClusterState,
    keys: BTreeMap<SecretKeyId, SecretKeyBytes>,
) -> Result<(), SetupError> {
    StoppedMember::begin_from(node, databases.log.clone(), databases.state.clone(), state.clone()).await?;
    let keyring = Keyring::load(databases.node.clone(), key, Arc::clone(&ports.entropy))?;
    for (id, bytes) in keys {
        keyring.add(SecretKey::received(id, bytes));
    }
    keyring.store().await.map_err(|error| {
        let message = format!("cannot store the keys for the secrets: {error}");
        SetupError::Refused(Refusal::new(
            code::SECRET_KEY_NOT_STORED,
            message,
            "Check the disk that holds the data directory",
        ))
    })
}
