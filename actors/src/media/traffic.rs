//! The traffic counters of a media balancer. Sessions update them directly, because objects never pass through an
//! actor.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use postroad_cluster::{
    id::Name,
    media::{
        limits::{NAMESPACE_BYTES_MAX, NAMESPACES_REPORTED_MAX},
        namespace::Namespace,
        view::{NamespaceLoad, Totals},
    },
};
use postroad_core::collect::StableSort;
use postroad_runtime::locks::lock;

/// The counters of a balancer. See [`Totals`] for their meanings.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Open client sessions.
    pub clients: AtomicU64,
    /// Bytes of objects.
    pub bytes: AtomicU64,
    /// Subscriptions that moved to another relay.
    pub moves: AtomicU64,
    /// Requests that were rejected or ended.
    pub refusals: AtomicU64,
    /// Clients that were redirected to a relay.
    pub redirects: AtomicU64,
    /// The open requests by namespace and relay. An entry is removed with its last request.
    open: Mutex<BTreeMap<(Namespace, Name), Requests>>,
}

#[derive(Debug, Default)]
struct Requests {
    by_client: BTreeMap<Participant, u32>,
    bytes: Arc<AtomicU64>,
}

impl Requests {
    /// The subscriptions of each viewer.
    fn subscriptions(&self) -> impl Iterator<Item = u32> {
        self.by_client.range(..Participant::Publisher(0)).map(|(_, count)| *count)
    }
}

/// A client's role in a namespace, with the number of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// The client subscribes to the namespace.
    Viewer(usize),
    /// The client announces the namespace.
    Publisher(usize),
}

/// A request that is counted until this is dropped.
#[derive(Debug)]
pub struct Counted {
    traffic: Arc<Traffic>,
    key: (Namespace, Name),
    participant: Participant,
    /// The byte counter for the request's namespace and relay.
    pub bytes: Arc<AtomicU64>,
}

impl Traffic {
    /// Counts a request that a relay has accepted.
    pub fn count(self: &Arc<Self>, namespace: &Namespace, relay: &Name, participant: Participant) -> Counted {
        let key = (namespace.clone(), relay.clone());
        let mut open = lock(&self.open);
        let requests = open.entry(key.clone()).or_default();
        *requests.by_client.entry(participant).or_default() += 1;
        Counted { traffic: Arc::clone(self), key, participant, bytes: Arc::clone(&requests.bytes) }
    }

    /// The namespaces with the most subscriptions.
    pub(super) fn namespaces(&self, reason: impl Fn(&Namespace, &Name) -> String) -> Vec<NamespaceLoad> {
        let open = lock(&self.open);
        let mut listed: Vec<_> =
            open.iter().filter(|((namespace, _), _)| namespace.as_str().len() <= NAMESPACE_BYTES_MAX).collect();
        listed.stable_sort_by_key(|(_, requests)| Reverse(requests.subscriptions().sum::<u32>()));
        let loads = listed.into_iter().take(NAMESPACES_REPORTED_MAX).map(|((namespace, relay), requests)| {
            let viewers = requests.subscriptions().count() as u32;
            NamespaceLoad {
                namespace: namespace.clone(),
                relay: relay.clone(),
                reason: reason(namespace, relay),
                viewers,
                subscriptions: requests.subscriptions().sum(),
                publishers: requests.by_client.len() as u32 - viewers,
                bytes: requests.bytes.load(Relaxed),
            }
        });
        loads.collect()
    }

    pub(super) fn totals(&self) -> Totals {
        Totals {
            clients: self.clients.load(Relaxed),
            subscriptions: lock(&self.open).values().flat_map(Requests::subscriptions).map(u64::from).sum(),
            bytes: self.bytes.load(Relaxed),
            moves: self.moves.load(Relaxed),
            refusals: self.refusals.load(Relaxed),
            redirects: self.redirects.load(Relaxed),
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut open = lock(&self.traffic.open);
        let Some(requests) = open.get_mut(&self.key) else { return };
        if let Some(count) = requests.by_client.remove(&self.participant).filter(|count| *count > 1) {
            requests.by_client.insert(self.participant, count - 1);
        }
        if requests.by_client.is_empty() {
            open.remove(&self.key);
        }
    }
}
