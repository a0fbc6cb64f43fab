//! Checks that nodes can open the listeners of a change, before the change is made.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, stream};
use postroad_api::{
    endpoint,
    types::{ListenError, NewListeners},
};
use postroad_cluster::{
    address::{listen_address, listen_addresses, listeners_conflict},
    command::Action,
    id::{Name, NodeId},
    limits::{CALL_TIMEOUT, REASON_BYTES_MAX},
    printable::cleaned,
    state::ClusterState,
    workload::record::WorkloadSpec,
};
use postroad_host::{api::exchange, output::errors::Failure};
use serde_json::json;
use tokio::{
    net::TcpSocket,
    time::{Instant, sleep, timeout},
};

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) const ROUTES: &[Route] =
    &[serve(endpoint::LISTENERS_CHECK.pattern, &ApiState::listeners_check).open_to(OpenTo::ControlNodes)];

/// How many nodes are asked concurrently. A link may have every node as a consumer.
const CONCURRENT_NODES_MAX: usize = 64;

/// The time limit for all nodes together, so that unreachable nodes cannot make the command time out.
const CHECK_TIMEOUT: Duration = CALL_TIMEOUT;

/// How long a port may stay in use. The previous command may have removed a listener that is still closing.
const RELEASE_WAIT: Duration = Duration::from_millis(500);

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the addresses in `after` that are not in `before`. HTTP addresses are omitted, because they share the
/// ingress's listeners.
pub(super) fn new_addresses(
    before: &BTreeMap<NodeId, String>,
    after: &BTreeMap<NodeId, String>,
) -> Vec<(NodeId, NewListeners)> {
    let mut listeners = Vec::new();
    for (node, address) in after {
        if before.get(node) != Some(address) && listen_address(address).is_ok() {
            listeners.push((*node, NewListeners::Address(address.clone())));
        }
    }
    listeners
}

/// Returns the addresses that a workload gains with `spec`. There are none if the workload itself may hold such a port
/// until the change takes effect, because it adopts a container, gets a new definition, or moves to another port.
pub(super) fn new_workload_addresses(
    state: &ClusterState,
    name: &Name,
    spec: &WorkloadSpec,
    has_definition: bool,
    is_adoption: bool,
) -> Vec<(NodeId, NewListeners)> {
    match state.workloads.workloads.get(name) {
        None if is_adoption => Vec::new(),
        None => new_addresses(&BTreeMap::new(), &spec.consumers),
        Some(record) if has_definition || record.spec.port != spec.port => Vec::new(),
        Some(record) => new_addresses(&record.spec.consumers, &spec.consumers),
    }
}

/// Whether several nodes listen on this address, as they do for a floating IP address that only one host has at a time.
pub(super) fn is_shared(consumers: &BTreeMap<NodeId, String>, address: &str) -> bool {
    consumers.values().filter(|other| *other == address).count() > 1
}

impl ApiState {
    /// Fails if a node reports that it could not open a listener of `action`. `may_be_absent` selects the addresses that
    /// a host does not need to have yet. A node that does not respond is skipped, and opens its listener later.
    pub(super) async fn check_listeners(
        &self,
        state: &ClusterState,
        action: &Action,
        listeners: Vec<(NodeId, NewListeners)>,
        may_be_absent: impl Fn(&str) -> bool,
    ) -> Result<(), Failure> {
        let requests: Vec<_> = listeners.into_iter().map(|(node, wanted)| self.ask_to_bind(node, wanted)).collect();
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_NODES_MAX);
        let first_error = async {
            while let Some(response) = responses.next().await {
                if response.as_ref().is_some_and(|(_, _, error)| !error.is_absent || !may_be_absent(&error.address)) {
                    return response;
                }
            }
            None
        };
        let Ok(Some((node, wanted, error))) = timeout(CHECK_TIMEOUT, first_error).await else { return Ok(()) };
        // The cluster's own error is more specific, for example if another link has the address.
        self.rehearse(state, action.clone())?;
        let name = state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string());
        Err(listen_failure(&name, &wanted, &error))
    }

    async fn ask_to_bind(&self, node: NodeId, wanted: NewListeners) -> Option<(NodeId, NewListeners, ListenError)> {
        let path = endpoint::LISTENERS_CHECK.pattern.path_with("");
        let body = json!(wanted).to_string().into_bytes();
        let (status, body) = self.service().ok()?.act_with_body(node, path, body).await.ok()?;
        let error = serde_json::from_value(exchange::parse(status, &body).ok()?.data).ok()?;
        Some((node, wanted, error))
    }

    async fn listeners_check(&self, call: &ApiRequest) -> ApiResult {
        let addresses = match call.read(endpoint::LISTENERS_CHECK)? {
            NewListeners::Address(address) => listen_addresses(&address)?.collect(),
            NewListeners::Balancer(name) => self.node.components().balancer.unopened_ports(&name),
        };
        let deadline = Instant::now() + RELEASE_WAIT;
        loop {
            let error = self.try_to_bind(&addresses);
            if error.is_none() || Instant::now() >= deadline {
                return Ok(endpoint::LISTENERS_CHECK.answer(&error));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn try_to_bind(&self, addresses: &[SocketAddr]) -> Option<ListenError> {
        let snapshot = self.context().snapshot();
        let links = snapshot.iter().flat_map(|accepted| accepted.content.links.values());
        let own: Vec<SocketAddr> = links.filter_map(|link| listen_address(link.listen.as_ref()?).ok()).collect();
        // Either the change releases this node's own listener, or the cluster rejects the change.
        if addresses.iter().any(|address| own.iter().any(|own| listeners_conflict(*own, *address))) {
            return None;
        }
        for (index, address) in addresses.iter().enumerate() {
            let Err(error) = bind(*address) else { continue };
            let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
            // The second address of `localhost` is skipped on a host without IPv6.
            if index > 0 && address.is_ipv6() && address.ip().is_loopback() && !is_in_use {
                continue;
            }
            let is_absent = error.kind() == io::ErrorKind::AddrNotAvailable;
            return Some(ListenError { address: address.to_string(), reason: error.to_string(), is_absent });
        }
        None
    }
}

/// Binds without listening, so that no client can connect and no other program is locked out.
fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

fn listen_failure(node: &str, wanted: &NewListeners, error: &ListenError) -> Failure {
    let address = cleaned(&error.address, REASON_BYTES_MAX);
    let reason = cleaned(&error.reason, REASON_BYTES_MAX);
    let remedy = match wanted {
        NewListeners::Address(_) => format!("Choose another address with --from {node}=ADDRESS:PORT"),
        NewListeners::Balancer(_) => {
            format!("Change the address in the balancer's file on {node} and reload that node")
        }
    };
    let hint = if error.is_absent {
        format!("{remedy}. To list the host's addresses, run this on {node}: ip address")
    } else {
        format!("{remedy}, or free the port. To see which program uses it, run this on {node}: ss -ltnp")
    };
    Failure::refused("LISTEN_FAILED", format!("{node} cannot listen on {address}: {reason}")).hint(hint)
}
