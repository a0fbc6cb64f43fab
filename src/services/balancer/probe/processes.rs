//! Reads the process list of a MariaDB or MySQL server.
//!
//! The server filters and counts `information_schema.processlist`, which keeps the response small. However, MariaDB
//! builds that table on disk, so the query fails while the disk is full. A full disk is a common reason to demote a
//! primary, so the probe then falls back to `SHOW PROCESSLIST`, which needs no disk space.

use postroad_cluster::balancer::database::{
    evidence::{ProbeError, ProbeErrorKind},
    settings::Engine,
};

use super::{
    row::{Row, only, text},
    session::Session,
};

/// The commands of idle sessions and of replication threads.
const INACTIVE_COMMANDS: [&str; 8] =
    ["Sleep", "Daemon", "Binlog Dump", "Binlog Dump GTID", "Slave_IO", "Slave_SQL", "Slave_worker", "Connect"];

/// The commands of a MariaDB replica's threads. Reading MariaDB's replica status would need an extra privilege.
const REPLICA_COMMANDS: [&str; 2] = ["Slave_IO", "Slave_SQL"];

const SYSTEM_USER: &str = "system user";

/// How `mysqldump`, `mariadb-dump` and `mydumper` begin the query that reads a table.
const DUMP_QUERY: &str = "SELECT /*!40001 SQL_NO_CACHE */";

const COUNT: &str = "SELECT COUNT(*) FROM information_schema.processlist";

/// Runs a `SELECT` that has no `FROM` clause, and adds three columns to its row:
///
/// - `active` counts the active sessions of all accounts, excluding replication threads and the probe itself.
/// - `replicating` counts the threads that replicate from another server.
/// - `delaying` counts the running dumps, and the replication threads that wait for a lock.
pub(super) async fn row_with_counts(session: &mut Session, engine: Engine, select: &str) -> Result<Row, ProbeError> {
    let inactive = INACTIVE_COMMANDS.join("', '");
    let is_active = format!("command NOT IN ('{inactive}') AND user <> '{SYSTEM_USER}' AND id <> CONNECTION_ID()");
    let is_replicating = if engine == Engine::Mysql {
        format!("user = '{SYSTEM_USER}'")
    } else {
        format!("command IN ('{}')", REPLICA_COMMANDS.join("', '"))
    };
    let is_delaying =
        format!("info LIKE '{DUMP_QUERY}%' OR (user = '{SYSTEM_USER}' AND state LIKE 'Waiting for % lock')");
    let query = format!(
        "{select}, ({COUNT} WHERE {is_active}) AS active, ({COUNT} WHERE {is_replicating}) AS replicating, \
         ({COUNT} WHERE {is_delaying}) AS delaying"
    );
    match session.rows(&query).await {
        Err(failure) if failure.cause == ProbeErrorKind::Query && engine != Engine::Mysql => {}
        rows => return only(rows?),
    }

    let mut row = only(session.rows(&format!("{select}, CONNECTION_ID() AS id")).await?)?;
    let own_id = text(&row, "id")?;
    let mut active = 0_u64;
    let mut replicating = 0_u64;
    let mut delaying = 0_u64;
    for process in session.rows("SHOW PROCESSLIST").await? {
        let column = |name| text(&process, name).unwrap_or_default();
        let command = column("command");
        if REPLICA_COMMANDS.contains(&command) {
            replicating += 1;
        }
        if !INACTIVE_COMMANDS.contains(&command) && column("user") != SYSTEM_USER && column("id") != own_id {
            active += 1;
        }
        let waits_for_lock = column("state").starts_with("Waiting for ") && column("state").ends_with(" lock");
        if column("info").starts_with(DUMP_QUERY) || (column("user") == SYSTEM_USER && waits_for_lock) {
            delaying += 1;
        }
    }
    row.insert("active".to_owned(), Some(active.to_string()));
    row.insert("replicating".to_owned(), Some(replicating.to_string()));
    row.insert("delaying".to_owned(), Some(delaying.to_string()));
    Ok(row)
}

/// Returns the sessions that send the binary log to a replica. Each row has a `host` column.
pub(super) async fn log_senders(session: &mut Session) -> Result<Vec<Row>, ProbeError> {
    match session.rows("SELECT host FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'").await {
        Err(failure) if failure.cause == ProbeErrorKind::Query => {}
        rows => return rows,
    }
    let mut rows = session.rows("SHOW PROCESSLIST").await?;
    rows.retain(|row| text(row, "command").is_ok_and(|command| command.starts_with("Binlog Dump")));
    Ok(rows)
}
