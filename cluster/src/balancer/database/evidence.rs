//! Probe results and errors, and the evidence that the balancer accumulates from them for each database node.

use core::{fmt, net::SocketAddr};

use postroad_core::{codec::Since, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::balancer::limits::PROBE_ERROR_CHARACTERS_MAX;

/// The role that a node reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// The node accepts the writes of its cluster.
    Primary,
    /// The node replicates from a primary.
    Secondary,
    /// A standalone server that no node can replicate from (DB-8).
    None,
}

impl Role {
    /// Returns the name of the role.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Secondary => "secondary",
            Self::None => "none",
        }
    }
}

/// A position in the replication log: the last write on a primary, or the last replayed change on a secondary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Increases with every change and is comparable across the nodes of a cluster. It is a byte offset in the log for
    /// PostgreSQL, and the number of the last transaction for MariaDB.
    pub sequence: u64,
    /// The primary's log file and the byte offset in it, for engines whose `sequence` does not count bytes.
    pub file: Option<(u64, u64)>,
}

impl Position {
    /// A position whose sequence counts bytes.
    #[must_use]
    pub const fn bytes(sequence: u64) -> Self {
        Self { sequence, file: None }
    }
}

/// A node's response to one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeAnswer {
    /// The address that the probe reached. Client connections use the same address.
    pub address: SocketAddr,
    /// The identity that the node reports, which is compared with its configured id (DB-11). It is `None` if the
    /// engine's servers have no unique name. In PostgreSQL, `cluster_name` is often the same on all servers.
    pub identity: Option<String>,
    /// A unique identifier of the running server, if the engine has one. Two node ids with the same value point to the
    /// same server.
    pub server: Option<String>,
    /// The database cluster that the node belongs to, such as PostgreSQL's `system_identifier`. It is `None` if the
    /// engine has no cluster identifier.
    pub cluster: Option<String>,
    /// The role that it reports.
    pub role: Role,
    /// Whether it accepts writes.
    pub writable: bool,
    /// The election term of the role: the timeline in PostgreSQL, or the result of the configured query in MariaDB.
    pub epoch: u64,
    /// The number of open connections from all clients.
    pub connections: u64,
    pub connections_max: u64,
    /// The number of sessions that are running a command, across all accounts and excluding the probe (DB-12).
    pub active: u64,
    /// The node's log position, if it reports one.
    pub position: Option<Position>,
    /// The replicas that the node lists as streaming from it. They are given by identity, or by address if the engine
    /// lists no identity (DB-8).
    pub replicas: Vec<Replica>,
    /// The name under which the node currently streams from another server. Several nodes may share a name.
    pub streams_as: Option<String>,
    /// Set if the node denied the monitoring account part of the response, or rejected a new connection while an older
    /// connection still returned this response.
    pub refused: Option<ProbeError>,
    /// The server's version, for display.
    pub version: String,
    #[serde(default, with = "Since::<2>")]
    pub gaps: Gaps,
    /// The node's Galera membership. All nodes of a Galera cluster report that they are primaries.
    #[serde(default, with = "Since::<2>")]
    pub galera: Option<Galera>,
    #[serde(default, with = "Since::<6>")]
    pub sessions: Sessions,
}

/// What a node's sessions reveal about the other programs that use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sessions {
    /// The time since Patroni's last query on the node, in milliseconds. `None` if Patroni has no session there.
    pub patroni_idle_ms: Option<u64>,
    /// Whether a dump is running on this replica, or its replication is waiting for a query to finish.
    pub delays_replay: bool,
}

/// The information that is missing from a probe response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps {
    /// The monitoring account is not allowed to see the node's replicas or its replication source.
    pub streams: bool,
    /// The epoch query failed. Only a node that is not a primary can return a response without an epoch.
    pub epoch: bool,
    /// The node does not number its transactions, so it has no position.
    pub gtids: bool,
}

/// What a node of a Galera cluster reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Galera {
    /// The id of the cluster's history.
    pub cluster: String,
    /// The number of members that the node is connected with, itself included.
    pub size: u64,
    /// The node's state, unless the node is a synced member of the primary component.
    pub unsynced: Option<String>,
}

/// A replica in a primary's list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Replica {
    /// Identified by the identity that the replica reports.
    Identity(String),
    /// Identified by the address that the replica connects from.
    Address(core::net::IpAddr),
    /// Identified by its streaming name, which is either its id or a name that several replicas share.
    Name(String),
}

impl Replica {
    /// Whether this entry, listed by a primary at `epoch`, refers to `node`, whose response is `answer`. Several
    /// replicas may stream under one name, so the epoch is compared too. A replica that follows a former primary has an
    /// older epoch.
    #[must_use]
    pub fn is(&self, node: &str, answer: &ProbeAnswer, epoch: u64) -> bool {
        match self {
            Self::Identity(name) => name == node,
            Self::Address(from) => from.to_canonical() == answer.address.ip().to_canonical(),
            Self::Name(name) => {
                name == node
                    || answer.gaps.streams
                    || (answer.streams_as.as_ref() == Some(name) && answer.epoch >= epoch)
            }
        }
    }
}

/// Why a probe failed (DB-13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeErrorKind {
    /// The node's name does not resolve.
    Name,
    /// Nothing listens at the address, or a firewall refused the connection.
    Refused,
    /// The configured source address cannot be used.
    Source,
    /// The account or its password is wrong.
    Authentication,
    /// The node does not offer TLS that the probe accepts.
    Tls,
    /// The node closed the connection during the handshake.
    HandshakeClosed,
    /// The node has reached its connection limit. It is saturated, not dead (DB-14).
    Saturated,
    /// The probe timed out.
    Timeout,
    /// The response does not match the probe's query.
    Answer,
    /// The connection broke.
    Connection,
    /// The account is expired, locked, at its limit, or not allowed to connect.
    Account,
    /// The account is missing a privilege that the probe needs.
    Rights,
    /// A query failed with some other error.
    Query,
    /// The node sent its greeting and then interpreted the PROXY header as a login.
    Header,
    /// The node responds to a handshake but keeps the probe waiting, like a pooler whose pool is full or paused
    /// (DB-14).
    Busy,
    /// The node rejects new sessions for the probe's database or from this address, regardless of the account.
    Closed,
    /// The node is closed to all applications and has terminated their sessions.
    Offline,
}

impl ProbeErrorKind {
    /// Whether the node itself responded, even though the probe failed. Such a node is alive and may still serve
    /// applications.
    #[must_use]
    pub const fn is_refusal(self) -> bool {
        self.affects_applications()
            || matches!(self, Self::Authentication | Self::Tls | Self::Account | Self::Rights | Self::Query)
    }

    /// Whether the node is alive, but new application sessions would probably fail in the same way as the probe.
    #[must_use]
    pub const fn affects_applications(self) -> bool {
        matches!(self, Self::Saturated | Self::Busy | Self::Closed)
    }

    /// Returns a stable error code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Name => "NAME",
            Self::Refused => "TCP_REFUSED",
            Self::Source => "SOURCE_UNUSABLE",
            Self::Authentication => "AUTHENTICATION_REFUSED",
            Self::Tls => "TLS_FAILURE",
            Self::HandshakeClosed | Self::Header => "HANDSHAKE_CLOSED",
            Self::Saturated | Self::Busy => "SATURATED",
            Self::Timeout => "TIMEOUT",
            Self::Answer | Self::Query => "BAD_ANSWER",
            Self::Account | Self::Closed => "ACCOUNT_REFUSED",
            Self::Rights => "RIGHTS_MISSING",
            Self::Connection | Self::Offline => "CONNECTION_LOST",
        }
    }

    /// Explains the error and how to fix it, without the node's own message.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Name => "the node's host name does not resolve",
            Self::Refused => {
                "connection refused: nothing is listening on that port, or a firewall rejects the connection"
            }
            Self::Source => {
                "the source address cannot be used: this host has no free ephemeral ports, or [proxy] source is not \
                 one of its addresses"
            }
            Self::Authentication => {
                "authentication failed: check [monitor] user and password, and that the account's host matches this \
                 balancer's address as the node sees it"
            }
            Self::Tls => "TLS failed",
            Self::HandshakeClosed => {
                "the node closed the connection during the handshake: allow this balancer's PROXY header \
                 (proxy_protocol_networks in MariaDB), or set [routing] proxy_protocol = false"
            }
            Self::Saturated => "the node has reached its connection limit",
            Self::Busy => "the node is busy: it responds to a handshake, but not to the probe",
            Self::Closed => "the node rejects new sessions, probably from applications too",
            Self::Offline => "the node does not accept application connections",
            Self::Timeout => "the probe timed out",
            Self::Answer => "the node sent an unexpected response to the probe",
            Self::Connection => "the connection was lost",
            Self::Account => "the monitoring account was rejected: it may be expired, locked or at its limit",
            Self::Rights => "the monitoring account is missing a privilege",
            Self::Query => "the probe's query returned an error",
            Self::Header => {
                "the node does not accept this balancer's PROXY header: set [routing] proxy_protocol = false (required \
                 for MySQL), or add the balancer's address to proxy_protocol_networks in MariaDB"
            }
        }
    }
}

/// A failed probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeError {
    pub cause: ProbeErrorKind,
    /// The error message from the node or the operating system. It may be empty.
    pub detail: String,
}

impl ProbeError {
    /// Creates an error with the node's own message, truncated to one line.
    #[must_use]
    pub fn new(cause: ProbeErrorKind, detail: impl fmt::Display) -> Self {
        let detail = detail.to_string().replace(['\n', '\r'], " ");
        Self { cause, detail: detail.chars().take(PROBE_ERROR_CHARACTERS_MAX).collect() }
    }
}

impl fmt::Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.cause.describe())?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, " ({})", self.detail) }
    }
}

/// The result of one probe.
pub type ProbeResult = Result<ProbeAnswer, ProbeError>;

/// The state of the leader lock according to the node's Patroni agent. The lock decides which node receives writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderLock {
    /// The node holds the lock.
    Held,
    /// The node does not hold the lock.
    NotHeld,
    /// The agent is unreachable. It is no longer renewing the lock, so another node may acquire the lock soon.
    Unknown {
        /// A human-readable reason.
        why: String,
    },
    /// The node does not hold the lock, and its `noloadbalance` tag excludes it from reads.
    NoLoadBalance,
}

/// The accumulated results of a node's leader lock queries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockEvidence {
    /// Whether the node held the lock according to its agent's last report.
    held: bool,
    /// The number of consecutive queries since then that got no response, or a response from an agent that had just
    /// started.
    missed: u64,
    /// Why the last query got no response.
    why: Option<String>,
    /// Whether the node had the `noloadbalance` tag in its agent's last response.
    #[serde(default, with = "Since::<2>")]
    pub(super) no_load_balance: bool,
    /// Whether the balancer's host could not send the last query, although the database responded.
    #[serde(default, with = "Since::<5>")]
    pub(super) is_outdated: bool,
}

impl LockEvidence {
    /// Records the agent's latest response. An agent that was down must first find out whether it still holds the lock,
    /// so its "not held" counts only as one more miss.
    pub fn update(&mut self, lock: LeaderLock) {
        self.is_outdated = false;
        let no_load_balance = lock == LeaderLock::NoLoadBalance;
        match lock {
            LeaderLock::Held => *self = Self { held: true, ..Self::default() },
            LeaderLock::NotHeld | LeaderLock::NoLoadBalance => {
                let (held, missed) = if self.missed == 0 { (false, 0) } else { (self.held, self.missed + 1) };
                *self = Self { held, missed, why: None, no_load_balance, is_outdated: false };
            }
            LeaderLock::Unknown { why } => {
                self.missed += 1;
                self.why = Some(why);
            }
        }
    }

    /// Checks that the node holds the lock. The last known state is trusted until `unhealthy_after` queries have been
    /// missed.
    ///
    /// # Errors
    /// Returns a human-readable reason, worded to follow the node's name.
    pub fn check(&self, unhealthy_after: u64) -> Result<(), String> {
        match &self.why {
            _ if self.held && self.missed < unhealthy_after => Ok(()),
            Some(why) => Err(format!("gets no response from Patroni ({why})")),
            None => Err("does not hold Patroni's leader lock".to_owned()),
        }
    }
}

/// Whether a Patroni session has been seen on a node since its database server started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatroniPresence {
    /// No probe has read the node's sessions yet.
    #[default]
    Unknown,
    Absent,
    Seen,
}

/// Everything that the balancer knows about one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The latest response and the time when it arrived.
    pub answer: Option<(MonotonicTime, ProbeAnswer)>,
    /// The number of consecutive failed probes since that response.
    pub failures: u64,
    /// The last failure, until a probe succeeds.
    pub failure: Option<ProbeError>,
    /// The state of the leader lock, if Patroni manages the database.
    pub lock: LockEvidence,
    /// The highest epoch that this balancer has seen on the node.
    pub epoch_max: u64,
    /// The highest epoch that the cluster's other balancers have reported for the node.
    pub epoch_told: u64,
    /// The node's last known state from a previous run of the balancer. It is cleared when the node responds.
    pub remembered: Option<ProbeAnswer>,
    /// Whether the response may be outdated, for example because the node was unreachable and now rejects the
    /// monitoring account. Its role may have changed in the meantime.
    pub assumed: bool,
    /// The number of probes that the node has kept waiting since its last response.
    #[serde(default, with = "Since::<3>")]
    pub waits: u64,
    /// Whether Patroni manages the node. It is tracked only if `monitor.patroni_port` is unset.
    #[serde(default, with = "Since::<6>")]
    pub patroni: PatroniPresence,
}
