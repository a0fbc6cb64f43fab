//! The operator's recovery actions after a loss: restoring a backup and re-enrolling a host.

use postroad_actors::{
    recovery::{
        backup::{self, Backup},
        reenrol,
    },
    setup::{Invitation, SetupError},
};
use postroad_cluster::{
    command::{Action, VerifierBytes},
    id::NodeId,
    limits::TOKEN_LIFETIME_MAX,
    refusal::Refusal,
};
use postroad_core::codec;
use postroad_store::Databases;
use postroad_trust::JoinSecret;
use rand::RngExt as _;

use super::World;
use crate::clock::SimEntropy;

impl World {
    /// Takes a backup from a running control node, and round-trips it through its encoding.
    ///
    /// # Errors
    /// Fails if no backup can be taken.
    pub async fn backup(&self) -> Result<Backup, String> {
        let node = self.control().ok_or("no control node is running")?;
        let (backup, _) = Backup::take(node.control()).await.map_err(|refusal| refusal.to_string())?;
        codec::decode(&backup.encode()).map_err(|error| error.to_string())
    }

    /// Restores a backup on a host with an empty disk, and starts its node.
    ///
    /// # Errors
    /// Fails if the backup cannot be restored.
    pub async fn restore(&mut self, index: usize, backup: Backup) -> Result<(), String> {
        let (ports, settings) = self.boot(index);
        let databases = super::open(&ports, &settings)?;
        let authority = self.authority.as_ref().ok_or("no cluster was created")?;
        let name = self.hosts[index].name.clone();
        let restored = backup::restore(&ports, &settings, &databases, (backup, authority), name).await;
        let state = restored.map_err(|error| format!("{error} ({})", error.code()))?;
        self.hosts[index].id = state.restore.map(|restore| restore.node);
        drop(databases);
        self.start(index).await
    }

    /// Returns the invitation that `node re-enroll` prints for a node. If `host` is given, only that host may use it.
    ///
    /// # Errors
    /// Fails if the cluster rejects the request.
    ///
    /// # Panics
    /// Panics if no control node is running.
    pub async fn reenrolment(&mut self, node: NodeId, host: Option<&str>) -> Result<Invitation, Refusal> {
        let secret = JoinSecret::generate(&SimEntropy::new(self.rng.random()));
        let state = self.control().and_then(|node| node.control().group()).expect("a control node runs").state();
        let token = secret.id();
        let verifier = VerifierBytes(secret.hash());
        let expires = state.time.after(TOKEN_LIFETIME_MAX);
        let host = host.map(str::to_owned);
        self.propose(Action::TokenCreateAgain { token, verifier, expires, node, host }).await?;
        Ok(Invitation {
            seeds: state.controls().into_values().collect(),
            fingerprint: self.authority.as_ref().expect("the cluster was created").fingerprint(),
            secret,
            name: state.node(node)?.name.clone(),
        })
    }

    /// Re-enrolls a host with an invitation, whether or not its node is running.
    ///
    /// # Errors
    /// Fails if the host cannot be re-enrolled.
    pub async fn reenrol(&mut self, index: usize, invitation: Invitation) -> Result<(), SetupError> {
        let identity = if let Some(node) = &self.hosts[index].node {
            node.reenrol(invitation).await?
        } else {
            let (ports, settings) = self.boot(index);
            let databases = Databases::open(&*ports.disk, ports.writing)?;
            reenrol::reenrol(&ports, &settings, &databases, invitation).await?
        };
        self.hosts[index].id = Some(identity.node);
        Ok(())
    }

    /// Sets the targets that links may reach through a host. Takes effect at the next start.
    ///
    /// # Errors
    /// Returns the invalid entry.
    pub fn allow_targets(&mut self, index: usize, targets: &str) -> Result<(), String> {
        self.hosts[index].settings.allowed_targets = targets.parse()?;
        Ok(())
    }
}
