//! The inputs for starting a node: its ports (traits for I/O), its settings, and a clock that never goes below the time
//! floor.

use std::{
    collections::BTreeSet,
    fmt,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    address::targets::AllowedTargets,
    alert::notifier::Policy,
    balancer::proxy_header::TrustedSources,
    control::releases::Release,
    failure_domain::FailureDomain,
    limits::{
        CATCH_UP_MAX, CIRCUIT_PACKET_BYTES, CLOCK_OFF_MIN, GRACE_MAX, LANE_AFTER_BYTES, LEVEL_RAISE_WAIT, STORE_TIMEOUT,
    },
};
use postroad_core::{
    behavior::Behavior,
    level::Level,
    time::{Clock, Entropy, MonotonicTime, Timer, WallTime},
};
use postroad_raft::{Observer, Retention, Timeouts};
use postroad_runtime::{handle::Handle as ActorHandle, locks::lock};
use postroad_store::{Disk, KeyWrite, NodeStore, StoreError, TimeFloor, WriteMode};
use postroad_transport::network::Network;
use tokio::{runtime::Handle, sync::oneshot};

use self::{alert::AlertSender, handover::Handover, probe::ServerProbes, replica::ReplicaRunner};
pub use crate::deprecated::in_ports::*;

#[doc(hidden)]
pub mod acme;
pub mod alert;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod command;
mod containers;
#[doc(hidden)]
pub mod data;
#[doc(hidden)]
pub mod disks;
#[doc(hidden)]
pub mod dns;
pub mod driver;
pub mod engine;
pub mod fence;
#[doc(hidden)]
pub mod foreign;
pub mod handover;
mod leader_time;
pub mod links;
#[doc(hidden)]
pub mod one_off;
pub mod original;
mod output;
mod patience;
pub mod probe;
pub mod release;
pub mod replica;
pub mod resources;
mod secret;
#[doc(hidden)]
pub mod services;

/// The ports of one node.
#[derive(Clone, Debug)]
pub struct Ports {
    pub clock: Arc<dyn Clock>,
    /// Random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// How the databases are written.
    pub writing: WriteMode,
    /// Sockets.
    pub network: Arc<dyn Network>,
    /// How servers are probed.
    pub server_probes: Arc<dyn ServerProbes>,
    /// Sends alert notifications.
    pub alert_sender: Arc<dyn AlertSender>,
    /// Runs replicas of workloads, on hosts that do.
    pub replica_runner: Option<Arc<dyn ReplicaRunner>>,
    /// Passes connections from one worker of the node to the next.
    pub handover: Arc<dyn Handover>,
    /// Keeps and installs releases, on hosts that can.
    pub releases: Option<Arc<dyn release::ReleaseStore>>,
    /// The ACME client. A control node without one orders no certificates.
    #[doc(hidden)]
    pub acme: Option<Arc<dyn acme::AcmeClient>>,
    /// The runtime for packets and flows. It is separate from the actors' runtime, so that a slow actor does not delay
    /// traffic.
    pub io_runtime: Handle,
    /// Differs for each boot of the host, so that monotonic times of two boots are not compared.
    pub boot_id: u64,
}

/// The node's own settings, from its configuration.
#[derive(Clone)]
pub struct NodeSettings {
    /// Where control nodes and relays listen.
    pub listen: SocketAddr,
    /// The local address of outgoing connections.
    pub outbound: SocketAddr,
    /// The failure domain that the node is in.
    pub domain: FailureDomain,
    /// The `host:port` at which other nodes reach it; needed by control nodes and relays.
    pub advertised: Option<String>,
    /// The timeouts of the Raft group.
    pub timeouts: Timeouts,
    /// How much of the log is kept.
    pub retention: Retention,
    /// Observes the Raft group, for the simulation's checks.
    pub observer: Option<Arc<dyn Observer>>,
    /// Measures the relay's remaining capacity. Without it, the relay rejects nothing under load.
    pub resources: Option<Arc<dyn resources::ResourceMeter>>,
    /// Measures the node's disks. Without it, a full disk is reported only after a write has failed.
    #[doc(hidden)]
    pub disks: Option<Arc<dyn disks::DiskMeter>>,
    /// The host's DNS integration. Without it, the node neither probes nor judges ingress nodes.
    #[doc(hidden)]
    pub dns: Option<Arc<dyn dns::DnsHost>>,
    /// Relays that this node never dials; for tests.
    pub blocked_relays: BTreeSet<String>,
    /// The largest QUIC packet that this node's circuits send, in bytes without our header; for tests.
    pub packet_bytes_max: u32,
    /// How many bytes a flow must send within a second to get a lane. For tests.
    pub lane_after_bytes: u64,
    /// Sources whose connections to a link's listener must begin with a PROXY header (DB-30).
    pub proxy_protocol_from: TrustedSources,
    /// The targets that links may reach through this node.
    pub allowed_targets: AllowedTargets,
    /// Whether the node rejects every cluster request that would touch its host (RP-47).
    pub is_protected: bool,
    /// The alert thresholds.
    pub alerts: Policy,
    /// The release that the node announces. It reads no format level above this release's level.
    pub release: Release,
    /// How long every node must support the next format level before this node, as the leader, raises the level.
    pub level_raise_wait: Duration,
}

impl fmt::Debug for NodeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSettings")
            .field("listen", &self.listen)
            .field("outbound", &self.outbound)
            .field("advertised", &self.advertised)
            .field("domain", &self.domain)
            .finish_non_exhaustive()
    }
}

impl NodeSettings {
    /// The default settings.
    #[must_use]
    pub fn new(listen: SocketAddr, outbound: SocketAddr) -> Self {
        Self {
            listen,
            outbound,
            domain: FailureDomain::default(),
            advertised: None,
            timeouts: Timeouts::default(),
            retention: Retention::default(),
            observer: None,
            resources: None,
            disks: None,
            dns: None,
            blocked_relays: BTreeSet::new(),
            packet_bytes_max: CIRCUIT_PACKET_BYTES,
            lane_after_bytes: LANE_AFTER_BYTES,
            proxy_protocol_from: TrustedSources::default(),
            allowed_targets: AllowedTargets::default(),
            is_protected: false,
            alerts: Policy::default(),
            release: Release::first_at(Level::NEWEST),
            level_raise_wait: LEVEL_RAISE_WAIT,
        }
    }
}

/// A clock whose wall time never goes below the time floor, the latest time that is known to have passed.
pub struct FlooredClock {
    inner: Arc<dyn Clock>,
    boot_id: u64,
    floor: Mutex<TimeFloor>,
    /// How far the host's clock is ahead of the leader's time, in milliseconds, as last measured.
    host_ahead_ms: AtomicI64,
    /// Like `host_ahead_ms`, for this clock.
    own_ahead_ms: AtomicI64,
    leader_time: Mutex<leader_time::LeaderTime>,
    pub(crate) patience: Arc<patience::Patience>,
}

impl fmt::Debug for FlooredClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FlooredClock({:?})", self.inner)
    }
}

impl FlooredClock {
    /// Wraps the clock of `ports` with the time floor from `store`.
    pub fn new(ports: &Ports, store: &NodeStore) -> Result<Self, StoreError> {
        let floor = Mutex::new(TimeFloor::load(store)?);
        let clock = Arc::clone(&ports.clock);
        Ok(Self {
            patience: patience::Patience::new(Arc::clone(&clock)),
            inner: clock,
            boot_id: ports.boot_id,
            floor,
            host_ahead_ms: AtomicI64::new(0),
            own_ahead_ms: AtomicI64::new(0),
            leader_time: Mutex::default(),
        })
    }

    /// Differs for each boot of the host.
    pub(crate) const fn boot_id(&self) -> u64 {
        self.boot_id
    }

    /// Raises the floor to the issue time of a verified, signed message.
    pub fn accept_issue_time(&self, issued: WallTime) {
        lock(&self.floor).accept_issue_time(issued);
    }

    /// How far this clock is ahead of the host's clock because it has seen a later time.
    pub fn ahead(&self) -> Duration {
        self.wall().since(self.inner.wall())
    }

    /// Measures how far the host's clock and this clock are ahead of the leader's time. `sent_at` is the leader's time
    /// in a message that just arrived and was in transit for at most `age_max`, unless a node was frozen.
    pub(crate) fn compare(&self, sent_at: WallTime, age_max: Duration) {
        let latest = lock(&self.leader_time).bound(self.inner.now(), sent_at.after(age_max));
        for (wall, measured) in [(self.inner.wall(), &self.host_ahead_ms), (self.wall(), &self.own_ahead_ms)] {
            let ahead_max = wall.0.cast_signed().saturating_sub(sent_at.0.cast_signed());
            let ahead_min =
                ahead_max.saturating_sub((latest.since(sent_at).as_millis() as u64).try_into().unwrap_or(i64::MAX));
            // The last measurement is kept if it lies in the possible range, and otherwise moves to the nearer bound.
            let narrowed = |ahead: i64| Some(ahead.clamp(ahead_min, ahead_max));
            let _ = measured.try_update(Ordering::Relaxed, Ordering::Relaxed, narrowed);
        }
    }

    /// How far this clock is known to be ahead of the leader's time. Less than [`CLOCK_OFF_MIN`] counts as zero.
    pub(crate) fn ahead_of_leader(&self) -> Duration {
        let ahead = Duration::from_millis(self.own_ahead_ms.load(Ordering::Relaxed).try_into().unwrap_or(0));
        if ahead < CLOCK_OFF_MIN { Duration::ZERO } else { ahead }
    }

    /// The host's clock, which may have been set to any time.
    pub(crate) fn host_offset(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.inner)
    }

    /// Continues from a time that the cluster has confirmed.
    pub(crate) fn confirm(&self, wall: WallTime) {
        lock(&self.floor).confirm(self.inner.now(), wall);
    }

    /// How many seconds the host's clock is ahead of the leader's time, negative if it is behind. A difference below
    /// [`CLOCK_OFF_MIN`] counts as 0.
    pub fn host_ahead_seconds(&self) -> i64 {
        let ahead_ms = self.host_ahead_ms.load(Ordering::Relaxed);
        if Duration::from_millis(ahead_ms.unsigned_abs()) < CLOCK_OFF_MIN { 0 } else { ahead_ms / 1_000 }
    }

    /// Resets the floor, so that the host's clock is trusted again no matter how early it is.
    pub fn reset(&self, store: &NodeStore) -> Result<(), StoreError> {
        self.clear_floor();
        self.save(store)
    }

    /// Like [`Self::reset`], but only in memory.
    pub(crate) fn clear_floor(&self) {
        *lock(&self.floor) = TimeFloor::default();
    }

    /// Stores the floor.
    pub fn save(&self, store: &NodeStore) -> Result<(), StoreError> {
        store.write(vec![self.floor_write()])
    }

    /// Returns the write that stores the floor.
    pub(crate) fn floor_write(&self) -> KeyWrite {
        // Reading the clock raises the floor to the current time.
        let _ = self.wall();
        lock(&self.floor).put()
    }
}

impl Clock for FlooredClock {
    fn now(&self) -> MonotonicTime {
        self.inner.now()
    }

    fn wall(&self) -> WallTime {
        lock(&self.floor).trusted_wall_time(self.boot_id, self.inner.now(), self.inner.wall())
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        self.inner.sleep_until(deadline)
    }

    fn grace(&self) -> Duration {
        self.patience.grace()
    }

    fn note_wakeup(&self, late: Duration) {
        self.patience.note_wakeup(late);
    }

    fn was_just_paused(&self) -> bool {
        self.inner.was_just_paused()
    }

    fn timeout(&self, wait: Duration) -> Timer {
        self.patience.timeout(wait)
    }
}

/// Like [`ActorHandle::spawn_for_event`], for work that waits for another node. The timeout is extended while this node
/// is overloaded.
pub(crate) fn spawn_with_grace<B: Behavior, R: Send + 'static>(
    (me, clock): (&ActorHandle<B, R>, &dyn Clock),
    within: Duration,
    expired: B::Event,
    work: impl Future<Output = B::Event> + Send + 'static,
) {
    let timeout = clock.timeout(within);
    me.spawn_for_event(within + GRACE_MAX + CATCH_UP_MAX, expired.clone(), async move {
        tokio::select! {
            biased;
            event = work => event,
            () = timeout => expired,
        }
    });
}

/// Like [`NodeStore::write`], but does not block the runtime's thread while it waits for the disk.
pub(crate) async fn write_durably(
    store: &NodeStore,
    clock: &dyn Clock,
    writes: Vec<KeyWrite>,
) -> Result<(), StoreError> {
    let (sender, finished) = oneshot::channel();
    store.write_then(writes, Box::new(move |result| drop(sender.send(result))))?;
    tokio::select! {
        biased;
        Ok(result) = finished => result,
        () = sleep(clock, STORE_TIMEOUT) => Err(StoreError::Pending { file: "node.redb" }),
    }
}

/// Sleeps on `clock`.
pub(crate) fn sleep(clock: &dyn Clock, duration: Duration) -> Timer {
    clock.sleep_until(clock.now().saturating_add(duration))
}
