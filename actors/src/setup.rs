//! Node setup: creating a cluster on the first node, joining it from other nodes, and certifying control nodes.

mod founding;

use std::{convert::Infallible, fmt, net::SocketAddr, sync::Arc};

use postroad_cluster::{
    command::{Action, Enrolment, IssuerRecord},
    id::Name,
    limits::JOIN_SEED_TIMEOUT,
    refusal::{Kind, Refusal, code},
};
use postroad_core::time::{Clock, Entropy};
use postroad_raft::ConsensusError;
use postroad_store::{Databases, NodeStore, StoreError};
use postroad_transport::{
    join::{JoinClaim, JoinError, JoinOptions, join_reading},
    network::race::race,
    node_socket::NodeSocket,
};
use postroad_trust::{ControlKeys, Fingerprint, JoinSecret, SigningKey, TrustError};

#[doc(hidden)]
pub use self::founding::{Certified, FirstKeys, found};
pub use self::founding::{Initialized, init};
use crate::{
    control::{certificate, client, service::ControlService},
    identity::{IdentityError, IssuingKeys, NodeIdentity},
    ports::{FlooredClock, NodeSettings, Ports, sleep, write_durably},
};

/// Why node setup failed.
#[derive(Debug)]
pub enum SetupError {
    /// The data directory belongs to a node already.
    AlreadyJoined {
        cluster: Name,
        /// The node's name.
        name: Name,
    },
    /// The store failed.
    Store(StoreError),
    /// A key or certificate is invalid.
    Trust(TrustError),
    /// The Raft group was not created.
    Consensus(ConsensusError),
    /// The cluster rejected the request.
    Refused(Refusal),
    /// No seed address could be resolved. Lists each address with its error.
    Unresolved(Vec<(String, String)>),
    /// No control node admitted the node.
    Join(JoinError),
    /// The stored identity is not usable.
    Kept(IdentityError),
    /// A socket could not be opened.
    Socket(std::io::Error),
}

impl SetupError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::AlreadyJoined { .. } => "ALREADY_JOINED",
            Self::Store(error) => error.code().as_str(),
            Self::Trust(error) => error.code().as_str(),
            Self::Consensus(error) => error.code().as_str(),
            Self::Refused(refusal) => refusal.code.as_str(),
            Self::Unresolved(_) => "SEEDS_UNRESOLVED",
            Self::Join(error) => error.code(),
            Self::Kept(error) => error.code(),
            Self::Socket(_) => "SOCKET",
        }
    }

    /// The error response, if a rule or the cluster rejected the request.
    #[must_use]
    pub const fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) | Self::Join(JoinError::Refused { refusal, .. }) => Some(refusal),
            _ => None,
        }
    }

    /// The error category for the caller.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::AlreadyJoined { .. } => Kind::Refused,
            Self::Refused(refusal) => refusal.code.kind(),
            Self::Join(error) => error.kind(),
            Self::Unresolved(_) => Kind::Unreachable,
            _ => Kind::Failed,
        }
    }
}

impl fmt::Display for SetupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AlreadyJoined { cluster, name } => {
                write!(f, "this data directory already belongs to node {name} of cluster {cluster}")
            }
            Self::Store(error) => error.fmt(f),
            Self::Trust(error) => error.fmt(f),
            Self::Consensus(error) => error.fmt(f),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Unresolved(seeds) => {
                f.write_str("none of the control nodes' host names could be resolved")?;
                seeds.iter().try_for_each(|(seed, reason)| write!(f, "; {seed}: {reason}"))
            }
            Self::Join(error) => error.fmt(f),
            Self::Kept(error) => error.fmt(f),
            Self::Socket(error) => write!(f, "cannot open a UDP socket: {error}"),
        }
    }
}

impl std::error::Error for SetupError {}

macro_rules! from {
    ($($variant:ident($error:ty)),+ $(,)?) => {
        $(impl From<$error> for SetupError {
            fn from(error: $error) -> Self {
                Self::$variant(error)
            }
        })+
    };
}

from!(Store(StoreError), Trust(TrustError), Consensus(ConsensusError), Join(JoinError), Kept(IdentityError));

pub(crate) fn refuse_joined(databases: &Databases) -> Result<(), SetupError> {
    match NodeIdentity::load(&databases.node) {
        Ok(identity) => Err(SetupError::AlreadyJoined { cluster: identity.cluster, name: identity.name }),
        Err(IdentityError::Absent) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn secret(ports: &Ports) -> [u8; 32] {
    let mut secret = [0; 32];
    ports.entropy.fill(&mut secret);
    secret
}

/// What a join needs besides the node's settings.
pub struct Invitation {
    /// Control nodes' addresses, tried in order; some may be down.
    pub seeds: Vec<String>,
    /// The fingerprint of the cluster's authority.
    pub fingerprint: Fingerprint,
    /// The one-time token.
    pub secret: JoinSecret,
    /// The name of the new node.
    pub name: Name,
}

/// Joins a cluster. The data directory then belongs to the new node.
///
/// # Errors
/// Fails if the directory already belongs to a node, or no control node admits the node. Only the key is left in the
/// directory, so that a retry with the same token gets the same response.
pub async fn join_cluster(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    invitation: Invitation,
) -> Result<NodeIdentity, SetupError> {
    refuse_joined(databases)?;
    enrol(ports, settings, databases, invitation).await
}

/// Extends the join's timeouts if the last seed address is merely overloaded. A TCP connection detects that, because
/// the kernel accepts it no matter how far behind the process is.
async fn wait_for_busy_seed(ports: &Ports, clock: Arc<FlooredClock>, seeds: Vec<Vec<SocketAddr>>) -> Infallible {
    // Wait until shortly before that address times out. Until then, TCP may take over from blocked UDP with its usual
    // timing.
    sleep(&*clock, (JOIN_SEED_TIMEOUT * seeds.len() as u32).saturating_sub(JOIN_SEED_TIMEOUT / 8)).await;
    let addresses = seeds.last().map_or(&[][..], Vec::as_slice);
    if race(addresses, |pause| sleep(&*clock, pause), |address| ports.network.tcp_connect(address)).await.is_ok() {
        clock.patience.assume_late();
    }
    std::future::pending().await
}

/// Joins a cluster, and returns the new identity. An identity that is already in the directory is ignored.
pub(crate) async fn enrol(
    ports: &Ports,
    settings: &NodeSettings,
    databases: &Databases,
    invitation: Invitation,
) -> Result<NodeIdentity, SetupError> {
    let clock = Arc::new(FlooredClock::new(ports, &databases.node)?);
    let key = pending_key(&*ports.entropy, &*clock, &databases.node, None).await?;
    let udp = ports.network.udp_bind(settings.outbound).map_err(SetupError::Socket)?;
    let Ports { network, entropy, .. } = ports;
    let (socket, _events) = NodeSocket::with_tcp(udp, Arc::clone(network), clock.clone(), Arc::clone(entropy));
    let seeds = resolve(ports, &invitation.seeds).await?;
    let patience = wait_for_busy_seed(ports, Arc::clone(&clock), seeds.clone());
    let joining = join_reading(
        settings.release.level,
        JoinOptions {
            socket,
            clock,
            entropy: Arc::clone(&ports.entropy),
            seeds,
            fingerprint: invitation.fingerprint,
            cluster: None,
            claim: JoinClaim::Token {
                secret: invitation.secret,
                enrolment: Enrolment {
                    name: invitation.name.clone(),
                    public: key.public().0,
                    advertised: settings.advertised.clone(),
                    domain: settings.domain.clone(),
                },
            },
        },
    );
    let joined = tokio::select! {
        biased;
        joined = joining => joined?,
        never = patience => match never {},
    };
    let identity = NodeIdentity::new(
        joined.cluster,
        joined.node,
        invitation.name,
        joined.roles,
        &key,
        joined.chain,
        joined.authorities,
        joined.controls,
        secret(ports),
    );
    identity.save(&databases.node)?;
    Ok(identity)
}

/// Seed addresses that do not resolve are skipped, as long as at least one does.
async fn resolve(ports: &Ports, seeds: &[String]) -> Result<Vec<Vec<SocketAddr>>, SetupError> {
    let (found, failed) = certificate::resolve(&*ports.network, seeds).await;
    if found.is_empty() && !failed.is_empty() {
        return Err(SetupError::Unresolved(failed));
    }
    for (seed, reason) in failed {
        tracing::warn!(seed, reason, "a seed does not resolve to an address");
    }
    Ok(found)
}

/// Returns the stored key for a pending join, so that retries use the same key. It is never the node's `present` key.
pub(crate) async fn pending_key(
    entropy: &dyn Entropy,
    clock: &dyn Clock,
    store: &NodeStore,
    present: Option<&SigningKey>,
) -> Result<SigningKey, StoreError> {
    const PENDING: &[u8] = b"pending key";
    let table = postroad_store::Table::Identity;
    let stored = store.get(table, PENDING)?.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    if let Some(seed) = stored.filter(|seed| present.is_none_or(|key| *key.seed() != *seed)) {
        return Ok(SigningKey::from_seed(seed));
    }
    let key = SigningKey::generate(entropy);
    let value = Some(key.seed().to_vec());
    write_durably(store, clock, vec![postroad_store::KeyWrite { table, key: PENDING.to_vec(), value }]).await?;
    Ok(key)
}

impl ControlService {
    /// The keys that the authority must certify before this control node may issue and sign. They are generated on
    /// the first call, and stored in the background.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn keys_to_certify(&self) -> Result<ControlKeys, Refusal> {
        Ok(self.issuing_keys()?.public(self.context.node.me))
    }

    fn issuing_keys(&self) -> Result<IssuingKeys, Refusal> {
        let node = &self.context.node;
        if let Some(keys) = node.stored_identity().issuing() {
            return Ok(keys);
        }
        let keys = IssuingKeys::generate(&*node.entropy);
        // If a crash loses the keys, `certify` rejects their certificate, and the promotion is repeated.
        let queued = node.credentials.update_then(&node.store, |identity| identity.set_issuing(&keys), Box::new(drop));
        queued.map_err(|error| disk_failed(&error))?;
        Ok(keys)
    }

    /// Promotes this node to a signing control node, using the authority's certificate for its keys.
    ///
    /// # Errors
    /// Fails if the certificate is from another cluster's authority or for other keys, or if the cluster rejects it.
    pub async fn certify(&self, issuer: IssuerRecord) -> Result<(), Refusal> {
        let node = &self.context.node;
        let mut keys = self.issuing_keys()?;
        let trust = node.credentials.trust.current();
        let checked = trust.verify_issuer(node.me, &issuer, node.wall());
        checked.map_err(|error| {
            let message = format!("this node's keys were not certified by the authority of {}: {error}", node.cluster);
            Refusal::new(code::AUTHORITY_FOREIGN, message, "Use this cluster's authority file")
        })?;
        if issuer.snapshot_key != keys.snapshot.public().0 {
            let message = "the certificate does not match this node's keys";
            return Err(Refusal::new(code::AUTHORITY_FOREIGN, message, "Run postroad control promote again"));
        }
        keys.certify(&issuer);
        // Stored first: an accepted issuer whose keys are lost would be useless.
        let stored = node.update_identity_durably(|identity| identity.set_issuing(&keys)).await;
        stored.map_err(|error| disk_failed(&error))?;
        let renewed = certificate::renew(&self.context).await;
        renewed.map_err(|error| {
            Refusal::new(
                code::CERTIFICATE_INVALID,
                error.to_string(),
                "Check this node's log, then run the command again",
            )
        })?;
        client::propose_own(&self.context, Action::IssuerAdd { node: node.me, issuer }).await
    }
}

fn disk_failed(error: &StoreError) -> Refusal {
    Refusal::new(error.code(), error.to_string(), "Check this node's disk")
}
