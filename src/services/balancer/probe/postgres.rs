//! The probe query for PostgreSQL (DB-16), tested with version 15.

use std::net::SocketAddr;

use postroad_cluster::balancer::{
    database::evidence::{Gaps, Position, ProbeAnswer, ProbeError, ProbeErrorKind, Replica, Role, Sessions},
    limits::REPLICAS_MAX,
};

use super::{
    row::{number, only, optional_number, text, yes},
    session::Session,
};

/// A single statement, so that all values describe the same instant.
///
/// - A primary's timeline comes from its WAL file name, because the control file lags after a promotion.
/// - A standby's timeline is the newest one that it has received.
/// - A server that no replica can follow counts as standalone.
/// - The start time and port identify the server, because no two servers of a cluster start in the same microsecond on
///   the same port.
/// - Patroni logs in as a superuser, which has the privileges of the bootstrap role (OID 10). Otherwise any application
///   could stop all writes by choosing Patroni's name for a session.
/// - Replay is delayed if the startup process waits for a recovery conflict. Backup scripts may also pause replay for a
///   dump.
const QUERY: &str = "\
SELECT extract(epoch FROM pg_postmaster_start_time()) || ' ' || current_setting('port') AS server,
       (SELECT system_identifier FROM pg_control_system()) AS cluster,
       pg_is_in_recovery() AS standby,
       current_setting('transaction_read_only') AS read_only,
       current_setting('max_wal_senders')::int > 0 AS followed,
       CASE WHEN pg_is_in_recovery()
            THEN greatest((SELECT timeline_id FROM pg_control_checkpoint()),
                          (SELECT min_recovery_end_timeline FROM pg_control_recovery()),
                          (SELECT max(received_tli) FROM pg_stat_wal_receiver))::bigint
            ELSE ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::bigint
       END AS epoch,
       pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END,
                       '0/0')::bigint AS position,
       (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend') AS connections,
       current_setting('max_connections') AS connections_max,
       (SELECT count(*) FROM pg_stat_activity
         WHERE backend_type = 'client backend' AND state IN ('active', 'fastpath function call')
           AND pid <> pg_backend_pid()) AS active,
       (SELECT json_agg(json_build_array(application_name, host(client_addr)))
          FROM pg_stat_replication WHERE state = 'streaming') AS replicas,
       (SELECT conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming') AS receiver,
       (SELECT min(greatest(0, extract(epoch FROM now() - state_change) * 1000))::bigint FROM pg_stat_activity
         WHERE application_name IN ('Patroni', 'Patroni heartbeat')
           AND pg_has_role(usesysid, 10::oid, 'USAGE')) AS patroni_idle_ms,
       EXISTS (SELECT FROM pg_stat_activity
                WHERE application_name = 'pg_dump'
                   OR backend_type = 'startup' AND (wait_event_type IN ('Lock', 'BufferPin', 'Buffer')
                                                    OR wait_event LIKE 'RecoveryConflict%')) AS delays_replay,
       pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all,
       current_setting('cluster_name') AS cluster_name,
       current_setting('server_version') AS version";

/// Whether a read-only session means that the server is read-only. A setting of the monitoring account, its database or
/// its session does not apply to applications. Such a setting also hides the server's own value, which only a superuser
/// can then read, so the server counts as writable.
const IS_SERVER_READ_ONLY: &str = "\
SELECT current_setting('transaction_read_only')::bool
       AND NOT (setting::bool AND source IN ('user', 'database', 'database user', 'client', 'session')) AS read_only
  FROM pg_settings WHERE name = 'default_transaction_read_only'";

/// Probes the node behind `session`.
pub(super) async fn run_probe(session: &mut Session, address: SocketAddr) -> Result<ProbeAnswer, ProbeError> {
    let row = only(session.rows(QUERY).await?)?;
    let standby = yes(&row, "standby")?;
    // Without the privilege, the views return empty columns instead of an error.
    let is_unprivileged = !yes(&row, "sees_all")?;
    let replicas = match row.get("replicas").cloned().flatten() {
        Some(list) => replicas(&list)?,
        None => Vec::new(),
    };
    let mut refused = is_unprivileged.then(|| {
        ProbeError::new(ProbeErrorKind::Rights, "the account needs the pg_monitor role to see replicas and sessions")
    });
    let mut writable = !standby && !yes(&row, "read_only")?;
    if !standby && !writable {
        // This is a separate query, so that other probes do not depend on access to `pg_settings`.
        match session.rows(IS_SERVER_READ_ONLY).await {
            Err(failure) if failure.cause.is_refusal() => refused = Some(failure),
            rows => writable = !yes(&only(rows?)?, "read_only")?,
        }
    }
    Ok(ProbeAnswer {
        address,
        // `cluster_name` cannot identify a server, because it is the same on all servers in Debian and under Patroni.
        identity: None,
        server: Some(text(&row, "server")?.to_owned()),
        cluster: Some(text(&row, "cluster")?.to_owned()),
        role: match (standby, yes(&row, "followed")?) {
            (true, _) => Role::Secondary,
            (false, true) => Role::Primary,
            (false, false) => Role::None,
        },
        writable,
        epoch: number(&row, "epoch")?,
        connections: number(&row, "connections")?,
        connections_max: number(&row, "connections_max")?,
        active: number(&row, "active")?,
        // A standby that has replayed nothing yet returns null.
        position: optional_number(&row, "position")?.map(Position::bytes),
        replicas,
        streams_as: match row.get("receiver") {
            Some(Some(connection)) => Some(receiver_name(connection, text(&row, "cluster_name")?)),
            _ => None,
        },
        refused,
        version: text(&row, "version")?.to_owned(),
        gaps: Gaps { streams: is_unprivileged, ..Gaps::default() },
        galera: None,
        sessions: Sessions {
            patroni_idle_ms: optional_number(&row, "patroni_idle_ms")?,
            delays_replay: standby && yes(&row, "delays_replay")?,
        },
    })
}

/// Returns when the server that sent `answer` started, in seconds since 1970.
pub(super) fn start_time(answer: &ProbeAnswer) -> Option<f64> {
    answer.server.as_deref()?.split(' ').next()?.parse().ok()
}

fn replicas(list: &str) -> Result<Vec<Replica>, ProbeError> {
    let read: Result<Vec<(String, Option<String>)>, _> = serde_json::from_str(list);
    let rows =
        read.map_err(|error| ProbeError::new(ProbeErrorKind::Answer, format_args!("invalid replica list: {error}")))?;
    let replicas = rows.into_iter().take(REPLICAS_MAX).filter_map(|(name, address)| match name.as_str() {
        "" => address.and_then(|address| address.parse().ok()).map(Replica::Address),
        _ => Some(Replica::Name(name)),
    });
    Ok(replicas.collect())
}

/// Returns a standby's streaming name: the `application_name` of its connection, or else its `cluster_name`. The server
/// shows the connection string as it was used (`name=value …`), or as it is configured after a timeline change.
fn receiver_name(connection: &str, cluster_name: &str) -> String {
    const KEY: &str = "application_name=";
    // Skip matches inside `fallback_application_name`. Its value is the default that is applied below.
    let mut given = connection.match_indices(KEY).filter(|(offset, _)| !connection[..*offset].ends_with('_'));
    let name = given.next().map_or("", |(offset, _)| {
        let rest = &connection[offset + KEY.len()..];
        // A value may contain spaces, but the next parameter's name does not.
        let end = rest.find('=').map_or(rest.len(), |next| rest[..next].rfind([' ', '&']).unwrap_or(next));
        rest[..end].trim_matches('\'')
    });
    let names = [name, cluster_name, "walreceiver"];
    names.into_iter().find(|name| !name.is_empty()).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_replicas_by_name_or_else_by_address() {
        let list = r#"[["db-2","10.0.0.2"],["","10.0.0.3"],["",null],["walreceiver",null]]"#;
        let name = |name: &str| Replica::Name(name.into());
        let expected = [name("db-2"), Replica::Address("10.0.0.3".parse().unwrap()), name("walreceiver")];
        assert_eq!(replicas(list).unwrap(), expected);
        assert_eq!(replicas("{").unwrap_err().cause, ProbeErrorKind::Answer);
    }

    #[test]
    fn derives_standby_application_name_from_connection_string() {
        let table = [
            ("user=r application_name=db-2 fallback_application_name=15/main port=5432", "15/main", "db-2"),
            ("user=r dbname=replication fallback_application_name=15/main sslmode=prefer", "15/main", "15/main"),
            ("application_name=our first one sslmode=prefer", "15/main", "our first one"),
            ("host=10.0.0.1 user=r application_name='db-2'", "", "db-2"),
            ("postgresql://r@10.0.0.1/?application_name=db-2&sslmode=prefer", "15/main", "db-2"),
            ("host=10.0.0.1 port=5432", "15/main", "15/main"),
            ("host=10.0.0.1 port=5432", "", "walreceiver"),
        ];
        for (connection, cluster_name, expected) in table {
            assert_eq!(receiver_name(connection, cluster_name), expected, "{connection}");
        }
    }
}
