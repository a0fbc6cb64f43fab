//! Sends the requests that check whether this node's HTTP addresses are online.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::LinkId,
    workload::{
        failing::FailureSymptom,
        ingress::HttpAddress,
        online::{self, ANSWERED_WITHIN, AddressCheck, REACHED_WITHIN, Verdict},
        request::ReplicaProtocol,
        route::{self, Route},
    },
};
use postroad_runtime::locks::lock;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{
    Routing,
    stream::{ReplicaStream, Tried},
};
use crate::{ports::sleep, workload::problems::describe_symptom};

/// The same limit that the ingress applies to a program's response head.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// How often a waiting request polls for the check result.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An address, with everything that is needed to check it.
#[derive(Clone, Debug)]
pub struct CheckedAddress {
    key: (LinkId, String),
    address: HttpAddress,
    protocol: ReplicaProtocol,
}

impl From<Route<'_>> for CheckedAddress {
    fn from(Route { view, address, .. }: Route<'_>) -> Self {
        Self { key: (view.own, address.url()), address: address.clone(), protocol: view.protocol }
    }
}

/// The check result for one of a node's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct AddressReport {
    pub address: String,
    /// The workload or link that owns the address.
    pub name: String,
    pub is_link: bool,
    pub is_checked: bool,
    /// Why it is offline.
    pub failure: Option<String>,
    /// Whether the address is moving from a link to this workload, and the link still gets its requests.
    pub is_moving: bool,
    /// Whether the program keeps failing the requests of this node's clients, which a check may not reveal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_program_failing: bool,
}

impl Routing {
    /// Returns the state of each of this node's addresses, and starts any checks that are due.
    #[doc(hidden)]
    pub fn check_addresses(self: &Arc<Self>) -> Vec<AddressReport> {
        let Some(accepted) = self.node.snapshot() else { return Vec::new() };
        let view = &accepted.content.workloads;
        let opened = self.http_opened();
        let failing = self.failing_addresses();
        let report = |route: Route<'_>| {
            let mut verdict = opened.clone();
            let mut is_moving = route::predecessor(view, route).is_some();
            if verdict == Some(Ok(())) && route.address.redirect.is_none() {
                let address = CheckedAddress::from(route);
                let mut known = lock(&self.checks.known);
                let check = known.entry(address.key.clone()).or_default();
                self.check_if_due(check, &address);
                verdict = check.verdict().cloned();
                is_moving = is_moving && check.decide_move(self.node.now()) != Some(true);
            }
            let url = route.address.url();
            let is_link = !route.view.own.leads_to_replica();
            let failing = failing.iter().find(|failing| {
                failing.name == *route.name && failing.is_link == is_link && failing.url.as_ref() == Some(&url)
            });
            // The check requests only one page, so it can pass while clients get errors.
            if let Some(failing) = failing {
                verdict = Some(Err(format!("it is failing for clients: {}", describe_symptom(failing))));
            }
            AddressReport {
                address: url,
                name: route.name.to_string(),
                is_link,
                is_checked: verdict.is_some(),
                failure: verdict.and_then(Result::err),
                is_moving,
                is_program_failing: failing.is_some_and(|failing| failing.symptom != FailureSymptom::Unreached),
            }
        };
        route::all(view).map(report).collect()
    }

    /// Whether an address that is moving from a link to a workload has switched to the workload. Waits at most
    /// [`REACHED_WITHIN`].
    #[doc(hidden)]
    pub async fn has_moved(self: &Arc<Self>, address: &CheckedAddress) -> bool {
        let decide = || {
            let mut known = lock(&self.checks.known);
            let check = known.entry(address.key.clone()).or_default();
            if !check.has_moved() {
                self.check_if_due(check, address);
            }
            check.decide_move(self.node.now())
        };
        loop {
            if let Some(has_moved) = decide() {
                return has_moved;
            }
            sleep(&*self.node.clock, POLL_INTERVAL).await;
        }
    }

    /// Completes once [`Self::has_moved`] is true. The caller bounds the wait.
    #[doc(hidden)]
    pub async fn until_moved(self: &Arc<Self>, address: &CheckedAddress) {
        while !self.has_moved(address).await {
            sleep(&*self.node.clock, POLL_INTERVAL).await;
        }
    }

    /// Forgets the addresses and the moves that the snapshot no longer has.
    pub(super) fn forget_checks(&self) {
        let mut known = lock(&self.checks.known);
        let Some(accepted) = self.node.snapshot() else { return };
        if known.is_empty() {
            return;
        }
        let view = &accepted.content.workloads;
        let mut before = std::mem::take(&mut *known);
        for route in route::all(view) {
            let Some((key, mut check)) = before.remove_entry(&(route.view.own, route.address.url())) else { continue };
            if route::predecessor(view, route).is_none() {
                check.forget_move();
            }
            known.insert(key, check);
        }
    }

    fn check_if_due(self: &Arc<Self>, check: &mut AddressCheck, address: &CheckedAddress) {
        if !check.ask(self.node.now()) {
            return;
        }
        let routing = Arc::clone(self);
        let address = address.clone();
        self.node.io_runtime.spawn(async move {
            let verdict = routing.check(&address).await;
            if let Some(check) = lock(&routing.checks.known).get_mut(&address.key) {
                check.end(routing.node.now(), verdict);
            }
        });
    }

    pub(super) async fn check(&self, CheckedAddress { key: (own, _), address, protocol }: &CheckedAddress) -> Verdict {
        let _turn = self.checks.turns.acquire().await;
        let clock = &*self.node.clock;
        let nobody = BTreeSet::new();
        let backend = Some(address.backend.id());
        let mut stream = tokio::select! {
            biased;
            stream = self.open_stream(*own, Tried::Last(&nobody), backend) => stream.map_err(|error| error.message)?,
            () = sleep(clock, REACHED_WITHIN) => {
                let what = if own.leads_to_replica() { "no replica was" } else { "the link's target was not" };
                return Err(format!("{what} reached within {} s", REACHED_WITHIN.as_secs()));
            }
        };
        let verdict = match protocol {
            // No request is sent, because the program would log HTTP/1.1 as an error. The replica's node has already
            // confirmed that the replica serves.
            ReplicaProtocol::H2c => Ok(()),
            ReplicaProtocol::Auto => tokio::select! {
                biased;
                verdict = send_check(&mut stream, address) => verdict.unwrap_or_else(|| Err("invalid response".into())),
                () = sleep(clock, ANSWERED_WITHIN) => {
                    return Err(format!("it did not respond within {} s", ANSWERED_WITHIN.as_secs()));
                }
            },
        };
        stream.close();
        verdict
    }
}

async fn send_check(stream: &mut ReplicaStream, address: &HttpAddress) -> Option<Verdict> {
    stream.write_all(online::request(address).as_bytes()).await.ok()?;
    let mut response = Vec::with_capacity(HEAD_BYTES_MAX);
    while response.len() < HEAD_BYTES_MAX && stream.read_buf(&mut response).await.ok()? > 0 {
        if let Some(verdict) = online::judge(&response) {
            return Some(verdict);
        }
    }
    None
}
