//! The settings that a probe uses to connect to, log in to and query a database node.

use std::{fmt, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use postroad_cluster::balancer::database::settings::Engine;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::custom::Columns;

/// Trusted CA certificates.
pub type Authorities = Arc<[CertificateDer<'static>]>;

/// Whether probes use TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tls {
    /// Use TLS if the node offers it.
    Preferred,
    /// Always use TLS.
    Required {
        /// The CAs that sign the nodes' certificates. If `None`, certificates are not verified.
        ca: Option<Authorities>,
    },
    /// Never use TLS.
    Disabled,
}

/// The source of the monitoring account's password.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    None,
    /// In the configuration or the environment.
    Text(String),
    /// In a file, which is read again for each new connection.
    File(PathBuf),
}

/// The settings for querying Patroni.
#[derive(Clone, Debug)]
pub struct Patroni {
    /// The port of its REST API, at each node's own address.
    pub port: u16,
    /// Whether the operator set the port. Otherwise Patroni may not manage the database, or may use another port.
    pub is_configured: bool,
    /// The request timeout.
    pub timeout: Duration,
    pub tls: Tls,
}

/// How nodes are probed.
#[derive(Clone)]
pub struct ProbeSettings {
    pub engine: Engine,
    /// The monitoring account.
    pub user: String,
    pub password: Password,
    /// The database, in PostgreSQL.
    pub database: String,
    /// Whether TLS is used.
    pub tls: Tls,
    /// The source address of probe connections.
    pub source: Option<IpAddr>,
    /// Whether connections start with a PROXY header.
    pub proxy_protocol: bool,
    /// The query for the epoch, in MariaDB and MySQL.
    pub epoch_query: Option<String>,
    /// Whether a writable node may receive writes even though it replicates from another server.
    pub circular_replication: bool,
    /// The query of a custom engine.
    pub columns: Option<Columns>,
    /// The Patroni settings, unless Patroni is ignored.
    pub patroni: Option<Patroni>,
    /// The overall timeout of a probe.
    pub timeout: Duration,
}

impl fmt::Debug for ProbeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeSettings").field("engine", &self.engine).field("user", &self.user).finish_non_exhaustive()
    }
}
