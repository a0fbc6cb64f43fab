//! The identity of this node, as stored on its disk: keys, certificate, trusted authorities, and addresses of control
//! nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Mutex,
};

use postroad_cluster::{
    command::IssuerRecord,
    id::{Name, NodeId, Role},
};
use postroad_core::{
    codec::{self, Message},
    time::{Entropy, WallTime},
};
use postroad_runtime::locks::lock;
use postroad_store::{Done, KeyWrite, NodeStore, StoreError, Table};
use postroad_transport::tls::{Identity, SharedIdentity, SharedTrust};
use postroad_trust::{Anchors, ControlKeys, Issuer, SigningKey, TrustError};
use serde::{Deserialize, Serialize};

const KEY: &[u8] = b"identity";
const BOOTS: &[u8] = b"boots";
const LEASES_PAUSED: &[u8] = b"leases paused";

/// The stored identity of a node. `Debug` shows no key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub cluster: Name,
    pub node: NodeId,
    pub name: Name,
    pub roles: BTreeSet<Role>,
    seed: [u8; 32],
    /// Its certificate and the issuer's, DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The trusted authorities, DER.
    pub authorities: Vec<Vec<u8>>,
    /// The last known addresses of control nodes.
    pub controls: BTreeMap<NodeId, String>,
    issuing: Option<Issuing>,
    reset_secret: [u8; 32],
}

/// The additional keys that a control node stores.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Issuing {
    issuer_seed: [u8; 32],
    certificate: Option<Vec<u8>>,
    snapshot_seed: [u8; 32],
    snapshot_key_signature: Option<Vec<u8>>,
}

impl Message for NodeIdentity {
    const NAME: &'static str = "identity";
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity").field("cluster", &self.cluster).field("node", &self.node).finish_non_exhaustive()
    }
}

/// The keys of a control node, and the authority's signatures for them once it has signed.
pub struct IssuingKeys {
    /// Signs certificates.
    pub issuer: SigningKey,
    /// Signs snapshots and grants.
    pub snapshot: SigningKey,
    /// The issuing certificate, DER.
    pub certificate: Option<Vec<u8>>,
    /// The authority's signature over the snapshot key.
    pub snapshot_key_signature: Option<Vec<u8>>,
}

/// Why a node cannot start from what is on its disk.
#[derive(Debug)]
pub enum IdentityError {
    /// The store failed.
    Store(StoreError),
    /// There is no identity: the node has not joined.
    Absent,
    /// The stored identity cannot be decoded.
    Malformed(String),
    /// The certificate or the key is invalid.
    Trust(TrustError),
}

impl IdentityError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Store(error) => error.code().as_str(),
            Self::Absent => "NOT_JOINED",
            Self::Malformed(_) => "IDENTITY_MALFORMED",
            Self::Trust(error) => error.code().as_str(),
        }
    }
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => error.fmt(f),
            Self::Absent => f.write_str(
                "this data directory does not belong to a node yet. Create a cluster with postroad init, or join one \
                 with postroad join",
            ),
            Self::Malformed(found) => {
                write!(
                    f,
                    "cannot read the node's identity from disk: {found}. Give the node a new identity: postroad node \
                     re-enroll NAME"
                )
            }
            Self::Trust(error) => write!(f, "the node's identity on disk is unusable: {error}"),
        }
    }
}

impl std::error::Error for IdentityError {}

impl From<StoreError> for IdentityError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<TrustError> for IdentityError {
    fn from(error: TrustError) -> Self {
        Self::Trust(error)
    }
}

impl NodeIdentity {
    /// Creates the identity of a new node. The reset secret is generated once and persists across restarts.
    #[expect(clippy::too_many_arguments, reason = "each is one fact of the join, named where it is called")]
    #[must_use]
    pub fn new(
        cluster: Name,
        node: NodeId,
        name: Name,
        roles: BTreeSet<Role>,
        key: &SigningKey,
        chain: Vec<Vec<u8>>,
        authorities: Vec<Vec<u8>>,
        controls: BTreeMap<NodeId, String>,
        reset_secret: [u8; 32],
    ) -> Self {
        Self {
            cluster,
            node,
            name,
            roles,
            seed: *key.seed(),
            chain,
            authorities,
            controls,
            issuing: None,
            reset_secret,
        }
    }

    /// Loads the identity from `store`.
    pub fn load(store: &NodeStore) -> Result<Self, IdentityError> {
        let bytes = store.get(Table::Identity, KEY)?.ok_or(IdentityError::Absent)?;
        codec::decode(&bytes).map_err(|error| IdentityError::Malformed(error.to_string()))
    }

    /// Stores the identity. It is durable when this returns.
    pub fn save(&self, store: &NodeStore) -> Result<(), StoreError> {
        store.write(vec![self.put()])
    }

    /// The write that stores it.
    #[must_use]
    pub fn put(&self) -> KeyWrite {
        KeyWrite { table: Table::Identity, key: KEY.to_vec(), value: Some(codec::encode(self)) }
    }

    /// The write that deletes the identity of a node that has left its cluster.
    #[must_use]
    pub fn forget() -> KeyWrite {
        KeyWrite { table: Table::Identity, key: KEY.to_vec(), value: None }
    }

    /// The key of the node's certificate.
    #[must_use]
    pub fn key(&self) -> SigningKey {
        SigningKey::from_seed(self.seed)
    }

    /// Installs the key, certificate and control node addresses from a re-enrollment.
    pub(crate) fn replace_key(&mut self, key: &SigningKey, chain: Vec<Vec<u8>>, controls: BTreeMap<NodeId, String>) {
        self.seed = *key.seed();
        self.chain = chain;
        self.controls = controls;
    }

    /// The secret from which connection IDs and stateless reset tokens are derived.
    #[must_use]
    pub const fn reset_secret(&self) -> [u8; 32] {
        self.reset_secret
    }

    /// The trust anchors that the node uses before it has a snapshot.
    #[must_use]
    pub fn anchors(&self) -> Anchors {
        Anchors { cluster: self.cluster.clone(), authorities: self.authorities.clone(), revoked_nodes: BTreeSet::new() }
    }

    /// The node's certificate with its key.
    pub fn identity(&self) -> Result<Identity, TrustError> {
        Identity::new(self.chain.clone(), self.key(), &self.anchors())
    }

    /// Sets the issuing and snapshot keys of a control node; they never leave this disk.
    pub fn set_issuing(&mut self, keys: &IssuingKeys) {
        self.issuing = Some(Issuing {
            issuer_seed: *keys.issuer.seed(),
            certificate: keys.certificate.clone(),
            snapshot_seed: *keys.snapshot.seed(),
            snapshot_key_signature: keys.snapshot_key_signature.clone(),
        });
    }

    /// Sets new roles and the matching certificate. The issuing keys are deleted unless the node is a control node.
    pub(crate) fn set_roles(&mut self, roles: BTreeSet<Role>, chain: Vec<Vec<u8>>) {
        if !roles.contains(&Role::Control) {
            self.issuing = None;
        }
        self.roles = roles;
        self.chain = chain;
    }

    /// The issuing and snapshot keys, on a control node.
    #[must_use]
    pub fn issuing(&self) -> Option<IssuingKeys> {
        self.issuing.as_ref().map(|issuing| IssuingKeys {
            issuer: SigningKey::from_seed(issuing.issuer_seed),
            snapshot: SigningKey::from_seed(issuing.snapshot_seed),
            certificate: issuing.certificate.clone(),
            snapshot_key_signature: issuing.snapshot_key_signature.clone(),
        })
    }
}

impl IssuingKeys {
    /// Generates new, uncertified keys.
    pub(crate) fn generate(entropy: &dyn Entropy) -> Self {
        let issuer = SigningKey::generate(entropy);
        let snapshot = SigningKey::generate(entropy);
        Self { issuer, snapshot, certificate: None, snapshot_key_signature: None }
    }

    /// The public keys for the authority to certify.
    pub(crate) const fn public(&self, node: NodeId) -> ControlKeys {
        ControlKeys { node, issuer: self.issuer.public(), snapshot: self.snapshot.public() }
    }

    /// Adds the authority's certificate for these keys.
    pub(crate) fn certify(&mut self, issuer: &IssuerRecord) {
        self.certificate = Some(issuer.certificate.clone());
        self.snapshot_key_signature = Some(issuer.snapshot_key_signature.clone());
    }

    /// The issuer, once the authority has certified it.
    pub fn certified_issuer(&self, cluster: &Name) -> Option<Result<Issuer, TrustError>> {
        let certificate = self.certificate.clone()?;
        Some(Issuer::new(cluster.clone(), SigningKey::from_seed(*self.issuer.seed()), certificate))
    }
}

/// A node's certificate and trust anchors.
pub struct Credentials {
    /// The certificate that it presents.
    pub identity: SharedIdentity,
    pub trust: SharedTrust,
    stored: Mutex<NodeIdentity>,
}

impl Credentials {
    /// The credentials of a node with this stored identity.
    ///
    /// # Errors
    /// If the stored certificate does not match the key or the authorities.
    pub fn new(stored: NodeIdentity) -> Result<Self, TrustError> {
        let identity = SharedIdentity::new(stored.identity()?);
        let trust = SharedTrust::new(stored.anchors());
        Ok(Self { identity, trust, stored: Mutex::new(stored) })
    }

    /// The stored identity.
    pub fn stored(&self) -> NodeIdentity {
        lock(&self.stored).clone()
    }

    /// Changes the stored identity.
    ///
    /// # Errors
    /// Fails if the store cannot be written. The change still applies until the node stops.
    pub fn update(&self, store: &NodeStore, change: impl FnOnce(&mut NodeIdentity)) -> Result<(), StoreError> {
        self.update_then(store, change, Box::new(drop))?;
        // Writes complete in order. The wait does not hold the lock, because requests read the identity.
        store.write(Vec::new())
    }

    /// Changes the stored identity without blocking, and calls `done` when the change is durable.
    pub(crate) fn update_then(
        &self,
        store: &NodeStore,
        change: impl FnOnce(&mut NodeIdentity),
        done: Done,
    ) -> Result<(), StoreError> {
        let mut stored = lock(&self.stored);
        change(&mut stored);
        store.write_when_possible(vec![stored.put()], done)
    }
}

/// Records that this node must stay out of leases until `until`, because it may have forgotten promises that it made.
pub(crate) fn pause_leases(store: &NodeStore, until: WallTime) -> Result<(), StoreError> {
    let value = Some(until.0.to_le_bytes().to_vec());
    store.write(vec![KeyWrite { table: Table::Identity, key: LEASES_PAUSED.to_vec(), value }])
}

/// Whether the lease pause is still in effect. If the store is unreadable, no voter or claimant starts anyway.
pub(crate) fn are_leases_paused(store: &NodeStore, now: WallTime) -> bool {
    let is_ahead = |bytes: Vec<u8>| bytes.try_into().is_ok_and(|until| now.0 < u64::from_le_bytes(until));
    store.get(Table::Identity, LEASES_PAUSED).is_ok_and(|until| until.is_some_and(is_ahead))
}

/// Increments and returns the stored start count, which keeps session generations increasing across restarts.
pub fn count_boot(store: &NodeStore) -> Result<u32, StoreError> {
    let last = store.get(Table::Identity, BOOTS)?;
    let last = last.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_le_bytes);
    let boots = last.saturating_add(1);
    store.write(vec![KeyWrite {
        table: Table::Identity,
        key: BOOTS.to_vec(),
        value: Some(boots.to_le_bytes().to_vec()),
    }])?;
    Ok(boots)
}
