//! HTTP requests that this node passes on to the replicas of workloads and the targets of links (AV-40 to AV-45).
//!
//! - `downstream` serves clients, `upstream` sends their requests to replicas, and `tls` has the certificates
//! - `proxy` joins the two sides for one request, and `tunnel` does so after an upgrade
//! - `gate` decides whether a workload gets a request, by its `host` and its `path`
//! - `headers` tells the program about the client, and `access` writes the request's line in the log
//! - `pages` has what visitors see while nothing serves
//! - `read_ahead` bounds what waits for slow clients
//! - `interim`, `spelling`, `http2_body`, `http2_frames` and `grpc` are the parts of HTTP that both sides use
//!
//! The actor `node/ingress` opens the ports and owns the tasks that accept. It and the tries of a request are in
//! `postroad_actors::workload::routing`, where the simulation runs them too.
//!
//! The cluster has the addresses of requests, by the workload that gets them. Ports and files are this host's.
//! An error in them does not stop the node, because its links and replicas matter more.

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

/// For what is under way when a reload begins. New clients are served meanwhile, so only the reload waits.
const RELOAD_GRACE: Grace = Grace { streams: Duration::from_secs(5), requests: Duration::from_secs(30) };

/// For what has begun since. New clients wait meanwhile.
const PAUSE_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(5) };

/// For what is under way when the node stops. New clients are refused meanwhile, and a restart keeps them out for
/// longer.
const STOP_GRACE: Grace = Grace { streams: Duration::ZERO, requests: Duration::from_secs(10) };

/// Checks what a start would find out.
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

/// Accepts requests until it is stopped.
pub struct HttpServer {
    node: Arc<NodeHandle>,
    ports: Arc<HttpPorts>,
    open: Arc<OpenConnections>,
    proxy: Arc<Proxy>,
}

impl HttpServer {
    /// Opens the ports that are configured, as soon as each can be.
    pub fn start(config: &Http, node: &Arc<NodeHandle>) -> Self {
        let plain = config.listen.map(|address| Port { address, has_tls: false });
        let secure = config.listen_tls.map(|address| Port { address, has_tls: true });
        let wanted: Vec<Port> = plain.into_iter().chain(secure).collect();
        let needs_acme = secure.is_some() && config.certificates.is_none() && config.certificate.is_none();
        let setup = || IngressSetup { listeners: wanted.iter().map(|port| port.address).collect(), needs_acme };
        node.components().workload.routing.ingress_setup.get_or_init(setup);
        let certificates = Follower::new(config, node);
        // A TLS port reports what is wrong with its certificates. Without one, they are a mistake in themselves.
        let mistake = if secure.is_some() { None } else { certificates::check(config).err() };
        if let Some(failure) = &mistake {
            tracing::warn!(code = %failure.code, "{failure}");
        }
        let proxy = Arc::new(Proxy::new(config, node));
        let tls_port = config.redirect_port.unwrap_or_else(|| config.listen_tls.map_or(443, |listen| listen.port()));
        let policy = Arc::new(ClientPolicy::new(config.limits, config.trusted_proxies.clone(), tls_port, config.logs));
        let open = Arc::new(OpenConnections::new());
        let listener = |port: &Port| {
            HttpListener::new(*port, &config.proxy_protocol_from, &certificates.served, &proxy, &policy, &open)
        };
        let ports = Arc::new(HttpPorts { listeners: wanted.iter().map(listener).collect(), certificates });
        let listeners = Listeners::new(&wanted, mistake.map(|failure| failure.message));
        if let Err(reason) = node.components().workload.routing.start_ingress(listeners, ports.clone()) {
            tracing::error!(reason, "the ingress did not start");
        }
        Self { node: Arc::clone(node), ports, open, proxy }
    }

    /// Accepts nothing more, and lets requests end that are under way.
    pub async fn stop(&self) {
        self.node.components().workload.routing.stop_ingress();
        for listener in &self.ports.listeners {
            listener.close();
        }
        self.open.close(STOP_GRACE).await;
        self.proxy.close_idle();
    }

    /// Lets the connections end that are open now, while new clients are still served.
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
