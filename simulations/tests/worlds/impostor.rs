//! Impersonates a crashed control node, using that node's keys and responses supplied by the test.

use std::sync::Arc;

use postroad_actors::context::NodeContext;
use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::NodeId,
};
use postroad_transport::{
    endpoint::{Endpoint, EndpointOptions, InboundPeer, transport},
    network::Network,
    switch::Switch,
    tls::Protocol,
};

/// Responds to every node that dials the control node's address.
pub(crate) async fn impersonate<A, F>(stolen: Arc<NodeContext>, network: Arc<dyn Network>, response: A)
where
    A: Fn(NodeId, ControlRequest) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = ControlResponse> + Send + 'static,
{
    let udp = network.udp_bind(stolen.settings.listen).unwrap();
    let (_switch, socket) = Switch::start_with_tcp(udp, network, stolen.clock.clone());
    let options = EndpointOptions {
        clock: stolen.clock.clone(),
        entropy: Arc::clone(&stolen.entropy),
        identity: stolen.credentials.identity.clone(),
        trust: stolen.credentials.trust.clone(),
        protocols: vec![Protocol::Control],
        transport: transport::listener(),
        transport_of: None,
        secret: [7; 32],
    };
    let endpoint = Endpoint::new(socket, options).unwrap();
    while let Some(peer) = endpoint.accept().await {
        let InboundPeer::Peer(connection) = peer else { continue };
        let response = response.clone();
        let from = connection.node();
        tokio::spawn(async move { connection.serve(move |request| response(from, request)).await });
    }
}
