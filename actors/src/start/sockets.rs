//! Opens a node's sockets and the QUIC endpoints on them.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{id::Role, limits::FLOW_WAIT_SECONDS_MAX};
use postroad_transport::{
    endpoint::{Endpoint, EndpointOptions, transport},
    node_socket::{CircuitEvent, NodeSocket},
    switch::Switch,
    tls::Protocol,
};
use tokio::sync::mpsc;

use super::StartError;
use crate::{
    identity::{Credentials, NodeIdentity},
    ports::{FlooredClock, NodeSettings, Ports},
};

/// The inputs for opening the node's sockets.
pub(super) struct Sockets<'a> {
    pub(super) ports: &'a Ports,
    pub(super) settings: &'a NodeSettings,
    pub(super) clock: &'a Arc<FlooredClock>,
    pub(super) credentials: &'a Credentials,
    pub(super) identity: &'a NodeIdentity,
}

pub(super) type Listening = Option<(Arc<Endpoint>, Arc<Switch>)>;

pub(super) type Outbound = (Arc<NodeSocket>, mpsc::Receiver<CircuitEvent>, Endpoint);

impl Sockets<'_> {
    pub(super) fn outbound(&self) -> Result<Outbound, StartError> {
        let failed = |error: std::io::Error| StartError::Socket {
            what: format!("the outbound UDP socket on {}", self.settings.outbound),
            reason: error.to_string(),
        };
        let _entered = self.ports.io_runtime.enter();
        let udp = self.ports.network.udp_bind(self.settings.outbound).map_err(failed)?;
        let Ports { network, entropy, .. } = self.ports;
        let (socket, events) = NodeSocket::with_tcp(udp, Arc::clone(network), self.clock.clone(), Arc::clone(entropy));
        let circuits = Arc::clone(&socket);
        let options = EndpointOptions {
            transport_of: Some(Arc::new(move |address| {
                let key = circuits.circuit_of(address)?;
                let wait = Duration::from_secs(FLOW_WAIT_SECONDS_MAX);
                circuits.transport_config(key, wait).ok()
            })),
            ..self.options(vec![Protocol::Flow], b"outbound")
        };
        let endpoint = Endpoint::reading(self.settings.release.level, socket.clone(), options).map_err(failed)?;
        Ok((socket, events, endpoint))
    }

    /// Opens the listening endpoint of a relay or control node, and the relay's packet switch.
    pub(super) fn listening(&self) -> Result<Listening, StartError> {
        if !self.identity.roles.contains(&Role::Relay) {
            return Ok(None);
        }
        let failed = |error: std::io::Error| StartError::Socket {
            what: format!("the listening UDP socket on {}", self.settings.listen),
            reason: error.to_string(),
        };
        let _entered = self.ports.io_runtime.enter();
        let udp = self.ports.network.udp_bind(self.settings.listen).map_err(failed)?;
        let (switch, socket) = Switch::start_with_tcp(udp, Arc::clone(&self.ports.network), self.clock.clone());
        let protocols = if self.identity.roles.contains(&Role::Control) {
            vec![Protocol::Control, Protocol::Relay, Protocol::Join]
        } else {
            vec![Protocol::Relay, Protocol::Directory]
        };
        let endpoint = Endpoint::reading(self.settings.release.level, socket, self.options(protocols, b"listening"))
            .map_err(failed)?;
        Ok(Some((Arc::new(endpoint), Arc::new(switch))))
    }

    fn options(&self, protocols: Vec<Protocol>, purpose: &[u8]) -> EndpointOptions {
        EndpointOptions {
            clock: self.clock.clone(),
            entropy: Arc::clone(&self.ports.entropy),
            identity: self.credentials.identity.clone(),
            trust: self.credentials.trust.clone(),
            protocols,
            transport: transport::listener(),
            transport_of: None,
            secret: postroad_trust::sha256(&[b"postroad endpoint secret", &self.identity.reset_secret(), purpose]),
        }
    }
}
