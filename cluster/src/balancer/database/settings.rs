//! The settings that control probing and routing, with their bounds and defaults (DB-40, DB-45).

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::balancer::limits::NODE_ID_BYTES_MAX;

/// Validates a node id. If the engine's servers report an identity, the id is that identity.
///
/// # Errors
/// Returns a description of the problem, worded to follow the id.
pub fn check_node_id(id: &str) -> Result<(), String> {
    let fits = (1..=NODE_ID_BYTES_MAX).contains(&id.len());
    let plain = id.chars().all(|ch| !ch.is_control() && ch != '/' && ch != '"' && ch != '\\');
    if fits && plain {
        Ok(())
    } else {
        Err(format!("is not a valid id: use 1 to {NODE_ID_BYTES_MAX} bytes without / \" and \\"))
    }
}

/// The database engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Engine {
    Mariadb,
    Mysql,
    /// PostgreSQL.
    Postgres,
    /// An engine that speaks the MySQL protocol and whose probe is defined in the configuration.
    CustomMysql,
    /// An engine that speaks the PostgreSQL protocol and whose probe is defined in the configuration.
    CustomPostgres,
}

impl Engine {
    /// Returns the engine's wire protocol.
    #[must_use]
    pub const fn protocol(self) -> Protocol {
        match self {
            Self::Mariadb | Self::Mysql | Self::CustomMysql => Protocol::Mysql,
            Self::Postgres | Self::CustomPostgres => Protocol::Postgres,
        }
    }
}

/// The protocol between a client and its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// The MySQL protocol, in which the server speaks first.
    Mysql,
    /// The PostgreSQL protocol, in which the client speaks first.
    Postgres,
}

/// The balancer port that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Port {
    /// The read-write port, which routes to the primary.
    Rw,
    /// The read-only port, which routes to a replica.
    Ro,
}

impl Port {
    /// Its name in the configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Rw => "rw",
            Self::Ro => "ro",
        }
    }
}

/// The language of the errors that clients get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Language {
    /// English.
    #[default]
    En,
    /// French.
    Fr,
}

/// The balancer's settings. Their bounds are in [`crate::balancer::limits`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The interval between probes of a node, in milliseconds.
    pub period_ms: u64,
    /// The timeout of a probe in milliseconds.
    pub timeout_ms: u64,
    /// The number of consecutive failed probes after which a node is excluded.
    pub unhealthy_after: u64,
    /// Whether the primary takes reads like a secondary.
    pub primary_in_ro: bool,
    /// The maximum replica lag in bytes, or 0 for no limit.
    pub max_lag_bytes: u64,
    /// The maximum replica lag in seconds, or 0 for no limit.
    pub max_lag_seconds: u64,
    /// The weight of an active session, relative to an open connection.
    pub active_weight: u64,
    /// The number of connection slots that reads must leave free on each node.
    pub connection_reserve: u64,
    /// Whether write connections to an old primary are closed.
    pub close_rw_on_primary_change: bool,
    /// The database cluster's identity, if the operator has set it.
    pub cluster: Option<String>,
    /// Whether `monitor.patroni_port` is set, so that Patroni's leader lock alone selects the primary.
    pub leader_lock: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            period_ms: 1_000,
            timeout_ms: 2_000,
            unhealthy_after: 3,
            primary_in_ro: false,
            max_lag_bytes: 16 << 20,
            max_lag_seconds: 5,
            active_weight: 4,
            connection_reserve: 5,
            close_rw_on_primary_change: true,
            cluster: None,
            leader_lock: false,
        }
    }
}

impl Settings {
    /// Returns the maximum age of a probe response. After that, the node's state is unknown and the node is not
    /// eligible (DB-14).
    #[must_use]
    pub const fn evidence_age_max(&self) -> Duration {
        let probes_ms = self.period_ms.saturating_mul(self.unhealthy_after);
        Duration::from_millis(probes_ms.saturating_add(self.timeout_ms))
    }
}
