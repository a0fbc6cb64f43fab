//! The HTTP ingress, a reverse proxy that forwards requests to workload replicas and link targets (AV-40 to AV-45).
//!
//! Start with `proxy`, which handles one request. [`HttpServer`] starts and stops the ingress.
//!
//! - `downstream` serves clients, `upstream` sends their requests to replicas, and `tls` manages certificates.
//! - `proxy` connects the two sides for one request, and `tunnel` connects them after an upgrade such as a WebSocket.
//! - `gate` decides whether a request reaches a workload. `host` and `path` normalize the request for routing.
//! - `headers` tells the replica about the client, and `access` writes the access log.
//! - `pages` holds the error pages that clients see when no replica is available.
//! - `read_ahead` limits how much of a response is buffered for a slow client, and `held_bytes` counts buffered
//!   uploads.
//! - `client_watch` notices clients that pass a firewall that blocks the other nodes.
//! - `interim`, `spelling`, `http2_body`, `http2_frames` and `grpc` are HTTP helpers that both sides use.
//!
//! The actor `node/ingress` opens the ports and owns the accept tasks. That actor and the retry loop over replicas are
//! in `postroad_actors::workload::routing`, so that the simulation runs them too.
//!
//! The cluster state maps host names and paths to workloads. Ports and files come from the host's configuration. An
//! error in them does not stop the node, because its links and replicas are more important.

mod access;
mod client_watch;
mod downstream;
mod gate;
mod grpc;
mod headers;
mod held_bytes;
mod host;
mod http2_body;
mod http2_frames;
mod interim;
mod pages;
mod path;
mod proxy;
mod read_ahead;
mod spelling;
mod tls;
mod tunnel;
mod upstream;

use std::{sync::Arc, time::Duration};

use postroad_actors::{start::NodeHandle, workload::routing::IngressSetup};
use postroad_cluster::workload::listeners::{Listeners, Port};
use postroad_host::{config::http::Http, output::errors::Failure};

#[doc(hidden)]
pub use self::{client_watch::watch_for_client, tls::acme::SystemAcme};
use self::{
    downstream::{
        client::ClientPolicy,
        drain::{Grace, OpenConnections},
        listener::HttpListener,
        ports::HttpPorts,
        slots::Load,
    },
    proxy::Proxy,
    tls::certificates::{self, CertificateWatcher},
};

/// The grace period for connections that are open when a reload starts. New clients are served in the meantime, so only
/// the reload waits.
const RELOAD_GRACE: Grace = Grace { streams: Duration::from_secs(5), requests: Duration::from_secs(30) };

/// The grace period for connections that were accepted during [`RELOAD_GRACE`]. It is short because new clients are
/// waiting.
const PAUSE_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(5) };

/// The grace period when the node stops. New connections are refused in the meantime, so this adds to the downtime of a
/// restart.
const STOP_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(10) };

/// Validates the ingress configuration and the files that it refers to, without opening a port.
///
/// # Errors
/// Fails if a certificate or an error page is unusable, or if both ports have the same address.
pub fn check(config: &Http) -> Result<(), Failure> {
    if config.listen.is_some() && config.listen == config.listen_tls {
        let message = "http.listen and http.listen_tls are the same address";
        return Err(
            Failure::failed("CONFIG_INVALID", message).hint("Use a different port for each, such as 80 and 443")
        );
    }
    pages::ErrorPages::read(config.error_pages.as_deref())?;
    certificates::check(config)
}

/// Returns the configured ports: first the plain port, then the TLS port.
fn configured_ports(config: &Http) -> Vec<Port> {
    let mut ports = Vec::new();
    if let Some(address) = config.listen {
        ports.push(Port { address, has_tls: false });
    }
    if let Some(address) = config.listen_tls {
        ports.push(Port { address, has_tls: true });
    }
    ports
}

/// The port to which clients are redirected for HTTPS.
fn redirect_port(config: &Http) -> u16 {
    if let Some(port) = config.redirect_port {
        return port;
    }
    config.listen_tls.map_or(443, |address| address.port())
}

/// The ingress of a node. It accepts requests until it is stopped.
pub struct HttpServer {
    node: Arc<NodeHandle>,
    ports: Arc<HttpPorts>,
    open: Arc<OpenConnections>,
    proxy: Arc<Proxy>,
}

impl HttpServer {
    /// Starts the ingress. Each configured port is opened in the background, as soon as it can be.
    pub fn start(config: &Http, node: &Arc<NodeHandle>) -> Self {
        let routing = &node.components().workload.routing;
        let desired = configured_ports(config);
        let has_tls = config.listen_tls.is_some();
        let needs_acme = has_tls && config.certificates.is_none() && config.certificate.is_none();
        let addresses = desired.iter().map(|port| port.address).collect();
        routing.ingress_setup.get_or_init(|| IngressSetup { listeners: addresses, needs_acme });
        let certificates = CertificateWatcher::new(config, node);
        // A TLS port reports problems with its certificates itself. Without such a port, they are checked here.
        let config_error = if has_tls { None } else { certificates::check(config).err() };
        if let Some(failure) = &config_error {
            tracing::warn!(code = %failure.code, "{failure}");
        }
        let proxy = Arc::new(Proxy::new(config, node));
        let tls_port = redirect_port(config);
        let policy = Arc::new(ClientPolicy::new(config.limits, config.trusted_proxies.clone(), tls_port, config.logs));
        let open = Arc::new(OpenConnections::new());
        let balancers = &config.proxy_protocol_from;
        let mut listeners = Vec::new();
        for port in &desired {
            listeners.push(HttpListener::new(*port, balancers, &certificates.served, &proxy, &policy, &open));
        }
        let load = Load(listeners.iter().map(|listener| Arc::clone(&listener.slots)).collect());
        routing.ingress_load.get_or_init(|| Box::new(load));
        let ports = Arc::new(HttpPorts { listeners, certificates });
        let behavior = Listeners::new(&desired, config_error.map(|failure| failure.message));
        if let Err(reason) = routing.start_ingress(behavior, ports.clone()) {
            tracing::error!(reason, "the ingress failed to start");
        }
        Self { node: Arc::clone(node), ports, open, proxy }
    }

    /// Closes the ports and waits for in-flight requests to finish.
    pub async fn stop(&self) {
        self.node.components().workload.routing.stop_ingress();
        for listener in &self.ports.listeners {
            listener.close();
        }
        self.open.close(STOP_GRACE).await;
        self.proxy.close_idle();
    }

    /// Drains the currently open connections while continuing to serve new clients.
    pub async fn prepare_handover(&self) {
        self.open.renew(RELOAD_GRACE).await;
    }

    /// Leaves new clients in the backlog for the next worker, and drains the remaining connections.
    pub async fn pause(&self) {
        self.open.close(PAUSE_GRACE).await;
        self.proxy.close_idle();
    }

    /// Undoes [`HttpServer::pause`].
    pub fn resume(&self) {
        self.open.reopen();
    }
}
