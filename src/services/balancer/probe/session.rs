//! A probe's authenticated database connection, and the classification of driver and server errors (DB-13).

use std::{error::Error as _, io};

use mysql_async::{Conn, prelude::Queryable};
use postroad_cluster::balancer::database::{
    evidence::{ProbeError, ProbeErrorKind},
    settings::{Engine, Protocol},
};
use postroad_core::collect::Collect;
use tokio_postgres::{Client, SimpleQueryMessage, config::SslMode, error::SqlState};

use super::{
    connect::{self, ConnectionTask},
    mysql_login,
    refusal::Login,
    row::Row,
    settings::Tls,
    tls::{self, Connector},
};

/// A connection.
pub(super) enum Session {
    Postgres { client: Client, _carrier: ConnectionTask },
    Mysql { connection: Box<Conn>, _carrier: ConnectionTask },
}

impl Session {
    /// Connects and authenticates.
    pub(super) async fn open(login: &Login) -> Result<Self, ProbeError> {
        // If the password is unreadable, try without it. A rejection still shows that the node is alive.
        let password = login.password.as_ref().ok().and_then(Option::as_deref);
        let opened = match login.settings.engine.protocol() {
            Protocol::Postgres => postgres(login, password).await,
            Protocol::Mysql => mysql(login, password).await,
        };
        opened.map_err(|failure| match &login.password {
            Err(reason) if failure.cause == ProbeErrorKind::Authentication => {
                ProbeError::new(failure.cause, format_args!("{reason}; {}", failure.detail))
            }
            _ => failure,
        })
    }

    /// Runs a query and returns its rows as text.
    pub(super) async fn rows(&mut self, query: &str) -> Result<Vec<Row>, ProbeError> {
        match self {
            Self::Postgres { client, .. } => {
                let messages = client.simple_query(query).await.map_err(|error| postgres_failure(&error, false))?;
                let rows = messages.into_iter().filter_map(|message| match message {
                    SimpleQueryMessage::Row(row) => Some(row),
                    _ => None,
                });
                let texts = |row: tokio_postgres::SimpleQueryRow| {
                    let names = row.columns().iter().map(|column| column.name().to_lowercase());
                    names.enumerate().map(|(index, name)| (name, row.get(index).map(str::to_owned))).collect_map()
                };
                Ok(rows.map(texts).collect())
            }
            Self::Mysql { connection, .. } => {
                let rows: Vec<mysql_async::Row> =
                    connection.query(query).await.map_err(|error| mysql_login::driver_failure(&error, false))?;
                Ok(rows.into_iter().map(mysql_texts).collect())
            }
        }
    }
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map")]
fn mysql_texts(row: mysql_async::Row) -> Row {
    let text = |at: usize| match row.as_ref(at)? {
        mysql_async::Value::NULL => None,
        mysql_async::Value::Bytes(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        other => Some(other.as_sql(true)),
    };
    let names = row.columns_ref().iter().map(|column| column.name_str().to_lowercase());
    names.enumerate().map(|(index, name)| (name, text(index))).collect_map()
}

async fn mysql(login: &Login, password: Option<&str>) -> Result<Session, ProbeError> {
    let (mut connection, carrier) = mysql_login::open(&login.settings, password, login.address).await?;
    if matches!(login.settings.engine, Engine::Mariadb | Engine::Mysql) {
        // Disable `wsrep_sync_wait`, or a partitioned Galera node would fail the very query that reveals the partition.
        // Errors are ignored, because other servers do not have this variable, and any other error recurs on the next
        // query.
        let _ = connection.query_drop("SET SESSION wsrep_sync_wait = 0").await;
        // If the server's default is off, the epoch query would start a transaction that never ends. That transaction
        // would keep reading the old epoch, and would block schema changes to the epoch's table.
        let _ = connection.query_drop("SET SESSION autocommit = 1").await;
    }
    Ok(Session::Mysql { connection: Box::new(connection), _carrier: carrier })
}

async fn postgres(login: &Login, password: Option<&str>) -> Result<Session, ProbeError> {
    match login.settings.tls {
        Tls::Disabled => connect_postgres(login, password, SslMode::Disable).await,
        Tls::Required { .. } => connect_postgres(login, password, SslMode::Require).await,
        // Like libpq, retry without TLS if TLS fails or the server has no matching rule.
        Tls::Preferred => match connect_postgres(login, password, SslMode::Prefer).await {
            Err(failure) if failure.cause == ProbeErrorKind::Tls => {
                connect_postgres(login, password, SslMode::Disable).await
            }
            Err(failure) if failure.detail.contains("pg_hba.conf") => {
                connect_postgres(login, password, SslMode::Disable).await.map_err(|_| failure)
            }
            outcome => outcome,
        },
    }
}

async fn connect_postgres(login: &Login, password: Option<&str>, mode: SslMode) -> Result<Session, ProbeError> {
    let settings = &login.settings;
    let mut config = tokio_postgres::Config::new();
    config.user(&settings.user).dbname(&settings.database).application_name("postroad").ssl_mode(mode);
    if let Some(password) = password {
        config.password(password);
    }
    let connector = Connector::new(tls::client_config(&settings.tls), login.address);
    let stream = connect::tcp(settings, login.address).await?;
    let connected = config.connect_raw(stream, connector).await;
    let (client, connection) = connected.map_err(|error| postgres_failure(&error, true))?;
    Ok(Session::Postgres { client, _carrier: ConnectionTask::spawn(connection) })
}

/// Classifies a driver error. `handshake` is true if the connection was still being opened.
fn postgres_failure(error: &tokio_postgres::Error, handshake: bool) -> ProbeError {
    if let Some(db_error) = error.as_db_error() {
        let detail = format_args!("{} {}", db_error.code().code(), db_error.message());
        return ProbeError::new(
            postgres_cause(db_error.code(), db_error.message(), db_error.routine(), handshake),
            detail,
        );
    }
    let text = match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    };
    let system = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    let cause = match system {
        _ if handshake && (closed(system) || error.is_closed()) => ProbeErrorKind::HandshakeClosed,
        _ if text.contains("TLS") && system.is_none_or(tls::is_refusal) => ProbeErrorKind::Tls,
        _ if text.contains("authentication") || text.contains("password") => ProbeErrorKind::Authentication,
        _ => ProbeErrorKind::Connection,
    };
    ProbeError::new(cause, text)
}

/// Classifies an error from the server. Such an error shows that the server is alive, unless it says that the server is
/// not accepting clients.
fn postgres_cause(code: &SqlState, message: &str, routine: Option<&str>, handshake: bool) -> ProbeErrorKind {
    match code.code() {
        "08P01" => pooler_cause(message),
        // The server is starting, is shutting down or has closed this connection, or a pooler has no server.
        class if class.starts_with("57P") || class.starts_with("08") => ProbeErrorKind::Connection,
        // Role and database connection limits use the same code as the server's limit, and messages are localized, so
        // check the routine.
        _ if *code == SqlState::TOO_MANY_CONNECTIONS => match routine {
            Some("InitializeSessionUserId") => ProbeErrorKind::Account,
            Some("CheckMyDatabase") => ProbeErrorKind::Closed,
            _ => ProbeErrorKind::Saturated,
        },
        // The server is out of memory or disk space, does not allow connections to the database, or cannot read its own
        // files.
        class if handshake && ["53", "55", "58", "XX"].iter().any(|prefix| class.starts_with(prefix)) => {
            ProbeErrorKind::Closed
        }
        class if class.starts_with("28") => ProbeErrorKind::Authentication,
        _ if *code == SqlState::INSUFFICIENT_PRIVILEGE => ProbeErrorKind::Rights,
        _ if handshake && *code == SqlState::UNDEFINED_DATABASE => ProbeErrorKind::Authentication,
        _ if handshake => ProbeErrorKind::Account,
        _ => ProbeErrorKind::Query,
    }
}

/// Classifies a `PgBouncer` error by its message, because all its errors share one code and are never localized. Any
/// unlisted message means that it has no server or is shutting down.
fn pooler_cause(message: &str) -> ProbeErrorKind {
    const CAUSES: [(ProbeErrorKind, &[&str]); 9] = [
        // Newer releases quote the reason why the server rejected the pool's last login.
        (ProbeErrorKind::Account, &["too many connections for role", "not permitted to log in"]),
        (ProbeErrorKind::Saturated, &["too many clients", "remaining connection slots"]),
        (ProbeErrorKind::Closed, &["too many connections for database", "not currently accepting connections"]),
        (ProbeErrorKind::Saturated, &["no more connections allowed", "max_db_client_connections"]),
        (ProbeErrorKind::Busy, &["query_wait_timeout", "query_timeout", "query timeout"]),
        (ProbeErrorKind::Closed, &["is disabled", "does not allow connections"]),
        (
            ProbeErrorKind::Authentication,
            &["authentication failed", "no such user", "no such database", "login rejected", "wrong password type"],
        ),
        (ProbeErrorKind::Account, &["max_user_client_connections", "startup parameter", "not allowed"]),
        (ProbeErrorKind::Tls, &["SSL required"]),
    ];
    let found = CAUSES.iter().find(|(_, phrases)| phrases.iter().any(|phrase| message.contains(phrase)));
    found.map_or(ProbeErrorKind::Connection, |(cause, _)| *cause)
}

/// Whether the other side closed the connection.
fn closed(error: Option<&io::Error>) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    error.is_some_and(|error| matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe | ConnectionAborted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pooler_that_rejects_the_monitor_counts_as_alive() {
        for (message, expected) in [
            ("password authentication failed", ProbeErrorKind::Authentication),
            ("SASL authentication failed", ProbeErrorKind::Authentication),
            ("no such database: postgres", ProbeErrorKind::Authentication),
            ("no more connections allowed (max_client_conn)", ProbeErrorKind::Saturated),
            ("pgbouncer cannot connect to server", ProbeErrorKind::Connection),
            ("server login has been failing, try again later (server_login_retry)", ProbeErrorKind::Connection),
            ("client_login_timeout (server down)", ProbeErrorKind::Connection),
            ("login has been failing, cached error: too many connections for role \"a\"", ProbeErrorKind::Account),
            ("login has been failing, cached error: sorry, too many clients already", ProbeErrorKind::Saturated),
            ("query_wait_timeout", ProbeErrorKind::Busy),
            ("client connections exceeded (max_db_client_connections)", ProbeErrorKind::Saturated),
            ("client connections exceeded (max_user_client_connections)", ProbeErrorKind::Account),
            ("database \"shop\" is disabled", ProbeErrorKind::Closed),
            ("login rejected", ProbeErrorKind::Authentication),
            ("SSL required", ProbeErrorKind::Tls),
        ] {
            assert_eq!(postgres_cause(&SqlState::PROTOCOL_VIOLATION, message, None, true), expected, "{message}");
        }
    }
}
