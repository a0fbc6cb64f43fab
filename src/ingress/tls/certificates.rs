//! The certificates that this node shows to HTTP clients: those in its files, and those that the cluster has ordered.
//!
//! - `files`: which files there are; `table`: which certificate a client gets

mod files;
mod table;

use std::{
    collections::BTreeMap,
    sync::{Arc, RwLock},
    time::Duration,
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
    workload::secret::limits::KEY_RETRY_MAX,
};
use postroad_host::{
    config::http::Http,
    output::{errors::Failure, format::now},
    system::{
        certificate::{self, LOOK_INTERVAL, TlsAcceptor},
        signals,
    },
};
use postroad_runtime::locks::{read, write};
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep_until},
};

pub(crate) use self::table::Held;
use self::{files::Files, table::Table};

/// How soon the files are read again while `http.certificate` keeps the port closed.
const CLOSED_LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Checks the files as a start would.
pub(crate) fn check(config: &Http) -> Result<(), Failure> {
    let files = Files::of(config).read();
    files.obstacle().or_else(|| files.failures().next()).cloned().map_or(Ok(()), Err)
}

/// Gives each client the certificate of the name that it asks for.
#[derive(Debug)]
pub(crate) struct Certificates(RwLock<Result<Table, Failure>>);

impl Certificates {
    /// Reads the certificates, and returns the task that follows them from then on.
    pub(crate) fn start(config: &Http, node: &Arc<NodeHandle>) -> (Arc<Self>, JoinHandle<()>) {
        let has_proxy = config.trusted_proxies != TrustedSources::default();
        let without_tls = if has_proxy { Source::Proxy } else { Source::NoListener };
        let mut follower = Follower {
            node: Arc::clone(node),
            served: Arc::new(Self(RwLock::new(Ok(Table::default())))),
            files: Files::of(config).read(),
            ordered: BTreeMap::new(),
            without_tls: config.listen_tls.is_none().then_some(without_tls),
            accepts_plain: config.listen.is_some(),
        };
        follower.update();
        (Arc::clone(&follower.served), tokio::spawn(follower.run()))
    }

    /// Accepts TLS connections for these application protocols, unless the configuration keeps the port closed.
    pub(crate) fn acceptor(self: &Arc<Self>, protocols: &[&str]) -> Result<TlsAcceptor, Failure> {
        read(&self.0).as_ref().map_err(Failure::clone)?;
        let served = Arc::clone(self);
        certificate::acceptor(protocols, move |name| {
            read(&served.0).as_ref().ok()?.for_client(name, now()).map(|held| Arc::clone(&held.key))
        })
        .map_err(|error| Failure::refused("HTTP_CERTIFICATE", error.to_string()))
    }
}

/// Keeps the certificates in step with the files and the node's snapshot.
struct Follower {
    node: Arc<NodeHandle>,
    served: Arc<Certificates>,
    files: Files,
    /// The certificates from the cluster, each with the key that has decrypted it.
    ordered: BTreeMap<String, (SecretKeyId, Arc<Held>)>,
    /// What the node reports of each name, if it accepts no TLS.
    without_tls: Option<Source>,
    accepts_plain: bool,
}

impl Follower {
    async fn run(mut self) {
        let (context, mut reloads) = (Arc::clone(self.node.context()), signals::reloads());
        let mut looked = Instant::now();
        loop {
            let next_snapshot = context.next_snapshot();
            let pause = match (self.update(), self.files.obstacle()) {
                (_, Some(_)) => CLOSED_LOOK_INTERVAL,
                (false, None) => KEY_RETRY_MAX,
                (true, None) => LOOK_INTERVAL,
            };
            let look = (looked + pause).min(Instant::now() + self.until_expiry().unwrap_or(pause).min(pause));
            tokio::select! {
                biased;
                () = sleep_until(look), if self.without_tls.is_none() => {}
                Ok(()) = reloads.changed() => {}
                () = next_snapshot => continue,
            }
            let files = self.files.clone();
            if let Ok(files) = spawn_blocking(move || files.read()).await {
                self.files = files;
            }
            looked = Instant::now();
        }
    }

    /// The time until one of the reported certificates expires. Clients get the next best from then on, and the report
    /// must say so.
    fn until_expiry(&self) -> Option<Duration> {
        let (shown, now) = (self.node.components().certificates.shown().hosts, now());
        let ends = shown.into_values().filter_map(|shown| Some(shown.validity?.expires));
        ends.filter(|end| *end > now).min().map(|end| end.since(now))
    }

    /// Returns whether the node could open every certificate in its snapshot.
    fn update(&mut self) -> bool {
        let (snapshot, empty) = (self.node.context().snapshot(), CertificateView::default());
        let view = snapshot.as_ref().map_or(&empty, |held| &held.content.certificates);
        let is_complete = self.without_tls.is_some() || self.open(view);
        let ordered = self.ordered.values().map(|(_, held)| held);
        let (table, now) = (Table::new(self.files.fallback(), self.files.held().chain(ordered)), now());
        let shown = |host: &String| {
            let held = table.for_address(host, now).filter(|_| self.files.obstacle().is_none());
            let source = self.without_tls.or(held.map(|held| held.source)).unwrap_or(Source::Missing);
            (host.clone(), Shown { source, validity: held.map(|held| held.validity) })
        };
        let unusable = self.files.failures().take(REPORTED_FILES_MAX);
        let report = CertificateReport {
            hosts: view.hosts.keys().take(REPORTED_NAMES_MAX).map(shown).collect(),
            accepts_plain: self.accepts_plain,
            answers: None,
            unusable_files: unusable.map(|failure| cleaned(&failure.message, FAILURE_CHARS_MAX)).collect(),
        };
        // In this order, so that no status shows a certificate that clients do not get yet.
        *write(&self.served.0) = self.files.obstacle().cloned().map_or(Ok(table), Err);
        self.node.components().certificates.note_shown(report);
        is_complete
    }

    /// Decrypts the new certificates. Until the key of one has arrived, the previous certificate stays in use.
    fn open(&mut self, view: &CertificateView) -> bool {
        self.ordered.retain(|host, _| view.hosts.contains_key(host));
        let mut is_complete = true;
        for (host, sealed) in view.hosts.iter().filter_map(|(host, sealed)| Some((host, sealed.as_ref()?))) {
            if self.ordered.get(host).is_some_and(|(key, _)| *key == sealed.key) {
                continue;
            }
            match self.node.context().open(sealed).map(|pem| Held::ordered(host, pem.expose())) {
                Some(Ok(held)) => {
                    tracing::info!(%host, "the cluster's certificate is in use");
                    self.ordered.insert(host.clone(), (sealed.key, Arc::new(held)));
                }
                Some(Err(reason)) => tracing::warn!(%host, %reason, "the cluster's certificate is unusable"),
                None => is_complete = false,
            }
        }
        is_complete
    }
}
