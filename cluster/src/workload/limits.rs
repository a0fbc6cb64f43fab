//! The limits of workloads, each with its reason.

use core::time::Duration;

pub use crate::deprecated::in_workload_limits::*;

/// The maximum number of workloads in a cluster. With this limit, a node that runs all of them can still report on them
/// in one message.
pub const WORKLOADS_MAX: usize = 500;

/// The maximum number of workloads with a lease. For each of them, every spare node queries each voting relay once a
/// second, and the lease holder does so twice a second.
pub const LEASED_MAX: usize = 200;

/// The maximum total size of the addresses and nodes that all workloads list. This keeps the cluster state within one
/// message.
pub const ADDRESS_BYTES_OF_ALL_MAX: usize = 1 << 20;

/// The maximum number of replicas of one workload. This allows one replica on each server of a large fleet.
pub const REPLICAS_MAX: u32 = 500;

/// The maximum total number of replicas without a lease. The leader checks each of them every second.
pub const REPLICAS_OF_ALL_MAX: u32 = 2_000;

/// The maximum total number of replicas without a lease that other nodes connect to. Each relay's policy lists the
/// consumers of every such replica, and of two spares per workload.
pub const REPLICAS_REACHED_MAX: u32 = 200;

/// The maximum number of nodes that a workload without a lease can list. This allows a spare node for each replica.
pub const NODES_MAX: usize = 2 * REPLICAS_MAX as usize;

/// The default and minimum time for which a node must be unreachable before its replica is replaced. Nodes report every
/// 5 s.
pub const REPLACE_AFTER_SECONDS: u32 = 15;

/// The maximum configurable delay before the replica of an unreachable node is replaced.
pub const REPLACE_AFTER_SECONDS_MAX: u32 = 3_600;

/// The maximum drain time of a replica. This lets a rollout of many replicas finish within hours.
pub const DRAIN_SECONDS_MAX: u32 = 600;

/// The maximum size of a request body that the ingress buffers. The body uses that much disk space on the ingress node.
#[doc(hidden)]
pub const REQUEST_BUFFER_BYTES_MAX: u64 = 1 << 30;

/// The maximum delay before a workload fails back to its preferred node.
pub const FAILBACK_SECONDS_MAX: u32 = 3_600;

/// The minimum time between two failbacks of a workload. A node that keeps failing therefore causes at most four moves
/// an hour.
pub const FAILBACK_INTERVAL: Duration = Duration::from_mins(30);

/// The maximum number of workloads whose replicas are placed or replaced concurrently (AV-62). This prevents the loss
/// of a node from making all other nodes start programs at the same time.
pub const CHANGING_MAX: usize = 4;

/// How long a replica that fails to start counts against [`CHANGING_MAX`]. A broken program therefore does not block
/// the recovery of other workloads.
pub const CHANGING_FOR: Duration = Duration::from_secs(30);

/// How long a replica may fail to serve before it moves to another node, if other replicas are serving. Large programs
/// take minutes to start.
pub const FAILING_AFTER: Duration = Duration::from_mins(5);

/// The number of failures on one node after which a replica moves, if no replica is serving. It must also have been out
/// of service for [`UNSTARTABLE_AFTER`]. A strict replica moves after the same number of failures.
pub(super) const UNSTARTABLE_FAILURES: u32 = 3;

/// How long a repeatedly failing replica must be out of service before it moves, if no replica is serving. With the
/// default delays, a node has made five attempts by this time.
pub(super) const UNSTARTABLE_AFTER: Duration = Duration::from_secs(10);

/// How long a node is avoided for a program after that program failed to serve on it.
pub const FAILED_FOR: Duration = Duration::from_hours(1);

/// The default time for which a replica must stay healthy to prove its revision. Most bad versions fail sooner.
pub const PROVE_AFTER_SECONDS: u32 = 60;

/// The default trial period for the first replica of a restart. Most restarts change nothing, and an operator is
/// waiting for each.
#[doc(hidden)]
pub const RESTART_PROVE_AFTER_SECONDS: u32 = 10;

/// The maximum trial period. This lets a rollout finish within hours.
pub const PROVE_AFTER_SECONDS_MAX: u32 = 3_600;

/// The number of failed attempts after which a rollout or its rollback is aborted (AV-24).
pub const ROLLOUT_ATTEMPTS_MAX: usize = 3;

/// How long a rollout may make no progress before it is aborted (AV-24). This is in addition to the time that its
/// settings allow for replacing and proving one replica.
pub const ROLLOUT_STALLS_AFTER: Duration = Duration::from_mins(15);

/// The timeout of the `--before-rollout` command. It is long enough to index a large table, and keeps a command that
/// waits for a lock from blocking a deploy forever.
#[doc(hidden)]
pub const BEFORE_ROLLOUT_TIMEOUT: Duration = Duration::from_hours(1);

/// The maximum length of the `--before-rollout` command, in bytes. A longer command belongs in a script.
pub(super) const BEFORE_ROLLOUT_BYTES_MAX: usize = 1 << 10;

/// How long a strict replica must have been running before the `--before-rollout` command starts next to it. A replica
/// that cannot run has exited by then.
pub(super) const STEADY_RUNNER: Duration = Duration::from_secs(2);

/// The maximum number of failed replicas in one proposal by the leader. Each includes some output, and the proposal
/// must fit in a log entry.
pub const FAILURES_PROPOSED_MAX: usize = 64;

/// The maximum number of revisions, and of rollouts, that a workload keeps. Operators rarely roll back further.
pub const HISTORY_MAX: usize = 10;

/// The maximum number of a workload's backups whose revisions are recorded. This covers the nightly backups that
/// retention keeps.
#[doc(hidden)]
pub const RECORDED_BACKUPS_MAX: usize = 10;

/// The maximum total size of the revisions and rollouts of all workloads. This keeps the cluster state within one
/// message, and allows two revisions of each workload at [`SPEC_BYTES_OF_ALL_MAX`].
pub const HISTORY_BYTES_OF_ALL_MAX: usize = 5 * SPEC_BYTES_OF_ALL_MAX / 2;

/// The maximum number of entries in a workload's timeline, not counting deploys. It covers several incidents.
#[doc(hidden)]
pub const TIMELINE_ENTRIES_MAX: usize = 50;

/// The maximum total size of the timeline entries of all workloads. This keeps the cluster state within one message,
/// and allows about five entries for each of [`WORKLOADS_MAX`] workloads.
#[doc(hidden)]
pub const TIMELINE_BYTES_OF_ALL_MAX: usize = 256 << 10;

/// Failures of a node's replicas that are less than this far apart share one timeline entry, so that a crash loop does
/// not fill the timeline.
#[doc(hidden)]
pub const TIMELINE_REPEAT_WITHIN: Duration = Duration::from_mins(10);

/// The maximum number of observations for the timelines in one proposal. It keeps the log entry below 200 KiB.
#[doc(hidden)]
pub const OBSERVATIONS_PROPOSED_MAX: usize = 512;

/// How long a replica without a lease keeps running while its node's Postroad process is down. This is long enough for
/// an upgrade or a repair, and ensures that the replicas of a removed node eventually stop.
pub const OUTLIVES_NODE: Duration = Duration::from_mins(10);

/// How long the replicas of a removed node may still be running. The node may learn of its removal late or never, and
/// its replicas keep running after it stops.
pub const OUTLIVES_REMOVAL: Duration = OUTLIVES_NODE.saturating_add(Duration::from_mins(1));

/// The minimum lease that a holder requests before a reload. With fast failover, the replica then keeps running for 10
/// s without a worker. If the host dies during the reload, failover takes this long.
pub const RELOAD_LEASE: Duration = Duration::from_secs(15);

/// How long a reload waits for starting containers, stopping strict replicas, and commands in replicas. Most finish
/// sooner. Otherwise, the reload is deferred.
pub const RELOAD_WAIT: Duration = Duration::from_secs(10);

/// How long a stopping node waits for the open connections of its replicas. Most requests finish sooner, and pooled
/// connections never close.
pub const REQUESTS_WAIT: Duration = Duration::from_secs(5);

/// How often a node sends a heartbeat to the keeper of a replica without a lease.
pub const OUTLIVES_INTERVAL: Duration = Duration::from_mins(1);

/// How long a replica without a lease has to shut down when its node's process does not return.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The default timeout for a planned stop of a replica. It is long enough to save a few gigabytes.
pub const STOP_TIMEOUT_SECONDS: u32 = 30;

/// The default stop timeout of a single container without data, which is also Docker's default. Many images ignore the
/// stop signal, and requests wait for the entire timeout.
pub const CONTAINER_STOP_TIMEOUT_SECONDS: u32 = 10;

/// The maximum stop timeout of a workload. In strict mode, no other replica runs during the stop.
pub const STOP_TIMEOUT_SECONDS_MAX: u32 = 3_600;

/// How long a node keeps reporting that it killed a replica, after it is no longer allowed to run that workload.
pub const KILL_REPORTED_FOR: Duration = Duration::from_hours(1);

/// The maximum number of spare nodes of a workload with a lease. That many nodes rarely fail together, and each queries
/// all voting relays every second.
pub const CANDIDATES_MAX: usize = 8;

/// The minimum time between two automatic changes to a workload's spare nodes.
pub const CANDIDATES_INTERVAL: Duration = Duration::from_mins(1);

/// The maximum number of nodes whose programs connect to one workload. Each has a circuit to every node that may run
/// the workload.
pub const CONSUMERS_MAX: usize = 32;

/// The maximum number of HTTP addresses of one workload on one node. Each request is compared with all of them.
pub const HTTP_ADDRESSES_MAX: usize = 64;

/// The maximum length of a workload's HTTP address, in bytes. A host name has at most 253 bytes.
pub const HTTP_ADDRESS_BYTES_MAX: usize = 400;

/// The maximum length of a workload's health check path, in bytes. The path is sent to every node that may run the
/// workload.
pub const HEALTH_PATH_BYTES_MAX: usize = 200;

/// The maximum number of replicas that one HTTP request is tried on (AV-42).
pub const REQUEST_TRIES_MAX: u32 = 5;
/// How long an HTTP request is retried on other replicas. This keeps the client from waiting forever.
pub const REQUEST_TRIES_FOR: Duration = Duration::from_secs(10);

/// How long the ingress keeps an idle connection to a replica. Servers keep idle connections for at least 2 s, so a
/// request never races with their close. A stopping replica waits no longer than this for idle connections.
pub const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of idle connections from the ingress to one replica. Each uses a file descriptor in the replica.
pub const IDLE_CONNECTIONS_MAX: usize = 1_024;

/// The minimum number of relays that vote on a workload's lease. Three voters tolerate one failure.
pub const VOTERS_MIN: usize = 3;

/// The maximum number of relays that vote on a workload's lease. Five voters tolerate two failures.
pub const VOTERS_MAX: usize = 5;

/// The maximum size of a workload's command and environment. This is enough for a few certificates, and is half the
/// size of the largest API request.
pub const SPEC_BYTES_MAX: usize = 32 << 10;

/// The maximum total size of the commands and environments of all workloads. Every control node stores them.
pub const SPEC_BYTES_OF_ALL_MAX: usize = 1 << 20;

/// The maximum number of words in a workload's command.
pub const WORDS_MAX: usize = 1_000;

/// The maximum number of environment variables of a workload. Use a file if you need more.
pub const VARIABLES_MAX: usize = 1_000;

/// The maximum length of a replica's user or group name, in bytes. This matches `LOGIN_NAME_MAX` on Linux.
pub const ACCOUNT_BYTES_MAX: usize = 255;

/// The maximum length of the path of a replica's working directory or environment file, in bytes. Every revision stores
/// both paths.
pub const SETTING_PATH_BYTES_MAX: usize = 1_024;

/// The maximum number of services in a Compose project, and of containers in an adopted project. One keeper (the
/// watchdog process) supervises all of them.
pub const SERVICES_MAX: usize = 64;

/// The maximum length of a service, container or project name, in bytes. Compose combines two such names into a
/// container's name.
pub const SERVICE_BYTES_MAX: usize = 128;

/// The maximum length of an image name, in bytes. This allows 255 bytes for the repository, 128 for the tag, and a
/// digest.
pub const IMAGE_NAME_BYTES_MAX: usize = 512;

/// The number of spare nodes that keep the images of a workload without a lease. One spare takes over, and the second
/// covers the failure of the first.
pub const STANDBYS: usize = 2;

/// How often a spare queries the voters while there is no leader, and how long they have to respond. A replacement
/// starts about two rounds after it is due.
#[doc(hidden)]
pub const SPARE_ROUND: Duration = Duration::from_secs(1);

/// The number of rounds that a spare waits for each spare ahead of it. A claim takes one round, and its votes are
/// visible in the next.
pub(super) const SPARE_ROUNDS_APART: usize = 3;

/// The longest gap between two responses from a majority of the voters. After a longer gap, a spare restarts the timers
/// of all absent nodes, because a node may have returned in the meantime.
pub(super) const SPARE_ROUNDS_GAP: Duration = Duration::from_secs(5);

/// The number of additional nodes that are tried when spares fail to prepare. It keeps an entire fleet from pulling a
/// broken image.
pub const STANDBYS_UNREADY_MAX: usize = 6;

/// How long a change waits for the images of a node that it does not strictly need. Most pulls finish sooner.
pub const PREPARATION_WAIT: Duration = Duration::from_mins(2);

/// How long a replica that is not serving waits for its engine or its images before a prepared node takes over. An
/// engine restarts in less time (AV-33).
pub const ENGINE_WAIT: Duration = Duration::from_mins(1);

/// The maximum length of a `workload exec` command in the audit log, in bytes.
pub const EXEC_NOTE_BYTES_MAX: usize = 200;

/// The maximum number of links of one workload. Each link has a listener in each of the workload's containers.
pub const LINKS_OF_ONE_MAX: usize = 32;

/// The maximum number of node pairs that the links of all containers may connect, excluding spares. Every relay's
/// policy lists these pairs.
pub const LINKED_PAIRS_MAX: usize = 40_000;

/// The maximum number of a workload's hosts that serve its images to the other hosts. The same limit applies separately
/// to the nodes that pinned the images. Each such source has a circuit to every host.
pub const IMAGE_SOURCES_MAX: usize = 3;

/// The number of a workload's former hosts that keep its images after a drain. More are kept only while they are
/// drained. Each gets a new snapshot with every deploy.
pub const DRAINED_HOSTS_MAX: usize = 8;

/// The lower limits of format level 1. Control nodes of release 0.1.0 apply the same log, and reject larger values.
pub mod level_1 {
    /// The maximum number of workloads in a cluster.
    pub const WORKLOADS_MAX: usize = 100;
    /// The maximum number of replicas of one workload.
    pub const REPLICAS_MAX: u32 = 32;
    /// The maximum total number of replicas without a lease.
    pub const REPLICAS_OF_ALL_MAX: u32 = 200;
    /// The maximum number of nodes that a workload can list.
    pub const NODES_MAX: usize = 64;
    /// The maximum size of a workload's command and environment, in bytes.
    pub const SPEC_BYTES_MAX: usize = 8 << 10;
    /// The maximum combined number of command words, variable names and variable values.
    pub const SPEC_TEXTS_MAX: usize = 128;
    /// The maximum number of HTTP addresses of one workload on one node.
    pub const HTTP_ADDRESSES_MAX: usize = 8;
}

/// The minimum memory limit of a workload. No program runs with less memory.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The maximum length of the reason that a node reports for a stopped replica, in bytes.
pub const END_BYTES_MAX: usize = 200;

/// How often the leader checks whether a workload needs a change.
pub const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node's report on its workloads is considered current. After this time, three consecutive reports are
/// missing.
pub const REPORT_LASTS: Duration = Duration::from_secs(15);

/// A longer gap between two reports means that the node was unreachable. Nodes report every five seconds.
pub const REPORT_PAUSE: Duration = Duration::from_millis(7_500);

/// How long a voting relay or a spare node must be unreachable before it is replaced. A host that is being restarted or
/// updated returns sooner.
pub const REPLACED_AFTER: Duration = Duration::from_mins(10);

/// How long other nodes wait for the node that was chosen to start a replica, after the longest lease has expired.
pub const ONLY_NODE_WAITS: Duration = Duration::from_secs(5);

/// How long a relay is not chosen as a voter again after the lease holder failed to reach it. Each attempt leaves the
/// lease without a redundant vote for about a minute.
#[doc(hidden)]
pub const VOTER_RETRY_AFTER: Duration = Duration::from_hours(1);

/// The delay between two changes to a workload's voting relays, in addition to the longest lease.
pub const VOTERS_WAIT: Duration = Duration::from_secs(1);

/// The maximum size of one service's state in a report. A project can have [`SERVICES_MAX`] services.
#[doc(hidden)]
pub const SERVICE_STATE_BYTES_MAX: usize = 160;

/// The default interval between copies of a workload's data. Each copy pauses the replica, and a promotion loses the
/// writes from up to one interval.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS: u32 = 300;

/// The default limit on how long a copy may pause a replica. Requests and health checks can wait that long without
/// failing.
#[doc(hidden)]
pub const MAX_PAUSE_MS: u32 = 1_000;

/// The minimum interval between copies. Each copy pauses the replica and reads the metadata of all files.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS_MIN: u32 = 1;

/// The maximum interval between copies. For longer intervals, use backups instead of a standby.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS_MAX: u32 = 86_400;

/// The lowest limit that can be set for a copy's pause. Freezing and thawing the replica alone take about that long.
#[doc(hidden)]
pub const MAX_PAUSE_MS_MIN: u32 = 10;

/// The highest limit that can be set for a copy's pause. Clients and health checks time out by then.
#[doc(hidden)]
pub const MAX_PAUSE_MS_MAX: u32 = 30_000;

/// The minimum time for which an owner must be unreachable before an automatic promotion. A reboot takes less time, and
/// must not cause data loss.
#[doc(hidden)]
pub const PROMOTE_AFTER_SECONDS_MIN: u32 = 120;

/// The maximum number of data directories of a process workload. Each is included in the snapshot of every listed node.
#[doc(hidden)]
pub const DIRECTORIES_MAX: usize = 16;

/// How long a move's copy may make no progress before the move is aborted. The same timeout applies to fetching its
/// images.
#[doc(hidden)]
pub const MOVE_STALLS_AFTER: Duration = Duration::from_mins(10);

/// How long a move or promotion may make no progress while the workload is down, in addition to the stop timeout.
/// Applying a large journal takes less time.
#[doc(hidden)]
pub const CLOSED_STALLS_AFTER: Duration = Duration::from_mins(2);

/// The delay before the leader retries a failed drain or automatic promotion. It doubles after each failure, because
/// each attempt may stop the replica.
#[doc(hidden)]
pub const DATA_RETRY_AFTER: Duration = Duration::from_mins(1);

/// The maximum delay before such a retry. A drain therefore resumes within an hour of a repair.
#[doc(hidden)]
pub const DATA_RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// The maximum length of the message for a problem with data. The message contains a path, a cause and a next step.
#[doc(hidden)]
pub const DATA_REASON_BYTES_MAX: usize = 400;

/// The default ages of the earlier copies that a standby keeps. One covers a mistake that is noticed immediately, and
/// the other covers a mistake that is noticed the next day.
#[doc(hidden)]
pub const EARLIER_SECONDS: [u32; 2] = [3_600, 86_400];

/// The maximum number of ages for earlier copies. Each age keeps two copies, and a standby reads their file lists
/// during every copy.
#[doc(hidden)]
pub const EARLIER_AGES_MAX: usize = 4;

/// The maximum number of held copies (copies that are kept until the operator releases them) that one command releases.
/// This is as many as four hosts can have.
#[doc(hidden)]
pub const RELEASED_MAX: usize = 32;

/// The maximum number of symlinks that a host reports as pointing outside its data. One is enough for the operator to
/// act on.
#[doc(hidden)]
pub const STRAY_LINKS_MAX: usize = 3;

/// The number of removed workloads for which the cluster remembers the location of the data.
#[doc(hidden)]
pub const LAST_OWNERS_MAX: usize = WORKLOADS_MAX;

/// The maximum number of concurrent backups. They share the bandwidth to the storage, and each uses one core of its
/// host.
#[doc(hidden)]
pub const BACKUPS_AT_ONCE: usize = 4;

/// The delay after a failed backup, which doubles after each failure. An attempt may copy all the data, so it is not
/// repeated every minute.
#[doc(hidden)]
pub const BACKUP_RETRY_AFTER: Duration = Duration::from_mins(10);

/// The maximum delay after a failed backup. A repaired repository therefore gets its backup on the same day.
#[doc(hidden)]
pub const BACKUP_RETRY_AFTER_MAX: Duration = Duration::from_hours(2);

/// The number of nightly checks that together read all of a repository's data.
#[doc(hidden)]
pub const VERIFY_DAYS_DEFAULT: u32 = 30;

/// restic divides a repository's data into at most this many parts.
#[doc(hidden)]
pub const VERIFY_DAYS_MAX: u32 = 256;

/// How long a backup or a restore waits for a report from its host. This is long enough for the node to reload or
/// restart.
#[doc(hidden)]
pub const ERRAND_UNREPORTED_MAX: Duration = Duration::from_mins(1);
