//! Every bound of workloads and its reason.

use core::time::Duration;

pub use crate::deprecated::in_workload_limits::*;

/// The most workloads in a cluster, so that a node that runs all of them can report on them in one message.
pub const WORKLOADS_MAX: usize = 500;

/// The most workloads with a lease. For each of them, every node that stands by asks each voting relay once a second,
/// and the lease holder twice.
pub const LEASED_MAX: usize = 200;

/// The most bytes of the addresses and nodes that all workloads list, so that the cluster's state fits one message.
pub const ADDRESS_BYTES_OF_ALL_MAX: usize = 1 << 20;

/// The most replicas of one workload: one on each server of a large fleet.
pub const REPLICAS_MAX: u32 = 500;

/// The most replicas of all workloads without a lease together. The leader checks each of them every second.
pub const REPLICAS_OF_ALL_MAX: u32 = 2_000;

/// The most replicas without a lease that other nodes connect to, in all workloads together. Each relay's policy lists
/// the consumers of every such replica, and of two spares for each workload.
pub const REPLICAS_REACHED_MAX: u32 = 200;

/// The most nodes that a workload without a lease may list: a spare node for each replica.
pub const NODES_MAX: usize = 2 * REPLICAS_MAX as usize;

/// The default and shortest time for which a node must be unreachable before its replica is replaced. Nodes report
/// every 5 s.
pub const REPLACE_AFTER_SECONDS: u32 = 15;

/// The longest time that a workload can be set to wait before an unreachable node's replica is replaced.
pub const REPLACE_AFTER_SECONDS_MAX: u32 = 3_600;

/// The longest drain of a replica, so that a change of many replicas still finishes within hours.
pub const DRAIN_SECONDS_MAX: u32 = 600;

/// The largest body of a request that an ingress collects for a workload. It takes that much of the ingress's disk.
#[doc(hidden)]
pub const REQUEST_BUFFER_BYTES_MAX: u64 = 1 << 30;

/// The longest delay before a workload returns to its preferred node.
pub const FAILBACK_SECONDS_MAX: u32 = 3_600;

/// The shortest time between two returns of a workload to a preferred node. A node that keeps failing then causes at
/// most four moves an hour.
pub const FAILBACK_INTERVAL: Duration = Duration::from_mins(30);

/// The most workloads whose replicas are placed or replaced at a time (AV-62), so that losing a node does not make all
/// others start programs at once.
pub const CHANGING_MAX: usize = 4;

/// How long a replica that does not come up counts against [`CHANGING_MAX`], so that a broken program does not block
/// the recovery of others.
pub const CHANGING_FOR: Duration = Duration::from_secs(30);

/// A replica that has not served for this long moves to another node, if other replicas serve. Large programs take
/// minutes to start.
pub const FAILING_AFTER: Duration = Duration::from_mins(5);

/// While no replica serves, one moves if it has failed so often on its node, and has not served for
/// [`UNSTARTABLE_AFTER`]. A strict replica moves after as many failures.
pub(super) const UNSTARTABLE_FAILURES: u32 = 3;

/// By then a node has tried five times, with the default delays.
pub(super) const UNSTARTABLE_AFTER: Duration = Duration::from_secs(10);

/// How long a node whose replica failed to serve gets no replica of the same program.
pub const FAILED_FOR: Duration = Duration::from_hours(1);

/// The default time for which a replica must be healthy to prove its revision. Most bad versions fail sooner.
pub const PROVE_AFTER_SECONDS: u32 = 60;

/// The same for the first replica of a restart. Most restarts change nothing, and somebody waits for each.
#[doc(hidden)]
pub const RESTART_PROVE_AFTER_SECONDS: u32 = 10;

/// The longest such time, so that a rollout still ends within hours.
pub const PROVE_AFTER_SECONDS_MAX: u32 = 3_600;

/// A rollout, and likewise its rollback, is given up after this many failed attempts (AV-24).
pub const ROLLOUT_ATTEMPTS_MAX: usize = 3;

/// A rollout is given up when it has come no further for this long (AV-24), beyond the time that its settings allow for
/// replacing and proving one replica.
pub const ROLLOUT_STALLS_AFTER: Duration = Duration::from_mins(15);

/// How long the command before a rollout may run. That builds an index on a large table, and a command that waits for a
/// lock does not hold up a deploy for ever.
#[doc(hidden)]
pub const BEFORE_ROLLOUT_TIMEOUT: Duration = Duration::from_hours(1);

/// The longest such command, in bytes. More belongs in a script.
pub(super) const BEFORE_ROLLOUT_BYTES_MAX: usize = 1 << 10;

/// How long a strict replica has run before that command is put beside it. One that cannot run has stopped by then.
pub(super) const STEADY_RUNNER: Duration = Duration::from_secs(2);

/// The most failed replicas in one proposal of the leader. Each carries some output, and the proposal must fit a log
/// entry.
pub const FAILURES_PROPOSED_MAX: usize = 64;

/// The most revisions, and the most rollouts, that a workload keeps. Operators rarely go back further.
pub const HISTORY_MAX: usize = 10;

/// The most backups of a workload whose revisions the log records. This covers the nightly backups that retention keeps.
#[doc(hidden)]
pub const RECORDED_BACKUPS_MAX: usize = 10;

/// The most bytes of the revisions and rollouts of all workloads, so that the cluster's state fits one message. There is
/// room for two revisions of each workload at [`SPEC_BYTES_OF_ALL_MAX`].
pub const HISTORY_BYTES_OF_ALL_MAX: usize = 5 * SPEC_BYTES_OF_ALL_MAX / 2;

/// How long a replica without a lease keeps running without its node's Postroad process. An upgrade or repair takes
/// less, and replicas left by a removed node do stop.
pub const OUTLIVES_NODE: Duration = Duration::from_mins(10);

/// How long a removed node's replicas may still run: it may hear of its removal late, or never, and the replicas
/// outlive it.
pub const OUTLIVES_REMOVAL: Duration = OUTLIVES_NODE.saturating_add(Duration::from_mins(1));

/// The shortest lease that a holder asks for before a reload. With fast failover, the replica then lasts for 10 s
/// without a worker. If the host dies meanwhile, the takeover comes after this time.
pub const RELOAD_LEASE: Duration = Duration::from_secs(15);

/// How long a reload waits for containers that start, strict replicas that stop, and commands in replicas. Most of them
/// take less, and the reload is deferred for the others.
pub const RELOAD_WAIT: Duration = Duration::from_secs(10);

/// How long a node that stops waits for the open connections of its replicas. Most requests take less, and the
/// connections of a pool never close.
pub const REQUESTS_WAIT: Duration = Duration::from_secs(5);

/// How often a node tells the keeper of a replica without a lease that the node is still running.
pub const OUTLIVES_INTERVAL: Duration = Duration::from_mins(1);

/// How long a replica without a lease has to stop by itself when its node's process is gone for good.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The default time that a replica has for a planned stop: enough to save a few gigabytes.
pub const STOP_TIMEOUT_SECONDS: u32 = 30;

/// The longest stop timeout of a workload. In strict mode, no other replica runs meanwhile.
pub const STOP_TIMEOUT_SECONDS_MAX: u32 = 3_600;

/// How long a node reports that it killed a replica, after it may no longer run that workload.
pub const KILL_REPORTED_FOR: Duration = Duration::from_hours(1);

/// The most nodes that stand by for a workload with a lease. That many do not fail at once, and each asks all voting
/// relays every second.
pub const CANDIDATES_MAX: usize = 8;

/// The shortest time between two automatic changes of the nodes that stand by for a workload.
pub const CANDIDATES_INTERVAL: Duration = Duration::from_mins(1);

/// The most nodes whose programs connect to one workload. Each has a circuit to every node that may run it.
pub const CONSUMERS_MAX: usize = 32;

/// The most HTTP addresses of one workload on one node. Each request is compared with all of them.
pub const HTTP_ADDRESSES_MAX: usize = 64;

/// The longest HTTP address of a workload, in bytes. A host name has at most 253.
pub const HTTP_ADDRESS_BYTES_MAX: usize = 400;

/// The longest path of a workload's health check, in bytes. It is sent to every node that may run the workload.
pub const HEALTH_PATH_BYTES_MAX: usize = 200;

/// The most replicas that one HTTP request is tried on (AV-42).
pub const REQUEST_TRIES_MAX: u32 = 5;
/// How long an HTTP request is retried on other replicas, so that its client does not wait for ever.
pub const REQUEST_TRIES_FOR: Duration = Duration::from_secs(10);

/// How long the ingress keeps an idle connection to a replica. Servers keep one for 2 s or more, so no request crosses
/// their close, and a replica that stops does not wait for longer.
pub const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The most idle connections of the ingress to one replica. Each takes a file descriptor there.
pub const IDLE_CONNECTIONS_MAX: usize = 1_024;

/// The fewest relays that vote on a workload's lease. With three, one may fail.
pub const VOTERS_MIN: usize = 3;

/// The most relays that vote on a workload's lease. With five, two may fail.
pub const VOTERS_MAX: usize = 5;

/// The most bytes of a workload's command and environment: room for a few certificates, and half of the largest API
/// request.
pub const SPEC_BYTES_MAX: usize = 32 << 10;

/// The most bytes of the commands and environments of all workloads together. Every control node holds them.
pub const SPEC_BYTES_OF_ALL_MAX: usize = 1 << 20;

/// The most words in a workload's command.
pub const WORDS_MAX: usize = 1_000;

/// The most environment variables of a workload. More belong in a file.
pub const VARIABLES_MAX: usize = 1_000;

/// The longest name of a replica's user or group, in bytes, as in `LOGIN_NAME_MAX` of Linux.
pub const ACCOUNT_BYTES_MAX: usize = 255;

/// The longest path of a replica's working directory or environment file, in bytes. Every revision holds both.
pub const SETTING_PATH_BYTES_MAX: usize = 1_024;

/// The most services of a Compose project, and the most containers of an original. One keeper watches all of them.
pub const SERVICES_MAX: usize = 64;

/// The longest name of a service, container or project, in bytes. Compose joins two of them to a container's name.
pub const SERVICE_BYTES_MAX: usize = 128;

/// The longest name of an image, in bytes: a repository of 255, a tag of 128, and a digest.
pub const IMAGE_NAME_BYTES_MAX: usize = 512;

/// How many spare nodes a workload without a lease has, with its images: one to take over, and one in case both fail.
pub const STANDBYS: usize = 2;

/// The pause between two rounds in which a spare without a leader asks the voters, and how long they have to answer. A
/// replacement comes about two rounds after its time.
#[doc(hidden)]
pub const SPARE_ROUND: Duration = Duration::from_secs(1);

/// How many rounds a spare lets pass for each one before it. A claim takes one, and its votes show in the next.
pub(super) const SPARE_ROUNDS_APART: usize = 3;

/// After a longer time without a majority's answers, a spare times every absence anew: a node may have been back.
pub(super) const SPARE_ROUNDS_GAP: Duration = Duration::from_secs(5);

/// How many more nodes are tried when standbys cannot prepare, so that a broken image is not pulled by a whole fleet.
pub const STANDBYS_UNREADY_MAX: usize = 6;

/// How long a change waits for the images of a node that it could do without. Most pulls take less.
pub const PREPARATION_WAIT: Duration = Duration::from_mins(2);

/// How long a replica that does not serve waits for its engine or its images before a prepared node takes over. An
/// engine restarts in less (AV-33).
pub const ENGINE_WAIT: Duration = Duration::from_mins(1);

/// The longest command that the audit records of a `workload exec`, in bytes.
pub const EXEC_NOTE_BYTES_MAX: usize = 200;

/// The most links of one workload. Each has a listener in each of its containers.
pub const LINKS_OF_ONE_MAX: usize = 32;

/// The most pairs of nodes that the links of all containers may connect, apart from spares. Every relay's policy lists
/// them.
pub const LINKED_PAIRS_MAX: usize = 40_000;

/// How many of the nodes that have pinned images, and how many of its hosts, give a workload's images to the others. Each
/// holds a circuit with every host.
pub const IMAGE_SOURCES_MAX: usize = 3;

/// The lower limits of format level 1. Control nodes of release 0.1.0 apply the same log, and refuse more.
pub mod level_1 {
    /// Workloads of a cluster.
    pub const WORKLOADS_MAX: usize = 100;
    /// Replicas of one workload.
    pub const REPLICAS_MAX: u32 = 32;
    /// Replicas of all workloads that have several.
    pub const REPLICAS_OF_ALL_MAX: u32 = 200;
    /// Nodes that can be named.
    pub const NODES_MAX: usize = 64;
    /// The command and the environment.
    pub const SPEC_BYTES_MAX: usize = 8 << 10;
    /// Words, names of variables and their values together.
    pub const SPEC_TEXTS_MAX: usize = 128;
    /// HTTP addresses of one workload on one node.
    pub const HTTP_ADDRESSES_MAX: usize = 8;
}

/// The lowest memory limit of a workload. No program runs in less.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The longest reason that a node reports for the stop of a replica, in bytes.
pub const END_BYTES_MAX: usize = 200;

/// How often the leader checks whether a workload needs a change.
pub const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node's report on its workloads counts as current. After this time, three reports in a row are missing.
pub const REPORT_LASTS: Duration = Duration::from_secs(15);

/// A longer gap between two reports of a node means that the node was away. Reports come every five seconds.
pub const REPORT_PAUSE: Duration = Duration::from_millis(7_500);

/// A relay that is unreachable for this long is replaced as a voter, and a node as a candidate: a host that is being
/// restarted or updated is back earlier.
pub const REPLACED_AFTER: Duration = Duration::from_mins(10);

/// How long other nodes wait for the node that was chosen to start a replica, after the longest lease has expired.
pub const ONLY_NODE_WAITS: Duration = Duration::from_secs(5);

/// How long a relay gets no new vote on a lease whose holder did not reach it. Each try leaves the lease without a spare
/// vote for about a minute.
#[doc(hidden)]
pub const VOTER_RETRY_AFTER: Duration = Duration::from_hours(1);

/// The wait between two changes of a workload's voting relays, in addition to the longest lease.
pub const VOTERS_WAIT: Duration = Duration::from_secs(1);

/// The most bytes that a report has on the state of one service. A project may have [`SERVICES_MAX`] of them.
#[doc(hidden)]
pub const SERVICE_STATE_BYTES_MAX: usize = 160;

/// How often an owner copies its data by default. Each copy pauses the replica, and a promotion loses this much.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS: u32 = 300;

/// How long a copy may pause a replica by default. Requests wait that out, and no health check fails.
#[doc(hidden)]
pub const MAX_PAUSE_MS: u32 = 1_000;

/// The shortest time between two copies. Each pauses the replica, and reads the stamps of all files.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS_MIN: u32 = 1;

/// The longest time between two copies. An older copy is no standby's job, but a backup's.
#[doc(hidden)]
pub const COPY_EVERY_SECONDS_MAX: u32 = 86_400;

/// The shortest pause that can be allowed for a copy. Freezing and thawing alone take about that long.
#[doc(hidden)]
pub const MAX_PAUSE_MS_MIN: u32 = 10;

/// The longest pause that can be allowed for a copy. Clients and health checks give up by then.
#[doc(hidden)]
pub const MAX_PAUSE_MS_MAX: u32 = 30_000;

/// The shortest silence of an owner before an automatic promotion. A reboot takes less, and must not cost data.
#[doc(hidden)]
pub const PROMOTE_AFTER_SECONDS_MIN: u32 = 120;

/// The most directories in which a process keeps data. Each is in the view of every listed node.
#[doc(hidden)]
pub const DIRECTORIES_MAX: usize = 16;

/// A move is given up when its copy has come no further for this long. Images may take as long to arrive.
#[doc(hidden)]
pub const MOVE_STALLS_AFTER: Duration = Duration::from_mins(10);

/// The same for a move or promotion while no replica may run, beyond the time that the replica has to stop. A large
/// journal is applied in less.
#[doc(hidden)]
pub const CLOSED_STALLS_AFTER: Duration = Duration::from_mins(2);

/// The wait before the leader tries a failed drain or automatic promotion again. It doubles with each failure, since
/// each try may stop the replica.
#[doc(hidden)]
pub const DATA_RETRY_AFTER: Duration = Duration::from_mins(1);

/// The longest such wait, so that a drain goes on within the hour after a repair.
#[doc(hidden)]
pub const DATA_RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// The longest reason for a trouble with data. It names a path, a cause and a next step.
#[doc(hidden)]
pub const DATA_REASON_BYTES_MAX: usize = 400;

/// The ages of the earlier copies that a standby keeps by default: one for a mistake that is noticed at once, and one for
/// a mistake that is noticed the next day.
#[doc(hidden)]
pub const EARLIER_SECONDS: [u32; 2] = [3_600, 86_400];

/// The most such ages. Each keeps two copies, whose lists of files a standby reads at every copy.
#[doc(hidden)]
pub const EARLIER_AGES_MAX: usize = 4;

/// The most held copies that one command releases: all that four hosts can have.
#[doc(hidden)]
pub const RELEASED_MAX: usize = 32;

/// How many links out of its data a host reports. One is enough to act on.
#[doc(hidden)]
pub const STRAY_LINKS_MAX: usize = 3;

/// Of how many removed workloads the cluster remembers where their data has stayed.
#[doc(hidden)]
pub const LAST_OWNERS_MAX: usize = WORKLOADS_MAX;

/// The most backups that run at a time. They share the way to the storage, and each keeps a core of its host busy.
#[doc(hidden)]
pub const BACKUPS_AT_ONCE: usize = 4;

/// The wait after a failed backup, which doubles. A try may copy all the data, so it is not repeated every minute.
#[doc(hidden)]
pub const BACKUP_RETRY_AFTER: Duration = Duration::from_mins(10);

/// The longest such wait, so that a mended repository gets its backup the same day.
#[doc(hidden)]
pub const BACKUP_RETRY_AFTER_MAX: Duration = Duration::from_hours(2);

/// The number of nightly checks that together read all of a repository's data.
#[doc(hidden)]
pub const VERIFY_DAYS_DEFAULT: u32 = 30;

/// restic divides a repository's data into at most this many parts.
#[doc(hidden)]
pub const VERIFY_DAYS_MAX: u32 = 256;

/// How long a backup or a restore waits for a word from its host. That is enough for a reload or a restart of the node.
#[doc(hidden)]
pub const ERRAND_UNREPORTED_MAX: Duration = Duration::from_mins(1);
