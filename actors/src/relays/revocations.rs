//! Stores the signed list of revoked routes that a node applies and forwards.
//!
//! The list is persisted because a relay that is cut off from the control nodes receives it from other nodes, and must
//! not admit revoked routes after a restart.

use std::sync::RwLock;

use postroad_cluster::{
    id::Version,
    relays::{
        revocation::{Revocations, SignedRevocations},
        service::{self, Relay},
        session,
        wire::session::NodeResponse,
    },
    snapshot::ActiveSnapshot,
    verified::Verified,
};
use postroad_core::{codec, collect::Collect};
use postroad_runtime::{
    handle::Handle,
    locks::{read, write},
};
use postroad_store::{KeyWrite, StoreError, Table};
use postroad_trust::{TrustError, verify_revocations};

use crate::{addresses, context::NodeContext};

const KEY: &[u8] = b"revocations";

/// The revoked routes of a node.
#[derive(Default)]
pub(super) struct RevokedRoutes(RwLock<Option<RevocationState>>);

/// A list in both its signed and its verified form.
struct RevocationState {
    signed: SignedRevocations,
    all: Verified<Revocations>,
}

impl RevokedRoutes {
    /// Loads the revocations that the node persisted earlier, and those in its snapshot.
    pub(super) fn load(node: &NodeContext) -> Self {
        let revoked = Self::default();
        let kept = node.store.get(Table::Snapshot, KEY).map_err(|error| error.to_string());
        let kept = kept
            .and_then(|bytes| bytes.map(|bytes| codec::decode(&bytes).map_err(|error| error.to_string())).transpose());
        let taken = kept.and_then(|kept| match kept {
            Some(signed) => revoked.accept(node, &signed).map_err(|error| error.to_string()),
            None => Ok(None),
        });
        if let Err(error) = taken {
            tracing::warn!(error, "ignoring the revocations on disk");
        }
        if let Some(snapshot) = node.snapshot()
            && let Err(error) = revoked.accept_snapshot(node, &snapshot)
        {
            tracing::error!(%error, "the revocations in the stored snapshot are invalid");
        }
        revoked
    }

    /// Accepts a forwarded list, and returns it if it is newer than the current one.
    pub(super) fn accept(
        &self,
        node: &NodeContext,
        signed: &SignedRevocations,
    ) -> Result<Option<Verified<Revocations>>, TrustError> {
        let all = verify_revocations(signed, &node.credentials.trust.current())?;
        let older = Version(all.get().version.0.saturating_sub(1));
        Ok(self.replace(node, older, Some(RevocationState { signed: signed.clone(), all: all.clone() })).then_some(all))
    }

    /// Accepts a snapshot's revocations, and returns them if they replaced the current ones. A snapshot has every
    /// revocation that may still matter, so any others are dropped.
    pub(super) fn accept_snapshot(
        &self,
        node: &NodeContext,
        snapshot: &ActiveSnapshot,
    ) -> Result<Option<Verified<Revocations>>, TrustError> {
        let trust = node.credentials.trust.current();
        let known = |signed: &SignedRevocations| {
            Ok(RevocationState { signed: signed.clone(), all: verify_revocations(signed, &trust)? })
        };
        let known = snapshot.content.revocations.as_ref().map(known).transpose()?;
        let all = known.as_ref().map(|known| known.all.clone());
        Ok(if self.replace(node, snapshot.header.version, known) { all } else { None })
    }

    /// Replaces the current revocations if their version is `until` or older, and returns whether it did. Newer ones
    /// are replaced only if their signer has since been removed, because that signer may have listed links that were
    /// never revoked.
    fn replace(&self, node: &NodeContext, until: Version, new: Option<RevocationState>) -> bool {
        let trust = node.credentials.trust.current();
        let mut present = write(&self.0);
        let stays = |known: &RevocationState| {
            known.all.get().version > until && verify_revocations(&known.signed, &trust).is_ok()
        };
        let same = present.as_ref().map(|known| &known.signed) == new.as_ref().map(|known| &known.signed);
        if same || present.as_ref().is_some_and(stays) {
            return false;
        }
        *present = new;
        keep(node, present.as_ref());
        node.set_revoked_nodes(&present.iter().flat_map(|known| known.all.get().nodes()).collect_set());
        // Notify while holding the lock, so that an older list can never be delivered last.
        if let Some(relay) = addresses::relay_service(&node.registry) {
            notify_relay(&relay, present.as_ref());
        }
        // Sessions forward them to relays that have older ones.
        let version = present.as_ref().map_or(Version(0), |known| known.all.get().version);
        for session in addresses::sessions(&node.registry) {
            let _ = session.send(session::Event::Revocations { version });
        }
        true
    }

    /// Sends the current list to a relay service that has just started.
    pub(super) fn notify_relay(&self, relay: &Handle<Relay, NodeResponse>) {
        notify_relay(relay, read(&self.0).as_ref());
    }

    /// Returns the signed list for forwarding.
    pub(super) fn signed(&self) -> Option<SignedRevocations> {
        read(&self.0).as_ref().map(|known| known.signed.clone())
    }

    /// Applies `find` to the revocations, or returns the default value if there are none.
    pub(super) fn with_state<T: Default>(&self, find: impl FnOnce(&Revocations) -> T) -> T {
        read(&self.0).as_ref().map_or_else(T::default, |known| find(known.all.get()))
    }
}

fn notify_relay(relay: &Handle<Relay, NodeResponse>, known: Option<&RevocationState>) {
    let _ = relay.send(service::Event::Revoked { revocations: known.map(|known| known.all.clone()) });
}

/// Persists the list for the next start.
fn keep(node: &NodeContext, known: Option<&RevocationState>) {
    let value = known.map(|known| codec::encode(&known.signed));
    let done = |kept: Result<(), StoreError>| {
        if let Err(error) = kept {
            tracing::error!(%error, "cannot store the revocations");
        }
    };
    // Any error is also passed to `done`.
    let _ = node.store.write_then(vec![KeyWrite { table: Table::Snapshot, key: KEY.to_vec(), value }], Box::new(done));
}
