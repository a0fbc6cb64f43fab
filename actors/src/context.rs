//! What the actors of one node share: its identity, its ports, its open connections, and its current snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex, OnceLock, RwLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::{Name, NodeId, Version},
    limits::{DEPARTED_SIGNER_GRACE, STORE_FLUSH_TIMEOUT},
    sealed::Sealed,
    snapshot::{ActiveSnapshot, HeldSnapshot, NodeSnapshot},
};
use postroad_core::time::{Clock as _, Entropy, MonotonicTime, WallTime};
use postroad_runtime::{
    locks::{lock, read, write},
    registry::ActorRegistry,
};
use postroad_store::{KeyWrite, NodeStore, StoreError};
use postroad_transport::{
    connection::{CloseCode, Connection},
    endpoint::Endpoint,
    network::Network,
};
use postroad_trust::{Anchors, SecretValue};
use tokio::{
    runtime::Handle,
    sync::{Notify, futures::Notified, oneshot},
};

use crate::{
    identity::{Credentials, NodeIdentity},
    intake::Intake,
    keyring::Keyring,
    ports::{FlooredClock, NodeSettings, handover::Handover, sleep, write_durably},
    relay_call::RelayResponder,
    trace::TraceSpans,
};

/// The close reason for connections when the node stops.
pub(crate) const STOPPING_REASON: &str = "this node is stopping";

/// The state shared by all capabilities of a node. Each capability wraps it in its own context.
pub struct NodeContext {
    /// This node.
    pub me: NodeId,
    pub cluster: Name,
    pub name: Name,
    /// The clock, which never goes below the time floor.
    pub clock: Arc<FlooredClock>,
    /// Random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// Sockets.
    pub network: Arc<dyn Network>,
    pub handover: NodeHandover,
    /// The runtime for packets and flows.
    pub io_runtime: Handle,
    /// The node's database.
    pub store: NodeStore,
    pub settings: NodeSettings,
    /// The node's certificate and trust anchors.
    pub credentials: Credentials,
    /// The keys of secrets.
    pub keyring: Keyring,
    /// The endpoint of outgoing connections.
    pub outbound: Arc<Endpoint>,
    /// Open connections by number.
    pub connections: Connections,
    /// The registry of the node's actors.
    pub registry: ActorRegistry,
    /// Trace spans of work outside of actors.
    pub trace_spans: TraceSpans,
    pub(crate) snapshot: CurrentSnapshot,
}

/// What a node needs to pass its connections from one worker to the next.
#[derive(Debug)]
pub struct NodeHandover {
    /// Keeps the open connections while there is no worker.
    pub port: Arc<dyn Handover>,
    /// Leaves new connections in the listeners' backlogs during a handover.
    pub intake: Intake,
}

/// The snapshot of a node.
#[derive(Debug, Default)]
pub(crate) struct CurrentSnapshot {
    active: RwLock<Option<HeldSnapshot>>,
    changed: Notify,
    /// The version of the newest snapshot on disk.
    pub(crate) stored: Arc<AtomicU64>,
    pub(crate) was_stored: Arc<Notify>,
    /// Why a later snapshot was rejected.
    refused: Mutex<Option<RefusedSnapshot>>,
    /// The nodes listed in the forwarded revocations.
    forwarded: Mutex<BTreeSet<NodeId>>,
    pinned: Mutex<Option<PinnedControls>>,
    /// The keys of control nodes that recently stopped signing, each with the end of its grace period.
    departed: Mutex<BTreeMap<NodeId, ([u8; 32], MonotonicTime)>>,
    trust_update: Mutex<()>,
}

/// Control nodes that are known from a more trustworthy source than a single snapshot: the replicated state, or a
/// re-enrollment.
#[derive(Debug)]
struct PinnedControls {
    /// The content hash of the overruled snapshot.
    overridden: [u8; 32],
    addresses: BTreeMap<NodeId, String>,
}

#[derive(Clone, Debug)]
pub(crate) struct RefusedSnapshot {
    pub(crate) reason: String,
    /// Whether the rejected snapshot was newer than the current one. If so, the node is missing changes.
    pub(crate) is_newer: bool,
}

impl CurrentSnapshot {
    pub(crate) fn new(stored: Option<HeldSnapshot>) -> Self {
        let version = stored.as_ref().map_or(0, |held| held.active.header.version.0);
        Self { active: RwLock::new(stored), stored: Arc::new(version.into()), ..Self::default() }
    }
}

impl fmt::Debug for NodeContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeContext({} of {})", self.me, self.cluster)
    }
}

impl NodeContext {
    /// The identity as stored on disk.
    pub fn stored_identity(&self) -> NodeIdentity {
        self.credentials.stored()
    }

    /// Changes the stored identity, and blocks until the change is durable.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub fn update_identity(&self, change: impl FnOnce(&mut NodeIdentity)) -> Result<(), StoreError> {
        self.credentials.update(&self.store, change)
    }

    /// Like [`Self::update_identity`], but does not block the runtime's thread.
    pub(crate) async fn update_identity_durably(
        &self,
        change: impl FnOnce(&mut NodeIdentity),
    ) -> Result<(), StoreError> {
        self.credentials.update_then(&self.store, change, Box::new(drop))?;
        // Writes complete in order. Unlike the write above, this one fails immediately on a full disk.
        self.write_durably(Vec::new()).await
    }

    /// Waits until `writes` are durable, without blocking the runtime's thread.
    pub(crate) async fn write_durably(&self, writes: Vec<KeyWrite>) -> Result<(), StoreError> {
        write_durably(&self.store, &*self.clock, writes).await
    }

    /// Changes the stored identity without waiting for the disk. Use it for changes that a crash may undo.
    pub(crate) fn update_identity_in_background(&self, change: impl FnOnce(&mut NodeIdentity)) {
        let done = |stored: Result<(), StoreError>| {
            if let Err(error) = stored {
                tracing::error!(%error, "cannot store this node's certificate and the control nodes' addresses");
            }
        };
        // `done` gets the error too.
        let _ = self.credentials.update_then(&self.store, change, Box::new(done));
    }

    /// Queues a write of the time floor. A time jump is written immediately, because a crash would otherwise undo it.
    pub(crate) fn save_time(&self) {
        self.save_time_then(|| {});
    }

    fn save_time_then(&self, then: impl FnOnce() + Send + 'static) {
        let done = |stored: Result<(), StoreError>| {
            if let Err(error) = stored {
                tracing::error!(%error, "cannot store the time floor");
            }
            then();
        };
        // `done` gets the error too.
        let _ = self.store.write_then(vec![self.clock.floor_write()], Box::new(done));
    }

    /// Writes the time floor, and waits until that write and all earlier writes have completed or failed. Returns false
    /// if the disk is too slow for that.
    pub(crate) async fn flush_store(&self) -> bool {
        let (sender, finished) = oneshot::channel();
        self.save_time_then(move || _ = sender.send(()));
        tokio::select! {
            biased;
            _ = finished => true,
            () = sleep(&*self.clock, STORE_FLUSH_TIMEOUT) => false,
        }
    }

    /// The current snapshot.
    pub fn snapshot(&self) -> Option<Arc<ActiveSnapshot>> {
        read(&self.snapshot.active).as_ref().map(|held| Arc::clone(&held.active))
    }

    /// The minimum snapshot version that this node would start with after a crash.
    pub(crate) fn stored_version(&self) -> Version {
        Version(self.snapshot.stored.load(Ordering::Relaxed))
    }

    /// Waits for the first snapshot that reaches the disk after this call.
    pub(crate) fn next_stored_snapshot(&self) -> Notified<'_> {
        self.snapshot.was_stored.notified()
    }

    /// The current snapshot with its signed bytes.
    pub(crate) fn current_signed_snapshot(&self) -> Option<HeldSnapshot> {
        read(&self.snapshot.active).clone()
    }

    /// Replaces the current snapshot if `accepted` supersedes it.
    pub(crate) fn set_snapshot_if_newer(&self, accepted: HeldSnapshot) {
        let mut present = write(&self.snapshot.active);
        if present.as_ref().is_none_or(|present| present.active.yields_to(&accepted.active)) {
            let content = accepted.active.header.content_hash;
            if let Some(before) = present.as_ref() {
                self.note_departed_signers(&before.active, &accepted.active);
            }
            *present = Some(accepted);
            drop(present);
            let unpinned = lock(&self.snapshot.pinned).take_if(|pinned| pinned.overridden != content);
            if unpinned.is_some() {
                self.update_trust();
            }
            *lock(&self.snapshot.refused) = None;
            self.snapshot.changed.notify_waiters();
        }
    }

    fn note_departed_signers(&self, before: &ActiveSnapshot, after: &ActiveSnapshot) {
        let now = self.now();
        let mut departed = lock(&self.snapshot.departed);
        departed.retain(|_, (_, ends)| now < *ends);
        for (signer, issuer) in &before.content.issuers {
            if !after.content.issuers.contains_key(signer) {
                departed.insert(*signer, (issuer.snapshot_key, now.saturating_add(DEPARTED_SIGNER_GRACE)));
            }
        }
    }

    /// The key of a control node that recently stopped signing, unless the node was revoked.
    pub(crate) fn departed_signer_key(&self, signer: NodeId) -> Option<[u8; 32]> {
        let (key, ends) = *lock(&self.snapshot.departed).get(&signer)?;
        (self.now() < ends && !self.snapshot()?.content.revoked_nodes.contains(&signer)).then_some(key)
    }

    /// Why the last snapshot was rejected, unless another has been accepted since.
    pub(crate) fn refused_snapshot(&self) -> Option<String> {
        lock(&self.snapshot.refused).clone().map(|refused| refused.reason)
    }

    /// Like `refused_snapshot`, but only if the rejected snapshot was newer than the current one.
    pub(crate) fn missed_snapshot(&self) -> Option<String> {
        lock(&self.snapshot.refused).clone().filter(|refused| refused.is_newer).map(|refused| refused.reason)
    }

    /// Records why a snapshot was rejected. Returns whether this is the first rejection since a snapshot was accepted.
    pub(crate) fn set_refused_snapshot(&self, refused: RefusedSnapshot) -> bool {
        lock(&self.snapshot.refused).replace(refused).is_none()
    }

    /// Waits for the first snapshot that is accepted after this call.
    pub fn next_snapshot(&self) -> Notified<'_> {
        self.snapshot.changed.notified()
    }

    /// The trust anchors for a snapshot: its revocations, and the authorities that this node has trusted since it
    /// joined. A snapshot is signed by a single control node, so it must not be able to replace the root CA.
    pub(crate) fn anchors(&self, accepted: &ActiveSnapshot) -> Anchors {
        // A forwarded list cannot revoke a control node, because a compromised control node could then cut every node
        // off from the others.
        let content = &accepted.content;
        let mut revoked_nodes = lock(&self.snapshot.forwarded).clone();
        revoked_nodes.retain(|node| *node != self.me && !content.issuers.contains_key(node));
        revoked_nodes.extend(&content.revoked_nodes);
        if let Some(pinned) = self.pinned_controls(accepted) {
            revoked_nodes.retain(|node| *node != self.me && !pinned.contains_key(node));
        }
        Anchors { revoked_nodes, ..self.stored_identity().anchors() }
    }

    /// Trusts and stores these control nodes instead of those in the current snapshot, until another snapshot is
    /// accepted.
    pub(crate) fn pin_controls(&self, addresses: BTreeMap<NodeId, String>) {
        self.update_identity_in_background(|stored| stored.controls.clone_from(&addresses));
        let overridden = self.snapshot().map(|snapshot| snapshot.header.content_hash);
        *lock(&self.snapshot.pinned) = overridden.map(|overridden| PinnedControls { overridden, addresses });
        self.update_trust();
    }

    /// The pinned control nodes that override this snapshot, if any.
    pub(crate) fn pinned_controls(&self, snapshot: &ActiveSnapshot) -> Option<BTreeMap<NodeId, String>> {
        let pinned = lock(&self.snapshot.pinned);
        Some(pinned.as_ref().filter(|pinned| pinned.overridden == snapshot.header.content_hash)?.addresses.clone())
    }

    /// Applies the current snapshot and the forwarded revocations to the trust store. This also affects open
    /// connections.
    pub(crate) fn update_trust(&self) {
        // Serialize concurrent updates, so that the update that read the newer snapshot comes last.
        let _updating = lock(&self.snapshot.trust_update);
        if let Some(accepted) = self.snapshot() {
            self.credentials.trust.replace(self.anchors(&accepted));
        }
    }

    /// Sets the revoked nodes from the newest revocation list, which may be newer than the snapshot.
    pub(crate) fn set_revoked_nodes(&self, nodes: &BTreeSet<NodeId>) {
        let before = std::mem::replace(&mut *lock(&self.snapshot.forwarded), nodes.clone());
        if before != *nodes {
            self.update_trust();
        }
    }

    /// Decrypts a value, if this node has its key.
    pub fn open(&self, sealed: &Sealed) -> Option<SecretValue> {
        self.keyring.get(sealed.key)?.open(&self.cluster, sealed)
    }

    /// The current wall time, never below the time floor.
    pub fn wall(&self) -> WallTime {
        self.clock.wall()
    }

    /// The current monotonic time.
    pub fn now(&self) -> MonotonicTime {
        self.clock.now()
    }
}

/// Open connections by number, so that behaviors can refer to them. Numbers are never reused.
#[derive(Debug, Default)]
pub struct Connections {
    last: AtomicU64,
    open: Mutex<BTreeMap<u64, Connection>>,
    /// On a relay, handles the capability requests that nodes send over these connections.
    pub(crate) relay_responder: OnceLock<Weak<dyn RelayResponder>>,
    /// When this node sent the last report that was confirmed by a leader with a quorum.
    pub(crate) confirmed_report: Mutex<Option<MonotonicTime>>,
}

impl Connections {
    /// Registers a connection and returns its number.
    pub fn add(&self, connection: Connection) -> u64 {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.open).insert(number, connection);
        number
    }

    /// Looks up a connection.
    pub fn get(&self, number: u64) -> Option<Connection> {
        lock(&self.open).get(&number).cloned()
    }

    /// Removes a connection. It closes once its last handle is dropped.
    pub fn remove(&self, number: u64) -> Option<Connection> {
        lock(&self.open).remove(&number)
    }

    /// Closes connections to peers that still present a key that was replaced by re-enrollment.
    pub(crate) fn close_replaced(&self, before: &NodeSnapshot, after: &NodeSnapshot) {
        for (node, view) in &after.peers {
            let Some(old) = before.peers.get(node).filter(|old| old.public != view.public) else { continue };
            let open: Vec<Connection> = lock(&self.open).values().cloned().collect();
            for connection in open.iter().filter(|connection| connection.peer().get().public.0 == old.public) {
                connection.close(CloseCode::Refused, "the node was re-enrolled with another key");
            }
        }
    }

    /// Drops all connections.
    pub fn clear(&self) {
        let all = std::mem::take(&mut *lock(&self.open));
        drop(all);
    }
}
