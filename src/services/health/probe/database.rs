//! Checks whether a database server accepts sessions, without needing an account. Servers block a host after too many
//! connection errors, so the probes send nothing that counts as one. [`Login`] says whether the server logged the
//! attempt.

use std::io;

use postroad_host::system::dial::plain;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// How a server that accepts sessions responded to a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Login {
    /// It accepted the login or asked for a password. Neither is logged.
    Unlogged,
    Rejected,
}

/// PostgreSQL's 8-byte GSSAPI encryption request. The server replies with one byte, and logs nothing if the connection
/// is then closed. A TLS request is not used, because the server would log a failed handshake.
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// Why a server is not accepting sessions. A rejected account is not an error.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("{}", plain(.0))]
    Io(#[from] io::Error),
    #[error("not a PostgreSQL response")]
    NotPostgres,
    #[error("it cannot start a session")]
    CannotStartSession,
    /// PostgreSQL is starting, recovering or shutting down. Contains the server's message.
    #[error("it rejects sessions: {0}")]
    CannotConnectNow(String),
    #[error("not a MariaDB or MySQL greeting")]
    NotMysqlGreeting,
    #[error("not a MariaDB or MySQL response")]
    NotMysqlResponse,
    #[error("it rejects sessions: it is in offline mode")]
    Offline,
    #[error("the login handshake did not complete")]
    IncompleteHandshake,
}

/// The maximum number of messages before a session is ready. PostgreSQL sends about twenty settings.
const MESSAGES_MAX: usize = 100;

/// Sends an encryption request, to which PostgreSQL responds even while it rejects sessions.
pub(super) async fn postgres_responds(mut stream: TcpStream) -> Result<(), LoginError> {
    stream.write_all(&GSS_REQUEST).await?;
    match stream.read_u8().await? {
        // Yes, no, or an error from an old server.
        b'G' | b'N' | b'E' => Ok(()),
        _ => Err(LoginError::NotPostgres),
    }
}

/// Starts a PostgreSQL session, as `pg_isready` does. A server that is starting, recovering or shutting down reports
/// that before it checks the account.
pub(super) async fn postgres(mut stream: TcpStream) -> Result<Login, LoginError> {
    const VERSION_3: &[u8] = &[0, 3, 0, 0];
    const TERMINATE: &[u8] = b"X\0\0\0\x04";
    let startup = [VERSION_3, b"user\0", ACCOUNT, b"\0database\0postgres\0\0"].concat();
    let length = (4 + startup.len() as u32).to_be_bytes();
    stream.write_all(&[&length[..], &startup].concat()).await?;
    for _ in 0..MESSAGES_MAX {
        let kind = stream.read_u8().await?;
        let length = stream.read_u32().await? as usize;
        if !(4..=PACKET_BYTES_MAX).contains(&length) {
            // A server that cannot start a process reports the error in the oldest protocol version, which has no
            // length field.
            return Err(if kind == b'E' { LoginError::CannotStartSession } else { LoginError::NotPostgres });
        }
        let mut body = vec![0; length - 4];
        stream.read_exact(&mut body).await?;
        match kind {
            // The server asks for a password. It logs nothing if the client disconnects now, because psql does the same
            // to prompt its user.
            b'R' if body != [0; 4] => return Ok(Login::Unlogged),
            b'R' | b'S' | b'K' | b'N' => {}
            b'Z' => return stream.write_all(TERMINATE).await.map(|()| Login::Unlogged).map_err(LoginError::Io),
            b'E' => {
                let field = |name: &[u8]| body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(name));
                // `cannot_connect_now`
                if field(b"C") != Some(b"57P03") {
                    return Ok(Login::Rejected);
                }
                let message = String::from_utf8_lossy(field(b"M").unwrap_or_default());
                return Err(LoginError::CannotConnectNow(message.into_owned()));
            }
            _ => break,
        }
    }
    Err(LoginError::NotPostgres)
}

/// The account name for logins. If it exists without a password, the probe logs out immediately.
const ACCOUNT: &[u8] = b"postroad";

/// The largest packet that is read. Greetings and errors are a few hundred bytes.
const PACKET_BYTES_MAX: usize = 4 << 10;

/// The first bytes of MySQL error 3032 (offline mode).
const OFFLINE: [u8; 3] = [0xff, 0xd8, 0x0b];

/// The maximum number of server packets during a login. The longest exchange has five.
const PACKETS_MAX: usize = 8;

/// The client capability flags: the MySQL 4.1 protocol, hashed passwords and authentication plugins.
const CAPABILITIES: u32 = 0x0000_0200 | 0x0000_8000 | 0x0008_0000;

/// Logs in to a MariaDB or MySQL server, which is expected to reject the login.
///
/// A server blocks a host after 100 abandoned logins, so this function completes the login with whichever method the
/// server requests. The driver that the balancer's probes use is unsuitable, because it abandons a login with an
/// unknown method, and servers choose a random method for nonexistent accounts.
pub(super) async fn mysql(mut stream: TcpStream) -> Result<Login, LoginError> {
    let (mut number, greeting) = packet(&mut stream).await?;
    match greeting.first() {
        Some(10) => {}
        // The server has too many connections or rejects this host, but it is alive.
        Some(0xff) => return Ok(Login::Rejected),
        _ => return Err(LoginError::NotMysqlGreeting),
    }
    let mut response = [&CAPABILITIES.to_le_bytes()[..], &(PACKET_BYTES_MAX as u32).to_le_bytes()].concat();
    // The utf8mb4 character set, followed by the reserved bytes.
    response.push(45);
    response.extend([0; 23]);
    // An empty password.
    response.extend([ACCOUNT, b"\0\0mysql_native_password\0"].concat());
    for _ in 0..PACKETS_MAX {
        send(&mut stream, number.wrapping_add(1), &response).await?;
        let payload;
        (number, payload) = packet(&mut stream).await?;
        match payload.first() {
            _ if payload.starts_with(&OFFLINE) => return Err(LoginError::Offline),
            Some(0xff) => return Ok(Login::Rejected),
            Some(0) => {
                const QUIT: u8 = 1;
                return send(&mut stream, 0, &[QUIT]).await.map(|()| Login::Unlogged);
            }
            // This method expects a signature of a fixed length. All other methods accept an empty reply for an empty
            // password.
            _ if payload.starts_with(b"\xfeclient_ed25519") => response = vec![0; 64],
            _ => response = Vec::new(),
        }
    }
    Err(LoginError::IncompleteHandshake)
}

/// Reads the next packet, and returns its sequence number and payload.
async fn packet(stream: &mut TcpStream) -> Result<(u8, Vec<u8>), LoginError> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await?;
    let length = u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize;
    if length > PACKET_BYTES_MAX {
        return Err(LoginError::NotMysqlResponse);
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    Ok((header[3], payload))
}

async fn send(stream: &mut TcpStream, number: u8, payload: &[u8]) -> Result<(), LoginError> {
    let mut bytes = (payload.len() as u32).to_le_bytes();
    bytes[3] = number;
    stream.write_all(&[&bytes[..], payload].concat()).await.map_err(LoginError::Io)
}
