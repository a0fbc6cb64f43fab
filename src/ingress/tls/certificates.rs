//! The certificates that this node presents to HTTP clients. They come from local files or were ordered by the cluster.
//!
//! - `files` loads the certificate files.
//! - `table` selects the certificate for a client.
//! - `temporary` provides a self-signed certificate during a name's first ACME challenge.

mod files;
mod table;
mod temporary;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, RwLock, Weak},
};

use postroad_actors::start::NodeHandle;
use postroad_cluster::{
    balancer::proxy_header::TrustedSources,
    certificate::{
        limits::{FAILURE_CHARS_MAX, REPORTED_FILES_MAX, REPORTED_NAMES_MAX},
        view::{CertificateReport, CertificateView, Shown, Source},
    },
    id::SecretKeyId,
    printable::cleaned,
    workload::listeners::Served,
};
use postroad_host::{
    config::http::Http,
    output::{errors::Failure, format::now},
    system::certificate::{self, CertifiedKey, TlsAcceptor},
};
use postroad_runtime::locks::{lock, read, write};
use tokio::task::spawn_blocking;

pub(crate) use self::table::LoadedCertificate;
use self::{files::Files, table::Table, temporary::TemporaryCertificate};

/// Validates the files in the same way as at startup.
pub(crate) fn check(config: &Http) -> Result<(), Failure> {
    let files = Files::from_config(config).read();
    files.blocking_error().or_else(|| files.failures().next()).cloned().map_or(Ok(()), Err)
}

/// Selects each client's certificate by the server name that it requests.
#[derive(Debug)]
pub(crate) struct Certificates {
    table: RwLock<Result<Table, Failure>>,
    temporary: TemporaryCertificate,
    node: Weak<NodeHandle>,
}

impl Certificates {
    /// Returns a TLS acceptor for these ALPN protocols. Fails if a configuration error keeps the port closed.
    pub(crate) fn acceptor(self: &Arc<Self>, protocols: &[&str]) -> Result<TlsAcceptor, Failure> {
        read(&self.table).as_ref().map_err(Failure::clone)?;
        let served = Arc::clone(self);
        certificate::acceptor(protocols, move |name| served.for_client(name))
            .map_err(|error| Failure::refused("HTTP_CERTIFICATE", error.to_string()))
    }

    fn for_client(&self, requested: Option<&str>) -> Option<Arc<CertifiedKey>> {
        if let Some(loaded) = read(&self.table).as_ref().ok()?.for_client(requested, now()) {
            return Some(Arc::clone(&loaded.key));
        }
        // Read the snapshot directly, because the node may confirm a challenge before the table is next updated.
        let snapshot = self.node.upgrade()?.context().snapshot()?;
        self.temporary.for_client(requested, snapshot.content.certificates.order.as_deref()?)
    }
}

/// Keeps the served certificates in sync with the files and the node's snapshot. The ingress actor triggers each
/// update.
pub(crate) struct CertificateWatcher {
    node: Arc<NodeHandle>,
    pub(crate) served: Arc<Certificates>,
    files: Mutex<Files>,
    /// The certificates from the cluster, each with the id of the key that decrypted it.
    ordered: Mutex<BTreeMap<String, (SecretKeyId, Arc<LoadedCertificate>)>>,
    /// The source to report for every name if this node has no TLS listener.
    without_tls: Option<Source>,
    accepts_plain: bool,
}

impl CertificateWatcher {
    /// Loads the certificates immediately, so that they are available for the first client and the first report.
    pub(crate) fn new(config: &Http, node: &Arc<NodeHandle>) -> Arc<Self> {
        let has_proxy = config.trusted_proxies != TrustedSources::default();
        let without_tls = if has_proxy { Source::Proxy } else { Source::NoListener };
        let follower = Self {
            node: Arc::clone(node),
            served: Arc::new(Certificates {
                table: RwLock::new(Ok(Table::default())),
                temporary: TemporaryCertificate::default(),
                node: Arc::downgrade(node),
            }),
            files: Mutex::new(Files::from_config(config).read()),
            ordered: Mutex::default(),
            without_tls: config.listen_tls.is_none().then_some(without_tls),
            accepts_plain: config.listen.is_some(),
        };
        follower.serve();
        Arc::new(follower)
    }

    pub(crate) async fn read_files(self: Arc<Self>) {
        let files = lock(&self.files).clone();
        if let Ok(files) = spawn_blocking(move || files.read()).await {
            *lock(&self.files) = files;
        }
    }

    /// Starts serving the certificates from the last file scan and the current snapshot, and reports them.
    pub(crate) fn serve(&self) -> Served {
        let snapshot = self.node.context().snapshot();
        let empty = CertificateView::default();
        let view = snapshot.as_ref().map_or(&empty, |loaded| &loaded.content.certificates);
        let is_complete = self.without_tls.is_some() || self.open(view);
        let files = lock(&self.files);
        let ordered = lock(&self.ordered);
        let ordered = ordered.values().map(|(_, loaded)| loaded);
        let table = Table::new(files.fallback(), files.loaded().chain(ordered));
        let now = now();
        let shown = |host: &String| {
            let loaded = table.for_address(host, now).filter(|_| files.blocking_error().is_none());
            let source = self.without_tls.or(loaded.map(|loaded| loaded.source)).unwrap_or(Source::Missing);
            (host.clone(), Shown { source, validity: loaded.map(|loaded| loaded.validity) })
        };
        let unusable = files.failures().take(REPORTED_FILES_MAX);
        let report = CertificateReport {
            hosts: view.hosts.keys().take(REPORTED_NAMES_MAX).map(shown).collect(),
            accepts_plain: self.accepts_plain,
            answers: None,
            unusable_files: unusable.map(|failure| cleaned(&failure.message, FAILURE_CHARS_MAX)).collect(),
        };
        let ends = report.hosts.values().filter_map(|shown| Some(shown.validity?.expires));
        let expires_in = ends.filter(|end| *end > now).min().map(|end| end.since(now));
        // The order matters. The status must not show a certificate before clients receive it.
        *write(&self.served.table) = files.blocking_error().cloned().map_or(Ok(table), Err);
        self.node.components().certificates.note_shown(report);
        Served { is_blocked: files.blocking_error().is_some(), lacks_key: !is_complete, expires_in }
    }

    /// Decrypts new certificates. Until a certificate's decryption key arrives, the previous certificate stays in use.
    /// Returns whether all keys were available.
    fn open(&self, view: &CertificateView) -> bool {
        let mut ordered = lock(&self.ordered);
        ordered.retain(|host, _| view.hosts.contains_key(host));
        let mut is_complete = true;
        for (host, sealed) in view.hosts.iter().filter_map(|(host, sealed)| Some((host, sealed.as_ref()?))) {
            if ordered.get(host).is_some_and(|(key, _)| *key == sealed.key) {
                continue;
            }
            match self.node.context().open(sealed).map(|pem| LoadedCertificate::ordered(host, pem.expose())) {
                Some(Ok(loaded)) => {
                    tracing::info!(%host, "loaded the cluster's certificate");
                    ordered.insert(host.clone(), (sealed.key, Arc::new(loaded)));
                }
                Some(Err(reason)) => tracing::warn!(%host, %reason, "the cluster's certificate is unusable"),
                None => is_complete = false,
            }
        }
        is_complete
    }
}
