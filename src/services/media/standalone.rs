//! Runs a standalone media balancer. It reads its table from a file and determines relay health on its own.

use std::{
    future::ready,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use data_encoding::HEXLOWER;
use postroad_actors::media::balancer::MediaHandle;
use postroad_cluster::media::{table::Table, view::BalancerReport};
use postroad_core::time::Clock;
use postroad_host::{
    api::admin::AdminListener,
    config::media::table,
    output::{
        errors::Failure,
        media::{mark_drained, metrics},
    },
    system::{
        certificate::{CertificateFiles, ServerCertificate},
        clock::{BootClock, no_clock},
        entropy::SystemEntropy,
        runtimes,
        signals::BalancerSignals,
    },
};
use postroad_runtime::locks::lock;
use postroad_trust::sha256;
use tokio::time::timeout;

use super::{expiry, server::MediaServer};

/// The longest time that the port stays closed while the first table is activated, which takes one actor turn.
const FIRST_TABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The options for starting a standalone media balancer.
#[derive(Debug)]
pub struct Options {
    /// The path of the table file.
    pub table: PathBuf,
    /// The port for clients.
    pub listen: SocketAddr,
    /// The certificate that clients are shown.
    pub certificate: CertificateFiles,
    /// The port for status and metrics.
    pub admin: Option<SocketAddr>,
}

/// Runs the balancer in the foreground until it receives a signal.
///
/// # Errors
/// Fails if the balancer cannot start or exits unexpectedly.
pub fn run(options: Options) -> Result<(), Failure> {
    runtimes::run_balancer(serve(options))
}

async fn serve(Options { table: file, listen, certificate, admin }: Options) -> Result<(), Failure> {
    let signals = BalancerSignals::new()?;
    let sessions = sessions_file(&file, listen);
    let table = table::load(&file)?;
    let certificate = follow(certificate)?;
    let clock: Arc<dyn Clock> = Arc::new(BootClock::start().map_err(no_clock)?);
    let started = MediaHandle::start_alone(Arc::clone(&clock), Arc::new(SystemEntropy)).await;
    let (handle, mut actors) = started
        .map_err(|error| Failure::failed("BALANCER_NOT_STARTED", format!("the balancer failed to start: {error}")))?;
    let balancer = Arc::new(Standalone { handle: Arc::clone(&handle), file, refused: Mutex::default() });
    balancer.load(table);
    let _ = timeout(FIRST_TABLE_TIMEOUT, first_table(&handle)).await;

    let server = MediaServer::start(Arc::clone(&handle), listen, Arc::clone(&certificate), &sessions, &clock)
        .map_err(|failure| failure.hint("Free the address, or choose another with --listen"))?;
    tokio::spawn(expiry::watch(handle, certificate));
    let admin = match admin {
        Some(address) => Arc::clone(&balancer).serve_admin(address).await?.to_string(),
        None => "none".to_owned(),
    };
    let listen = server.address().unwrap_or(listen);
    tracing::info!(%listen, %admin, version = env!("CARGO_PKG_VERSION"), "media balancer started");
    let result = signals.until_stopped(|| balancer.reload(), actors.ended()).await;
    tracing::info!("media balancer stopping");
    server.stop().await;
    actors.stop().await;
    result
}

/// Returns the path of the session file. A standalone balancer has no data directory, so the file is in the temporary
/// directory, with a name derived from the port and the table.
fn sessions_file(table: &Path, listen: SocketAddr) -> PathBuf {
    let name = sha256(&[listen.to_string().as_bytes(), table.as_os_str().as_encoded_bytes()]);
    std::env::temp_dir().join(format!("postroad-media-{}", HEXLOWER.encode(&name[..8])))
}

async fn first_table(balancer: &MediaHandle) {
    loop {
        let next = balancer.next_routing();
        if balancer.routing().table().is_some() {
            return;
        }
        next.await;
    }
}

/// Loads and watches the certificate. The error hint refers to flags, because there are no configuration keys here.
fn follow(files: CertificateFiles) -> Result<Arc<ServerCertificate>, Failure> {
    const HINT: &str =
        "--certificate must be a PEM certificate chain, leaf first, and --key must be its PEM private key";
    let unusable = files.unusable;
    ServerCertificate::follow(files)
        .map_err(|failure| if failure.code == unusable { failure.hint(HINT) } else { failure })
}

struct Standalone {
    handle: Arc<MediaHandle>,
    file: PathBuf,
    /// The first error in the file, if the last reload failed.
    refused: Mutex<Option<String>>,
}

impl Standalone {
    fn load(&self, table: Table) {
        let default = Table::default();
        let cluster_keys = [
            ("balancers", table.balancers != default.balancers),
            ("max_age_seconds", table.max_age_seconds != default.max_age_seconds),
            ("load_max_percent", table.load_max_percent != default.load_max_percent),
        ];
        for (key, _) in cluster_keys.into_iter().filter(|(_, is_set)| *is_set) {
            tracing::warn!("{key} has no effect without a cluster");
        }
        self.handle.load(table);
    }

    /// Reloads the table. An invalid file changes nothing (CA-2).
    fn reload(&self) {
        let loaded = table::load(&self.file).map(|table| self.load(table));
        match &loaded {
            Ok(()) => tracing::info!("media table reloaded"),
            Err(failure) => tracing::warn!("media table reload failed, keeping the previous table: {failure}"),
        }
        *lock(&self.refused) = loaded.err().and_then(|failure| failure.message.lines().next().map(str::to_owned));
    }

    fn report(&self) -> BalancerReport {
        let mut report = self.handle.report();
        mark_drained(&mut report, self.handle.routing().table());
        BalancerReport { refused_snapshot: lock(&self.refused).clone(), ..report }
    }

    /// Serves the admin port until the process exits, and returns its address.
    async fn serve_admin(self: Arc<Self>, address: SocketAddr) -> Result<SocketAddr, Failure> {
        let listener = AdminListener::bind(address, "--admin").await?;
        let address = listener.address();
        tokio::spawn(listener.serve(move || ready(Ok(self.report())), metrics));
        Ok(address)
    }
}
