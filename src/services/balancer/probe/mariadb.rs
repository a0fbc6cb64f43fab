//! The probe queries for MariaDB and MySQL. Neither has election terms, so the epoch comes from a configured query
//! (DB-16).

use std::net::SocketAddr;

use postroad_cluster::balancer::{
    database::{
        evidence::{Galera, Gaps, Position, ProbeAnswer, ProbeError, ProbeErrorKind, Replica, Role, Sessions},
        settings::Engine,
    },
    limits::REPLICAS_MAX,
};
use postroad_core::collect::Collect;

use super::{
    gtids::Gtids,
    primary_log::PrimaryLog,
    processes,
    row::{Row, number, only, text, yes},
    session::Session,
    settings::ProbeSettings,
};

/// The status variables that are read, if the server has them.
const STATUS: &str = "'SLAVES_RUNNING', 'SLAVE_RUNNING', 'WSREP_PROVIDER_NAME', 'WSREP_READY', 'WSREP_CLUSTER_STATUS',
         'WSREP_LOCAL_STATE_COMMENT', 'WSREP_CLUSTER_STATE_UUID', 'WSREP_CLUSTER_SIZE', 'WSREP_GCOMM_UUID'";

/// The MariaDB-specific columns.
const MARIADB: &str = "@@global.gtid_current_pos AS written, @@global.gtid_slave_pos AS replayed,
       CONCAT_WS(',', @@global.gtid_slave_pos, @@global.gtid_binlog_state) AS known";

/// The MySQL-specific columns.
const MYSQL: &str =
    "@@global.gtid_executed AS written, @@global.gtid_executed AS replayed, @@global.gtid_mode AS counts,
       @@global.offline_mode AS offline, @@global.server_uuid AS uuid";

/// The placeholder for a MariaDB replica's source, because the probe is not allowed to query which server it streams
/// from.
const SOME_SOURCE: &str = "some source";

/// Selects a statement for the server's version.
type Statement = fn(&str) -> &'static str;

/// The queries of one product and version.
struct Dialect {
    /// The product-specific columns: `written`, `replayed`, and `counts` if GTIDs can be disabled.
    own: &'static str,
    /// The table of its status variables.
    status: &'static str,
    /// The query for the position of its log.
    log: Statement,
    /// The query for the replicas that stream from it.
    list: Statement,
    /// The query for the servers that it replicates from.
    sources: Option<Statement>,
    /// Parses a position into GTIDs, using the other columns of the row.
    gtids: fn(&Row, &str) -> Option<Gtids>,
}

const MARIADB_DIALECT: Dialect = Dialect {
    own: MARIADB,
    status: "information_schema.global_status",
    log: |_| "SHOW MASTER STATUS",
    list: |_| "SHOW SLAVE HOSTS",
    sources: None,
    gtids: |row, position| Gtids::parse_mariadb(text(row, "identity").ok()?, position, text(row, "known").ok()?),
};

/// MySQL 8.4 no longer supports the statements of 5.7.
const MYSQL_DIALECT: Dialect = Dialect {
    own: MYSQL,
    status: "performance_schema.global_status",
    log: |version| if release(version) >= (8, 2, 0) { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" },
    list: |version| if release(version) >= (8, 0, 22) { "SHOW REPLICAS" } else { "SHOW SLAVE HOSTS" },
    sources: Some(|version| if release(version) >= (8, 0, 22) { "SHOW REPLICA STATUS" } else { "SHOW SLAVE STATUS" }),
    gtids: |row, set| Gtids::parse_mysql(text(row, "uuid").unwrap_or_default(), set),
};

/// Parses the leading numbers of a version. For example, `8.0.36-28` becomes (8, 0, 36).
fn release(version: &str) -> (u32, u32, u32) {
    let mut numbers = version.split(|ch: char| !ch.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    let mut next = || numbers.next().unwrap_or(0);
    (next(), next(), next())
}

/// Probes a MariaDB or MySQL node.
pub(super) async fn run_probe(
    session: &mut Session,
    settings: &ProbeSettings,
    address: SocketAddr,
    node: &str,
    primary_log: &PrimaryLog,
) -> Result<ProbeAnswer, ProbeError> {
    let dialect = if settings.engine == Engine::Mysql { &MYSQL_DIALECT } else { &MARIADB_DIALECT };
    let Dialect { own, status, .. } = dialect;
    let query = format!(
        "SELECT @@global.server_id AS identity, @@global.read_only AS read_only, @@global.log_bin AS followed,
       @@global.max_connections AS connections_max, @@version AS version, {own},
       (SELECT variable_value FROM {status} WHERE variable_name = 'THREADS_CONNECTED') AS connections,
       (SELECT GROUP_CONCAT(variable_name, '=', variable_value) FROM {status} WHERE variable_name IN ({STATUS})) AS status"
    );
    let row = processes::row_with_counts(session, settings.engine, &query).await?;
    // Check for offline mode explicitly. It still admits administrators, and the monitoring account may be one.
    if yes(&row, "offline").unwrap_or(false) {
        return Err(ProbeError::new(ProbeErrorKind::Offline, "offline_mode is on"));
    }
    let identity = text(&row, "identity")?;
    let version = text(&row, "version")?;
    let read_only = yes(&row, "read_only")?;
    let followed = yes(&row, "followed")?;
    let status = variables(text(&row, "status").unwrap_or_default());
    let mut galera = galera(&status);
    let mut serves = galera.is_none() || galera_serves(&status);
    if serves
        && let Some(galera) = &mut galera
        && rejects_queries(session).await?
    {
        serves = false;
        galera.unsynced = Some("wsrep_reject_queries is set".to_owned());
    }
    let mut refused = None;
    let mut gaps = Gaps::default();

    let mut source = Source {
        replicates: yes(&row, "replicating").unwrap_or(false) || yes(&status, "slaves_running").unwrap_or(false),
        streams_as: yes(&status, "slave_running").unwrap_or(false).then(|| SOME_SOURCE.to_owned()),
    };
    if let Some(sources) = dialect.sources {
        match session.rows(sources(version)).await {
            // If the replica status is denied, rely on the process list. That needs the PROCESS privilege, without
            // which a replica would look like a primary, so the probe fails if both are denied.
            Err(failure) if failure.cause.is_refusal() && can_list_sessions(session).await? => {
                refused = Some(failure);
                gaps.streams = source.replicates;
            }
            rows => source = Source::from_channels(&rows?),
        }
    }
    let role = match () {
        () if read_only || !serves => Role::Secondary,
        () if source.replicates && !settings.circular_replication => Role::Secondary,
        () if followed || galera.is_some() => Role::Primary,
        () => Role::None,
    };
    let leads = role == Role::Primary;

    let epoch = match epoch(session, settings).await {
        // A secondary is reported even if it rejects the epoch query. All other roles need an epoch.
        outcome if role == Role::Secondary => skip_if_rejected(outcome, &mut refused)?,
        outcome => Some(outcome?),
    };
    gaps.epoch = epoch.is_none();
    // Without GTIDs, positions cannot be compared between nodes.
    gaps.gtids = text(&row, "counts").is_ok_and(|mode| !mode.starts_with("ON"));
    let mut file = None;
    if leads && followed {
        file = skip_if_rejected(log_file(session, (dialect.log)(version)).await, &mut refused)?.flatten();
    }
    let gtids = (dialect.gtids)(&row, text(&row, if leads { "written" } else { "replayed" })?);
    let mut listed = Some(Vec::new());
    if followed {
        listed = skip_if_rejected(replicas(session, dialect, version, identity).await, &mut refused)?;
    }
    gaps.streams |= listed.is_none();
    let mut position = None;
    if !gaps.gtids
        && let Some(gtids) = gtids
    {
        position = Some(Position { sequence: primary_log.measure(node, role, gtids, settings.timeout).await, file });
    }
    Ok(ProbeAnswer {
        address,
        // Do not use `server_id` as the identity of Galera nodes, because they usually share one.
        identity: galera.is_none().then(|| identity.to_owned()),
        server: galera.as_ref().and(text(&status, "wsrep_gcomm_uuid").ok()).map(str::to_owned),
        cluster: None,
        role,
        writable: !read_only && serves,
        epoch: epoch.unwrap_or_default(),
        connections: number(&row, "connections")?,
        connections_max: number(&row, "connections_max")?,
        active: number(&row, "active")?,
        position,
        replicas: listed.unwrap_or_default(),
        streams_as: source.streams_as,
        refused,
        version: version.to_owned(),
        gaps,
        galera,
        sessions: Sessions { patroni_idle_ms: None, delays_replay: yes(&row, "delaying").unwrap_or(false) },
    })
}

/// Lets the probe continue without a query that the node rejects, and records the first such rejection.
fn skip_if_rejected<T>(
    outcome: Result<T, ProbeError>,
    refused: &mut Option<ProbeError>,
) -> Result<Option<T>, ProbeError> {
    match outcome {
        Err(failure) if failure.cause.is_refusal() => {
            refused.get_or_insert(failure);
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}

/// Parses `NAME=value,…` into a row.
fn variables(list: &str) -> Row {
    let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_lowercase(), Some(value.to_owned()))).collect_map()
}

fn galera(status: &Row) -> Option<Galera> {
    let value = |name| text(status, name).unwrap_or_default();
    let unsynced = match (value("wsrep_cluster_status"), value("wsrep_local_state_comment"), value("wsrep_ready")) {
        ("Primary", "Synced", "ON") => None,
        ("Primary", state, _) | (state, ..) => Some(state.to_owned()),
    };
    value("wsrep_provider_name").eq_ignore_ascii_case("galera").then(|| Galera {
        cluster: value("wsrep_cluster_state_uuid").to_owned(),
        size: number(status, "wsrep_cluster_size").unwrap_or_default(),
        unsynced,
    })
}

/// Whether a Galera node serves queries. A donor (the source of a state transfer) does, even while it catches up
/// afterwards.
fn galera_serves(status: &Row) -> bool {
    let value = |name| text(status, name).unwrap_or_default();
    (value("wsrep_cluster_status"), value("wsrep_ready")) == ("Primary", "ON")
        && matches!(value("wsrep_local_state_comment"), "Synced" | "Donor/Desynced" | "Joined")
}

/// Whether an operator has closed a Galera node to applications. Such a node still responds to the probe's queries.
async fn rejects_queries(session: &mut Session) -> Result<bool, ProbeError> {
    let rows = session.rows("SHOW GLOBAL VARIABLES LIKE 'wsrep_reject_queries'").await?;
    Ok(rows.iter().any(|row| text(row, "value").is_ok_and(|value| value != "NONE")))
}

/// Whether a node replicates from another server.
struct Source {
    /// True if any replication thread is running, even if the source is unreachable. A promotion stops all of them.
    replicates: bool,
    streams_as: Option<String>,
}

impl Source {
    /// Parses MySQL's replica status, whose columns were renamed in 8.0.22.
    fn from_channels(rows: &[Row]) -> Self {
        let mut source = Self { replicates: false, streams_as: None };
        for row in rows {
            let column = |new, old| text(row, new).or_else(|_| text(row, old)).unwrap_or_default();
            // Skip group replication channels, because the group's primary has them too.
            if text(row, "channel_name").is_ok_and(|name| name.starts_with("group_replication_")) {
                continue;
            }
            let receives = column("replica_io_running", "slave_io_running");
            source.replicates |= receives != "No" || column("replica_sql_running", "slave_sql_running") != "No";
            if receives == "Yes" {
                source.streams_as = Some(source_name(column("source_server_id", "master_server_id")));
            }
        }
        source
    }
}

/// Returns the streaming name that all replicas of one MySQL server share.
fn source_name(server_id: &str) -> String {
    format!("source {server_id}")
}

/// Whether the account has the PROCESS privilege. The process list does not reveal this, because it silently omits
/// other accounts' sessions.
async fn can_list_sessions(session: &mut Session) -> Result<bool, ProbeError> {
    match session.rows("SELECT COUNT(*) FROM information_schema.innodb_cmp").await {
        Err(failure) if !failure.cause.is_refusal() => Err(failure),
        outcome => Ok(!outcome.is_err_and(|failure| failure.cause == ProbeErrorKind::Rights)),
    }
}

/// Runs the configured epoch query, which must return one row with one number.
async fn epoch(session: &mut Session, settings: &ProbeSettings) -> Result<u64, ProbeError> {
    let Some(query) = &settings.epoch_query else { return Ok(0) };
    let found = session.rows(query).await.and_then(|rows| {
        let found = only(rows).and_then(|row| number(&row, row.keys().next().map_or("", String::as_str)));
        // The query is at fault, not the node.
        found.map_err(|failure| ProbeError { cause: ProbeErrorKind::Query, ..failure })
    });
    found.map_err(|failure| ProbeError::new(failure.cause, format_args!("monitor.epoch_query: {}", failure.detail)))
}

/// Returns the number of the current log file and the byte offset in it. The number of `binlog.000012` is 12.
async fn log_file(session: &mut Session, query: &str) -> Result<Option<(u64, u64)>, ProbeError> {
    let rows = session.rows(query).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let number_of = text(row, "file")?.rsplit('.').next().and_then(|number| number.parse().ok());
    Ok(number_of.zip(Some(number(row, "position")?)))
}

/// Lists the replicas that stream from this node. It uses their ids if the account may read them, and the process list
/// otherwise.
async fn replicas(
    session: &mut Session,
    dialect: &Dialect,
    version: &str,
    identity: &str,
) -> Result<Vec<Replica>, ProbeError> {
    match session.rows((dialect.list)(version)).await {
        Err(failure) if failure.cause == ProbeErrorKind::Rights => {}
        rows => {
            let id = |row: &Row| text(row, "server_id").map(|id| Replica::Identity(id.to_owned()));
            return rows?.iter().take(REPLICAS_MAX).map(id).collect();
        }
    }
    let rows = processes::log_senders(session).await?;
    if rows.is_empty() && !can_list_sessions(session).await? {
        return Err(ProbeError::new(
            ProbeErrorKind::Rights,
            "the account needs the PROCESS privilege to see replicas and sessions",
        ));
    }
    let replica = |host: &str| match host.rsplit_once(':').map_or(host, |(host, _)| host).parse() {
        _ if dialect.sources.is_some() => Replica::Name(source_name(identity)),
        Ok(address) => Replica::Address(address),
        // The server shows a host name instead of an address, so the replica cannot be identified. Rely on the
        // replica's own report and its lag.
        Err(_) => Replica::Name(SOME_SOURCE.to_owned()),
    };
    Ok(rows.iter().take(REPLICAS_MAX).filter_map(|row| text(row, "host").ok()).map(replica).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_statements_depend_on_server_version() {
        let requested = |version| ((MYSQL_DIALECT.log)(version), (MYSQL_DIALECT.list)(version));
        assert_eq!(requested("5.7.44-log"), ("SHOW MASTER STATUS", "SHOW SLAVE HOSTS"));
        assert_eq!(requested("8.0.21"), ("SHOW MASTER STATUS", "SHOW SLAVE HOSTS"));
        assert_eq!(requested("8.0.36-28.1"), ("SHOW MASTER STATUS", "SHOW REPLICAS"));
        assert_eq!(requested("8.4.3"), ("SHOW BINARY LOG STATUS", "SHOW REPLICAS"));
        assert_eq!(requested("9.1.0-commercial"), ("SHOW BINARY LOG STATUS", "SHOW REPLICAS"));
        assert_eq!(requested("8.0.mysql_aurora.3.05"), ("SHOW MASTER STATUS", "SHOW SLAVE HOSTS"));
    }
}
