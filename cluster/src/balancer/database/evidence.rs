//! What a probe finds out about a node: its answer, or the cause for which there was none.

use core::{fmt, net::SocketAddr};

use postroad_core::{codec::Since, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::balancer::limits::PROBE_ERROR_CHARACTERS_MAX;

/// The role that a node reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// It accepts the writes of its cluster.
    Primary,
    /// It follows a primary.
    Secondary,
    /// It is a server outside any cluster: no node can follow it (DB-8).
    None,
}

impl Role {
    /// The role in one word.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Secondary => "secondary",
            Self::None => "none",
        }
    }
}

/// The position of a node's log: what a primary has written, what a secondary has replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Grows with every change, and means the same on every node of one cluster: bytes of the log in PostgreSQL, the
    /// number of the last transaction in MariaDB.
    pub sequence: u64,
    /// The file of the primary's log and the bytes in it, where `sequence` counts no bytes.
    pub file: Option<(u64, u64)>,
}

impl Position {
    /// A position whose sequence counts bytes.
    #[must_use]
    pub const fn bytes(sequence: u64) -> Self {
        Self { sequence, file: None }
    }
}

/// The answer to one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeAnswer {
    /// The address that was reached; connections go to the same.
    pub address: SocketAddr,
    /// The identity that the node announces, to be compared with its id in the configuration (DB-11). None where
    /// servers have no name of their own: in PostgreSQL `cluster_name` is often the same on all of them.
    pub identity: Option<String>,
    /// What distinguishes the running server from all others, where an engine has such a thing. Two ids with the same
    /// one lead to the same server.
    pub server: Option<String>,
    /// The database cluster that it reports to belong to: PostgreSQL's `system_identifier`. None where an engine has
    /// no such thing.
    pub cluster: Option<String>,
    /// The role that it reports.
    pub role: Role,
    /// Whether it accepts writes.
    pub writable: bool,
    /// The term of its role: PostgreSQL's timeline, in MariaDB what the configured query answers.
    pub epoch: u64,
    /// Connections that are open to it, from any client.
    pub connections: u64,
    pub connections_max: u64,
    /// Sessions that run a command now, of all accounts, without the probe's own (DB-12).
    pub active: u64,
    /// The position of its log; none where the node does not report it.
    pub position: Option<Position>,
    /// The replicas that stream from it, as it sees them: identities, or addresses where an engine lists no identity
    /// (DB-8).
    pub replicas: Vec<Replica>,
    /// The name by which it streams from another server now, which several may have.
    pub streams_as: Option<String>,
    /// What the node refused the monitoring account: a new connection, where an older one still got this answer, or a
    /// part of the answer.
    pub refused: Option<ProbeError>,
    /// The server's version, for people.
    pub version: String,
    #[serde(default, with = "Since::<2>")]
    pub gaps: Gaps,
    /// Its place in a Galera cluster, whose nodes all report that they are primaries.
    #[serde(default, with = "Since::<2>")]
    pub galera: Option<Galera>,
}

/// What an answer lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps {
    /// The monitoring account may not see who streams from the node, or from whom the node streams.
    pub streams: bool,
    /// The query for the epoch failed. Only a node that is no primary answers without it.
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
    /// Its state, unless it is a synced member of the primary component.
    pub unsynced: Option<String>,
}

/// A replica in a primary's list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Replica {
    /// By the identity that it announces.
    Identity(String),
    /// By the address that it connects from.
    Address(core::net::IpAddr),
    /// By the name that it streams by: its id, or one that several may have.
    Name(String),
}

impl Replica {
    /// Whether this entry in the list of a primary at `epoch` stands for `node`, which gave `answer`. Several replicas
    /// may stream under one name, so the epoch is compared too: one that follows an old primary has an older epoch.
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

/// Why a probe has no answer (DB-13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeErrorKind {
    /// The node's name resolves to no address.
    Name,
    /// Nothing listens there, or a firewall refuses.
    Refused,
    /// The local address that connections are to come from cannot be used.
    Source,
    /// The account or its password is wrong.
    Authentication,
    /// The node offers no TLS, or none that the probe accepts.
    Tls,
    /// The node closed the connection in the handshake.
    HandshakeClosed,
    /// The node has no connection left: it is saturated, not dead (DB-14).
    Saturated,
    /// The whole probe took too long.
    Timeout,
    /// Its answer does not match the probe's query.
    Answer,
    /// The connection broke.
    Connection,
    /// The account is expired, locked or at its limit, or may not connect.
    Account,
    /// The account lacks a right that the probe needs.
    Rights,
    /// The node answered a query with another error.
    Query,
    /// The node greeted, and then took the PROXY header for a login.
    Header,
    /// The node answers a handshake, and makes the probe wait, as a pooler does whose pool is full or paused (DB-14).
    Busy,
    /// The node takes no new sessions for the probe's database or from this address, whatever their account.
    Closed,
    /// The node is closed to all applications, and has ended their sessions.
    Offline,
}

impl ProbeErrorKind {
    /// Whether the node itself answered, though the monitor has trouble with it: then it is alive, and applications may
    /// well be served.
    #[must_use]
    pub const fn is_refusal(self) -> bool {
        self.affects_applications()
            || matches!(self, Self::Authentication | Self::Tls | Self::Account | Self::Rights | Self::Query)
    }

    /// Whether the node is alive, but new sessions of applications would probably fare like the probe.
    #[must_use]
    pub const fn affects_applications(self) -> bool {
        matches!(self, Self::Saturated | Self::Busy | Self::Closed)
    }

    /// A stable name.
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

    /// What it means and what to do, without the node's own message.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Name => "the node's name resolves to no address",
            Self::Refused => "TCP was refused: nothing listens there, or a firewall refuses",
            Self::Source => "the source address cannot be used: [proxy] source must be an address of this host",
            Self::Authentication => {
                "authentication was refused: check [monitor] user and password, and the account's host, which \
                 must be this balancer's address as the node sees it"
            }
            Self::Tls => "TLS failed",
            Self::HandshakeClosed => {
                "the node closed the connection in the handshake: it must accept this balancer's \
                                      PROXY header (proxy_protocol_networks in MariaDB), or set \
                                      [routing] proxy_protocol = false"
            }
            Self::Saturated => "the node has reached its connection limit",
            Self::Busy => "the node is busy: it answers a handshake, and makes the probe wait",
            Self::Closed => "the node refuses new sessions, probably those of applications too",
            Self::Offline => "the node is closed to applications",
            Self::Timeout => "no answer in time",
            Self::Answer => "the answer is not what the probe asked for",
            Self::Connection => "the connection was lost",
            Self::Account => "the monitoring account was refused: it may be expired, locked or at its limit",
            Self::Rights => "the monitoring account lacks a privilege",
            Self::Query => "the node answered the probe's query with an error",
            Self::Header => {
                "the node does not accept this balancer's PROXY header: set [routing] proxy_protocol = false, which \
                 MySQL needs, or add the balancer's address to proxy_protocol_networks in MariaDB"
            }
        }
    }
}

/// A probe without an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeError {
    pub cause: ProbeErrorKind,
    /// The message of the node or of the system; may be empty.
    pub detail: String,
}

impl ProbeError {
    /// A failure with the node's own message, cut to the length of a line.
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

/// What Patroni's agent beside a node says of its leader lock, which decides who takes writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderLock {
    /// The node has it.
    Held,
    /// The node does not have it.
    NotHeld,
    /// The agent does not answer: it no longer renews the lock, and another node may soon get it.
    Unknown {
        /// Why, for people.
        why: String,
    },
    /// The node does not have it, and its tag `noloadbalance` keeps reads away.
    NoLoadBalance,
}

/// What is known of a node's leader lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockEvidence {
    /// Whether the node had it when its agent last said so.
    held: bool,
    /// How many queries in a row have since got no answer, or an answer from an agent that has just started.
    missed: u64,
    /// Why there is no answer.
    why: Option<String>,
    /// Whether the node had the tag `noloadbalance` when its agent last answered.
    #[serde(default, with = "Since::<2>")]
    pub(super) no_load_balance: bool,
}

impl LockEvidence {
    /// Records the agent's latest answer. An agent that was away must first find out whether the lock is still its own,
    /// so its "not held" counts only as one more miss.
    pub fn update(&mut self, lock: LeaderLock) {
        let no_load_balance = lock == LeaderLock::NoLoadBalance;
        match lock {
            LeaderLock::Held => *self = Self { held: true, ..Self::default() },
            LeaderLock::NotHeld | LeaderLock::NoLoadBalance => {
                let (held, missed) = if self.missed == 0 { (false, 0) } else { (self.held, self.missed + 1) };
                *self = Self { held, missed, why: None, no_load_balance };
            }
            LeaderLock::Unknown { why } => {
                self.missed += 1;
                self.why = Some(why);
            }
        }
    }

    /// Whether the node has the lock, as far as fewer misses than `unhealthy_after` leave that known.
    ///
    /// # Errors
    /// Why not, for people, to follow the node's name.
    pub fn check(&self, unhealthy_after: u64) -> Result<(), String> {
        match &self.why {
            _ if self.held && self.missed < unhealthy_after => Ok(()),
            Some(why) => Err(format!("has no Patroni that answers ({why})")),
            None => Err("does not have Patroni's leader lock".to_owned()),
        }
    }
}

/// All that is known of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The last answer and when it came.
    pub answer: Option<(MonotonicTime, ProbeAnswer)>,
    /// Failed probes in a row since.
    pub failures: u64,
    /// The last failure, until a probe succeeds.
    pub failure: Option<ProbeError>,
    /// Its leader lock, where Patroni is asked for it.
    pub lock: LockEvidence,
    /// The highest epoch that this balancer has ever seen it have.
    pub epoch_max: u64,
    /// The highest epoch that other balancers of the cluster say it has had.
    pub epoch_told: u64,
    /// What it was when an earlier run of the balancer last knew it; until it answers this one.
    pub remembered: Option<ProbeAnswer>,
    /// Whether the answer is from before the node was lost: it is back and refuses the monitoring account, and may have
    /// become something else meanwhile.
    pub assumed: bool,
    /// Probes that it has made wait since its last answer.
    #[serde(default, with = "Since::<3>")]
    pub waits: u64,
}
