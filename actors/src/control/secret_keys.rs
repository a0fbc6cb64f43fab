//! Distributes the encryption keys of secrets to the nodes that are allowed to have them.
//!
//! Every control node gets all keys, and any other node gets the keys for the values in its snapshot. Keys are sent
//! over the control protocol, and never pass through an actor's journal.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
};

use postroad_cluster::{
    capability::Capability as _,
    certificate::{Certificate, view::CertificateView},
    control::wire::control::{ControlRequest, ControlResponse},
    id::{Name, NodeId, Role, SecretKeyBytes, SecretKeyId},
    limits::CALL_TIMEOUT,
    refusal::{Refusal, code},
    snapshot::{ActiveSnapshot, HeldSnapshot},
    state::ClusterState,
    workload::{
        Workload,
        secret::{
            Sealed,
            limits::{KEY_RETRY_MAX, KEY_RETRY_MIN, KEYS_HELD_MAX},
        },
        view::WorkloadView,
    },
};
use postroad_core::collect::Collect;
use postroad_raft::Consensus;
use postroad_transport::connection::Connection;
use postroad_trust::{PeerIdentity, SecretKey};
use tokio::task::JoinSet;

use super::{ControlContext, client};
use crate::ports::sleep;

/// The values whose keys a node has to fetch.
type Missing = BTreeMap<SecretKeyId, Sealed>;

fn missing<'a>(context: &ControlContext, values: impl Iterator<Item = &'a Sealed>) -> Missing {
    let values = values.filter(|sealed| context.node.keyring.get(sealed.key).is_none());
    values.map(|sealed| (sealed.key, sealed.clone())).collect_map()
}

/// Returns every encrypted value whose key this node needs, given its state and snapshot.
fn needed<'a>(
    state: Option<&'a ClusterState>,
    snapshot: Option<&'a ActiveSnapshot>,
) -> impl Iterator<Item = &'a Sealed> {
    let own = snapshot.into_iter().map(|snapshot| &snapshot.content);
    let own = own.flat_map(|content| content.workloads.sealed().chain(content.certificates.sealed()));
    state.into_iter().flat_map(ClusterState::sealed).chain(own)
}

/// Returns the secrets that have a version whose key this control node is missing.
pub fn without_key(context: &ControlContext) -> Vec<Name> {
    let Some(state) = context.group().map(Consensus::state) else { return Vec::new() };
    let held = context.node.keyring.ids();
    let secrets = state.workloads.secrets.0.iter();
    let unreadable =
        secrets.filter(|(_, versions)| versions.values().any(|version| !held.contains(&version.sealed.key)));
    unreadable.map(|(name, _)| name.clone()).collect()
}

/// Accepts the keys in a response that actually decrypt their values, and starts storing them.
fn accept(context: &ControlContext, response: Option<ControlResponse>, missing: &mut Missing) {
    if let Some(ControlResponse::SecretKeys(keys)) = response {
        for key in keys.into_iter().map(|(id, bytes)| SecretKey::received(id, bytes)) {
            if missing.get(&key.id()).is_some_and(|sealed| key.open(&context.node.cluster, sealed).is_some()) {
                context.node.keyring.add(key);
            }
        }
        // `keep` retries if the write fails.
        drop(context.node.keyring.store());
    }
    missing.retain(|id, _| context.node.keyring.get(*id).is_none());
}

fn request(missing: &Missing) -> ControlRequest {
    ControlRequest::SecretKeys { ids: missing.keys().copied().collect_set() }
}

/// Asks several control nodes concurrently, until all keys have arrived or every node has responded. A control node
/// asks all the others, and any other node asks those that it is connected to.
async fn request_from_all(context: &ControlContext, missing: &mut Missing) {
    let mut pending_calls = JoinSet::new();
    if let Some(group) = context.group() {
        for other in group.state().controls().into_keys().filter(|other| *other != context.node.me) {
            let client = Arc::clone(&context.client);
            let request = request(missing);
            pending_calls.spawn(async move { client.ask(other, &request, CALL_TIMEOUT).await.ok() });
        }
    } else {
        for connection in context.connections().into_values() {
            let level = context.level();
            let request = request(missing);
            pending_calls.spawn(async move { connection.call_at(level, &request, CALL_TIMEOUT).await.ok() });
        }
    }
    while !missing.is_empty()
        && let Some(response) = pending_calls.join_next().await
    {
        accept(context, response.ok().flatten(), missing);
    }
}

/// Fetches the keys that a new snapshot needs before the node accepts it. The keys then reach the disk first, so a
/// replica can start from the stored snapshot without any control node.
///
/// The wait has a timeout and happens only once per key, because a lost key must not delay revocations.
pub(super) async fn fetch_before(context: &ControlContext, source: &Connection, snapshot: &ActiveSnapshot) {
    let mut missing = missing(context, needed(None, Some(snapshot)));
    for known in needed(None, context.node.snapshot().as_deref()) {
        missing.remove(&known.key);
    }
    if missing.is_empty() {
        return;
    }
    let fetching = async {
        let response = source.call_at(snapshot.content.level, &request(&missing), CALL_TIMEOUT).await;
        accept(context, response.ok(), &mut missing);
        // A control node that was down when the secret was set may still be fetching the key itself.
        while !missing.is_empty() {
            sleep(&*context.node.clock, KEY_RETRY_MIN).await;
            request_from_all(context, &mut missing).await;
        }
    };
    tokio::select! {
        biased;
        () = fetching => {}
        () = sleep(&*context.node.clock, CALL_TIMEOUT) => {}
    }
}

/// Fetches and stores every key that this node needs. Returns whether it then has all of them on disk.
pub async fn fetch_missing(context: &ControlContext) -> bool {
    let state = context.group().map(Consensus::state);
    let snapshot = context.node.snapshot();
    let mut missing = missing(context, needed(state.as_deref(), snapshot.as_deref()));
    if !missing.is_empty() {
        request_from_all(context, &mut missing).await;
    }
    context.node.keyring.store().await.is_ok() && missing.is_empty()
}

fn forget_unused(context: &ControlContext) {
    let is_whole = |held: &HeldSnapshot| !held.lacks::<WorkloadView>() && !held.lacks::<CertificateView>();
    let Some(held) = context.node.current_signed_snapshot().filter(is_whole) else { return };
    let state = context.group().map(Consensus::state);
    let agreed = match &state {
        Some(state) => state.time.min(held.active.header.issued),
        // This control node's log may refer to any key.
        None if held.active.content.issuers.contains_key(&context.node.me) => return,
        None => held.active.header.issued,
    };
    let named = needed(state.as_deref(), Some(&held.active)).map(|sealed| sealed.key).collect_set();
    context.node.keyring.forget_unused(&named, context.node.wall(), agreed);
}

/// Keeps this node's keys in sync with its snapshot and state for the lifetime of the node.
pub(crate) async fn keep(context: Arc<ControlContext>) {
    let mut applied = context.consensus.as_ref().map(Consensus::applied);
    let mut retry = KEY_RETRY_MIN;
    loop {
        let next_snapshot = context.node.next_snapshot();
        let is_complete = fetch_missing(&context).await;
        forget_unused(&context);
        retry = if is_complete { KEY_RETRY_MIN } else { retry.saturating_mul(2).min(KEY_RETRY_MAX) };
        let next_entry = async {
            let is_alive = match &mut applied {
                Some(applied) => applied.changed().await,
                None => false,
            };
            if !is_alive {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = next_snapshot => {}
            () = next_entry => {}
            () = async { sleep(&*context.node.clock, retry).await }, if !is_complete => {}
        }
    }
}

/// Whether the peer is a control node that the cluster still counts as one.
fn is_control(state: &ClusterState, peer: &PeerIdentity) -> bool {
    peer.roles.contains(&Role::Control) && state.issuers.contains_key(&peer.node)
}

/// Returns the keys that a node other than a control node may have.
fn allowed(state: &ClusterState, node: NodeId) -> BTreeSet<SecretKeyId> {
    if !state.nodes.contains_key(&node) {
        return BTreeSet::new();
    }
    let mut workloads = Workload::view(&state.workloads, node, state);
    let mut certificates = Certificate::view(&state.certificates, node, state);
    // The node may be a stolen host whose removal was lost along with the control nodes.
    if let Some(restore) = state.restore.as_ref().filter(|restore| !restore.is_accepted && restore.is_returning(node)) {
        workloads.secrets.retain(|version, _| *version < restore.version);
        if state.workloads.backups.settings.as_ref().is_some_and(|settings| settings.version >= restore.version) {
            workloads.archivists.clear();
        }
        let issued = |host: &String| state.certificates.hosts.get(host)?.issued.as_ref();
        certificates.hosts.retain(|host, _| issued(host).is_some_and(|issued| issued.validity.starts < restore.at));
    }
    workloads.sealed().chain(certificates.sealed()).map(|sealed| sealed.key).collect_set()
}

/// Responds with the requested keys that this control node has and the peer is allowed to read.
pub(super) fn export_keys(
    context: &ControlContext,
    peer: &PeerIdentity,
    mut ids: BTreeSet<SecretKeyId>,
) -> ControlResponse {
    let Some(state) = context.group().map(Consensus::state) else {
        return ControlResponse::Refused(client::not_control());
    };
    if !is_control(&state, peer) {
        ids = allowed(&state, peer.node).intersection(&ids).copied().collect_set();
    }
    let keys = ids.into_iter().filter_map(|id| Some((id, context.node.keyring.get(id)?.expose())));
    ControlResponse::SecretKeys(keys.collect_map())
}

/// Stores the key of a value that a control node is about to propose.
pub(super) async fn store(context: &ControlContext, id: SecretKeyId, key: SecretKeyBytes) -> Result<(), Refusal> {
    let keyring = &context.node.keyring;
    if keyring.ids().len() >= KEYS_HELD_MAX {
        let found = format!("{} has reached its limit of {KEYS_HELD_MAX} keys for secrets", context.node.name);
        return Err(Refusal::new(
            code::TOO_MANY,
            found,
            "Try again in 10 minutes, after unused keys have been deleted",
        ));
    }
    keyring.add(SecretKey::received(id, key));
    keyring.store().await.map_err(|error| {
        let found = format!("{} cannot store the secret's key: {error}", context.node.name);
        Refusal::new(code::SECRET_KEY_NOT_STORED, found, "Check the disk that holds its data directory")
    })
}
