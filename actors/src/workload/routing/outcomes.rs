//! Records the outcome of each client's request or connection, and reports the addresses that keep failing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{BackendId, LinkId, Name},
    workload::{
        failing::{AddressHistory, Digest, FailingAddress, FailureSymptom, REPORTED_MAX},
        route::{self, Route},
    },
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;

use super::{
    Routing,
    checks::CheckedAddress,
    connect,
    http_route::{HttpRoute, address_digest},
    outcome_table::Key,
};

/// If a client disconnects sooner than this, its request does not count as a failure, because it was not slow.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// A guard for a client's request. If it is dropped without an outcome, the client has stopped waiting.
pub struct WatchedRequest<'a> {
    routing: &'a Arc<Routing>,
    /// `None` once the outcome is known.
    key: Option<Key>,
    page: Digest,
    began: MonotonicTime,
    /// What to record if the client stops waiting.
    if_abandoned: FailureSymptom,
}

impl<'a> WatchedRequest<'a> {
    /// `target` is the request's path and query.
    pub(super) fn new(routing: &'a Arc<Routing>, route: &HttpRoute, method: &str, target: &str) -> Self {
        let key = Some((route.own, Some(route.address)));
        let page = Digest::page(method, target);
        Self { routing, key, page, began: routing.node.now(), if_abandoned: FailureSymptom::Unreached }
    }

    /// Notes that the request has reached a replica, so that any further wait counts against the program.
    #[doc(hidden)]
    pub const fn reached_replica(&mut self) {
        self.if_abandoned = FailureSymptom::NoResponse;
    }

    /// Returns a function that records that the replica's response was truncated or stalled. It outlives this guard,
    /// because the body is sent later.
    #[doc(hidden)]
    pub fn truncation_recorder(&self) -> impl Fn() + Send + Unpin + use<> {
        let routing = Arc::clone(self.routing);
        let key = self.key;
        let page = self.page;
        move || {
            let Some(key) = key else { return };
            let now = routing.node.now();
            routing.outcomes.update(key, |history| history.truncated(now, page));
        }
    }

    pub fn responded(mut self, status: u16) {
        let Some(key) = self.key.take() else { return };
        let now = self.routing.node.now();
        self.routing.outcomes.update(key, |history| history.responded(self.began, now, self.page, status));
    }

    /// Records that the replica did not respond, or that none was reached.
    pub fn failed(mut self, symptom: FailureSymptom) {
        self.record_failure(symptom);
    }

    /// Records nothing, because the client is at fault.
    pub fn ignore(mut self) {
        self.key = None;
    }

    fn record_failure(&mut self, symptom: FailureSymptom) {
        let Some(key) = self.key.take() else { return };
        let now = self.routing.node.now();
        self.routing.outcomes.update(key, |history| history.failed(self.began, now, self.page, symptom));
    }
}

impl Drop for WatchedRequest<'_> {
    fn drop(&mut self) {
        if self.key.is_some() && self.routing.node.now().duration_since(self.began) >= ABANDONED_AFTER {
            self.record_failure(self.if_abandoned);
        }
    }
}

impl Routing {
    /// Records that a replica has not responded to a request within `DELAYED_AFTER`.
    pub(super) fn note_delay(&self, route: &HttpRoute) {
        let now = self.node.now();
        let key = (route.own, Some(route.address));
        self.outcomes.update(key, |history| history.delayed(now));
    }

    /// Records whether a connection that arrived at a TCP port at `began` has reached a replica.
    pub(super) fn note_connection(&self, own: LinkId, began: MonotonicTime, is_reached: bool) {
        let now = self.node.now();
        self.outcomes.update((own, None), |history| {
            if is_reached {
                history.served(now, Digest::default());
            } else {
                history.failed(began, now, Digest::default(), FailureSymptom::Unreached);
            }
        });
    }

    /// Returns the addresses that are failing for their clients, and starts the checks that are due.
    pub(in crate::workload) fn failing_addresses(self: &Arc<Self>) -> Vec<FailingAddress> {
        let Some(accepted) = self.node.snapshot() else { return Vec::new() };
        let now = self.node.now();
        let mut routes = BTreeMap::new();
        if lock(&self.outcomes.0).keys().any(|(_, url)| url.is_some()) {
            for route in route::all(&accepted.content.workloads) {
                routes.insert((route.view.own, Some(address_digest(route.address))), route);
            }
        }
        let mut suspects = Vec::new();
        lock(&self.outcomes.0).retain(|key, history| {
            if history.has_failures(now) {
                suspects.push(*key);
            }
            routes.contains_key(key) || key.1.is_none() && history.has_failures(now)
        });

        let mut found = Vec::new();
        for key in suspects {
            let own = key.0;
            if own.leads_to_replica() && self.is_stopped(own) {
                self.outcomes.update(key, AddressHistory::clear);
            } else if let Some(route) = routes.get(&key) {
                self.check_suspect(key, *route);
                found.extend(self.describe_failure(key, route.name, Some(route.address.url())));
            } else if key.1.is_none() {
                found.extend(self.failing_port(own));
            }
        }
        found.truncate(REPORTED_MAX);
        found
    }

    fn failing_port(&self, own: LinkId) -> Option<FailingAddress> {
        let link = self.links.own_link(own).filter(|link| link.has_port)?;
        let now = self.node.now();
        let has_path = connect::first_choice(self, own, &link.name, BackendId::MAIN, now).is_some();
        if has_path && self.places.get(own).waiting == 0 {
            self.outcomes.update((own, None), |history| history.found_path(now));
        }
        self.describe_failure((own, None), &link.name, None)
    }

    fn describe_failure(&self, key: Key, name: &Name, url: Option<String>) -> Option<FailingAddress> {
        let now = self.node.now();
        let (failing, waited) =
            lock(&self.outcomes.0).get(&key).map(|history| (history.failing(now), history.last_wait()))?;
        let (age, symptom) = failing?;
        let is_link = !key.0.leads_to_replica();
        Some(FailingAddress {
            name: name.clone(),
            is_link,
            url,
            seconds: age.as_secs(),
            symptom,
            waited_seconds: waited.as_secs(),
        })
    }

    fn check_suspect(self: &Arc<Self>, key: Key, route: Route<'_>) {
        let now = self.node.now();
        if !lock(&self.outcomes.0).get_mut(&key).is_some_and(|history| history.starts_check(now)) {
            return;
        }
        let routing = Arc::clone(self);
        let address = CheckedAddress::from(route);
        self.node.io_runtime.spawn(async move {
            let has_passed = routing.check(&address).await.is_ok();
            let now = routing.node.now();
            routing.outcomes.update(key, |history| history.checked(now, has_passed));
        });
    }
}
