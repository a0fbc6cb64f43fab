//! The HTTP ingress: it accepts requests, and passes them on to the replicas of workloads and the targets of links
//! (AV-40 to AV-45).
//!
//! Start with `proxy`, which answers one request. [`HttpServer`] starts and stops the whole ingress.
//!
//! - `downstream` serves clients, `upstream` sends their requests to replicas, and `tls` has the certificates
//! - `proxy` joins the two sides for one request, and `tunnel` joins them after an upgrade such as a WebSocket
//! - `gate` decides whether a workload gets a request; `host` and `path` bring it into the form in which it is routed
//! - `headers` tells the replica about the client, and `access` writes the request's line in the log
//! - `pages` has the pages that visitors see while no replica serves
//! - `read_ahead` limits how much of an answer is buffered for a slow client
//! - `interim`, `spelling`, `http2_body`, `http2_frames` and `grpc` are the parts of HTTP that both sides use
//!
//! The actor `node/ingress` opens the ports and owns the tasks that accept. That actor and the loop that tries replicas
//! for a request are in `postroad_actors::workload::routing`, so that the simulation runs them too.
//!
//! The cluster's state says which workload gets which host names and paths. The ports and the files come from this
//! host's configuration. An error in them does not stop the node, because its links and replicas matter more.

mod access;
mod downstream;
mod gate;
mod grpc;
mod headers;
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
pub use self::tls::acme::SystemAcme;
use self::{
    downstream::{
        client::ClientPolicy,
        drain::{Grace, OpenConnections},
        listener::HttpListener,
        ports::HttpPorts,
    },
    proxy::Proxy,
    tls::certificates::{self, Follower},
};

/// How long the connections that are open when a reload begins may go on. New clients are served meanwhile, so only the
/// reload waits.
const RELOAD_GRACE: Grace = Grace { streams: Duration::from_secs(5), requests: Duration::from_secs(30) };

/// How long the connections that were accepted during [`RELOAD_GRACE`] may go on. It is short because new clients wait.
const PAUSE_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(5) };

/// How long connections may go on when the node stops. New clients are refused meanwhile, so this time adds to the
/// outage of a restart.
const STOP_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(10) };

/// Checks the configuration of the ingress and the files that it names, without opening a port.
///
/// # Errors
/// When a certificate or a page is unusable, or both ports are the same.
pub fn check(config: &Http) -> Result<(), Failure> {
    if config.listen.is_some() && config.listen == config.listen_tls {
        let message = "http.listen and http.listen_tls are the same address";
        return Err(Failure::failed("CONFIG_INVALID", message).hint("Give each its own port, as 80 and 443"));
    }
    pages::ErrorPages::read(config.error_pages.as_deref())?;
    certificates::check(config)
}

/// The ports that the configuration asks for: first the one without TLS, then the one with it.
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
        let wanted = configured_ports(config);
        let has_tls = config.listen_tls.is_some();
        let needs_acme = has_tls && config.certificates.is_none() && config.certificate.is_none();
        let addresses = wanted.iter().map(|port| port.address).collect();
        routing.ingress_setup.get_or_init(|| IngressSetup { listeners: addresses, needs_acme });
        let certificates = Follower::new(config, node);
        // A TLS port reports problems with its certificates itself. Without such a port, they are checked here.
        let mistake = if has_tls { None } else { certificates::check(config).err() };
        if let Some(failure) = &mistake {
            tracing::warn!(code = %failure.code, "{failure}");
        }
        let proxy = Arc::new(Proxy::new(config, node));
        let tls_port = redirect_port(config);
        let policy = Arc::new(ClientPolicy::new(config.limits, config.trusted_proxies.clone(), tls_port, config.logs));
        let open = Arc::new(OpenConnections::new());
        let balancers = &config.proxy_protocol_from;
        let mut listeners = Vec::new();
        for port in &wanted {
            listeners.push(HttpListener::new(*port, balancers, &certificates.served, &proxy, &policy, &open));
        }
        let ports = Arc::new(HttpPorts { listeners, certificates });
        let behavior = Listeners::new(&wanted, mistake.map(|failure| failure.message));
        if let Err(reason) = routing.start_ingress(behavior, ports.clone()) {
            tracing::error!(reason, "the ingress did not start");
        }
        Self { node: Arc::clone(node), ports, open, proxy }
    }

    /// Closes the ports, and lets the requests that are under way end.
    pub async fn stop(&self) {
        self.node.components().workload.routing.stop_ingress();
        for listener in &self.ports.listeners {
            listener.close();
        }
        self.open.close(STOP_GRACE).await;
        self.proxy.close_idle();
    }

    /// Lets the connections that are open at this moment end, while new clients are still served.
    pub async fn prepare_handover(&self) {
        self.open.renew(RELOAD_GRACE).await;
    }

    /// Leaves new clients in the backlog for the next worker, and lets the remaining connections end.
    pub async fn pause(&self) {
        self.open.close(PAUSE_GRACE).await;
        self.proxy.close_idle();
    }

    /// Undoes [`HttpServer::pause`].
    pub fn resume(&self) {
        self.open.reopen();
    }
}
