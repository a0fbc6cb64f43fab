//! Performs the MySQL protocol login for a probe. The driver cannot send a PROXY header or bind a source address, and
//! its TLS rejects common certificates. The driver therefore connects to a local socket of this process, which forwards
//! its packets.
//!
//! Servers count abandoned handshakes and block an address after 100 of them, so every handshake is completed.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use mysql_async::{Conn, OptsBuilder};
use postroad_cluster::balancer::database::evidence::{ProbeError, ProbeErrorKind};
use postroad_core::time::Entropy;
use postroad_host::system::entropy::SystemEntropy;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream, UnixListener},
};

use super::{
    connect::{self, ConnectionTask, lost},
    settings::{ProbeSettings, Tls},
    tls,
};

/// The largest packet that a probe accepts. Responses are typically a few kilobytes.
const PACKET_BYTES_MAX: usize = 1 << 20;
/// The maximum number of server packets in one login. The longest exchange, an authentication method switch followed by
/// a public key, has four.
const ROUNDS_MAX: usize = 8;
/// The size of the login packet before the user name. Sending only this part requests TLS.
const LOGIN_HEAD_BYTES: usize = 32;
/// `CLIENT_SSL`, in the second byte of the capabilities.
const TLS_BIT: u8 = 0x08;

/// The first bytes of the server's packets.
const OK: u8 = 0;
const OTHER_METHOD: u8 = 0xfe;
const ERROR: u8 = 0xff;
/// `caching_sha2_password` accepted the password. The OK packet follows without a reply from the client.
const FAST_SUCCESS: [u8; 2] = [1, 3];

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Connects and logs in.
pub(super) async fn open(
    settings: &ProbeSettings,
    password: Option<&str>,
    address: SocketAddr,
) -> Result<(Conn, ConnectionTask), ProbeError> {
    let mut far = connect::tcp(settings, address).await?;
    // Until the greeting arrives, closing the socket sends a reset. If a stalled server later finds a reset connection
    // in its backlog, it does not count that as an abandoned handshake.
    SockRef::from(&far).set_linger(Some(Duration::ZERO)).map_err(lost)?;
    let (_, greeting) = read(&mut far).await.map_err(io_failure)?;
    SockRef::from(&far).set_linger(None).map_err(lost)?;
    check(&greeting)?;
    let offers_tls = offers_tls(&greeting).ok_or_else(|| {
        ProbeError::new(ProbeErrorKind::Answer, "the server did not send a MariaDB or MySQL greeting")
    })?;
    let options = OptsBuilder::default()
        .user(Some(settings.user.clone()))
        .pass(password)
        .prefer_socket(false)
        // Set these explicitly so that the driver does not query them.
        .max_allowed_packet(Some(PACKET_BYTES_MAX))
        .wait_timeout(Some(28_800));
    let (local_listener, options) =
        LocalListener::open(offers_tls && settings.tls != Tls::Disabled, options).await.map_err(lost)?;
    let driver = async { Conn::new(options).await.map_err(|error| driver_failure(&error, true)) };
    match tokio::try_join!(biased; forward_login(local_listener, far, &greeting, &settings.tls, address), driver) {
        Ok((carrier, connection)) => Ok((connection, carrier)),
        Err(failure) if settings.proxy_protocol && failure.cause == ProbeErrorKind::HandshakeClosed => {
            Err(ProbeError { cause: ProbeErrorKind::Header, ..failure })
        }
        Err(failure) => Err(failure),
    }
}

/// The local socket that accepts the driver's single connection. If another local process connects first, one probe
/// fails, but that process gains nothing because it still has to log in itself.
enum LocalListener {
    Plain(TcpListener),
    /// Used if the connection to the server has TLS. Some authentication methods then expect the plain password, and
    /// the driver sends that over a Unix socket just as it would over TLS.
    Encrypted(UnixListener),
}

impl LocalListener {
    async fn open(encrypts: bool, options: OptsBuilder) -> io::Result<(Self, OptsBuilder)> {
        if encrypts {
            // An abstract name, which leaves no file.
            let name = format!("\0postroad-probe-{:016x}", SystemEntropy.next_u64());
            return Ok((Self::Encrypted(UnixListener::bind(&name)?), options.socket(Some(name))));
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        Ok((Self::Plain(listener), options.ip_or_hostname("127.0.0.1").tcp_port(port)))
    }

    async fn accept(self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Plain(listener) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Self::Encrypted(listener) => Ok(Box::new(listener.accept().await?.0)),
        }
    }
}

/// Forwards the driver's login to the server, then forwards all later traffic.
async fn forward_login(
    local_listener: LocalListener,
    mut far: TcpStream,
    greeting: &[u8],
    requested: &Tls,
    address: SocketAddr,
) -> Result<ConnectionTask, ProbeError> {
    let encrypts = matches!(local_listener, LocalListener::Encrypted(_));
    let mut near = local_listener.accept().await.map_err(lost)?;
    write(&mut near, 0, greeting).await.map_err(lost)?;
    let (_, mut login) = read(&mut near).await.map_err(lost)?;
    if login.len() < LOGIN_HEAD_BYTES {
        return Err(ProbeError::new(ProbeErrorKind::Connection, "another process connected instead of the probe"));
    }
    let (mut far, trusted): (Box<dyn Stream>, _) = if encrypts {
        login[1] |= TLS_BIT;
        write(&mut far, 1, &login[..LOGIN_HEAD_BYTES]).await.map_err(io_failure)?;
        let (stream, trusted) = tls::encrypt_then_check(far, requested, address).await.map_err(io_failure)?;
        (Box::new(stream), trusted)
    } else {
        (
            Box::new(far),
            if matches!(requested, Tls::Required { .. }) { Err("the node does not support TLS") } else { Ok(()) },
        )
    };
    // The TLS request uses a sequence number that the driver does not know about, so later packets are renumbered.
    let shift = u8::from(encrypts);
    if let Err(reason) = trusted {
        // The server is not trusted. Complete the handshake with a dummy user name and no password, so that it does not
        // count as abandoned.
        let dummy_login = [&login[..LOGIN_HEAD_BYTES], b"postroad-declined\0\0mysql_native_password\0\0"].concat();
        finish_login(&mut far, 1 + shift, &dummy_login).await;
        return Err(ProbeError::new(ProbeErrorKind::Tls, reason));
    }
    write(&mut far, 1 + shift, &login).await.map_err(io_failure)?;
    for _ in 0..ROUNDS_MAX {
        let (number, packet) = read(&mut far).await.map_err(io_failure)?;
        check(&packet)?;
        if let Some(method) = unknown_method(&packet) {
            finish_login(&mut far, number.wrapping_add(1), &[]).await;
            let reason = format!("probes support mysql_native_password and caching_sha2_password, but not {method:?}");
            return Err(ProbeError::new(ProbeErrorKind::Authentication, reason));
        }
        write(&mut near, number.wrapping_sub(shift), &packet).await.map_err(lost)?;
        if packet.first() == Some(&OK) {
            return Ok(ConnectionTask::spawn(async move { copy_bidirectional(&mut near, &mut far).await }));
        }
        if packet != FAST_SUCCESS {
            let (_, reply) = read(&mut near).await.map_err(lost)?;
            write(&mut far, number.wrapping_add(1), &reply).await.map_err(io_failure)?;
        }
    }
    Err(ProbeError::new(ProbeErrorKind::Answer, "the login handshake did not complete"))
}

/// Sends `first`, and then empty replies until the server accepts or rejects the login.
async fn finish_login(far: &mut impl Stream, mut number: u8, first: &[u8]) {
    for round in 0..ROUNDS_MAX {
        let exchange = async {
            write(far, number, if round == 0 { first } else { &[] }).await?;
            read(far).await
        };
        match exchange.await {
            Ok((last, packet)) if !matches!(packet.first(), Some(&(OK | ERROR))) => number = last.wrapping_add(1),
            _ => return,
        }
    }
}

/// If the server requests an authentication method that the driver does not support, returns its name. This must be
/// caught here, because the driver panics on some methods.
fn unknown_method(packet: &[u8]) -> Option<String> {
    let name = packet.strip_prefix(&[OTHER_METHOD])?.split(|byte| *byte == 0).next()?;
    let is_known = name == b"mysql_native_password" || name == b"caching_sha2_password";
    (!is_known).then(|| String::from_utf8_lossy(name).into_owned())
}

/// Returns `None` if the packet is not a greeting.
fn offers_tls(greeting: &[u8]) -> Option<bool> {
    const PROTOCOL: u8 = 10;
    let rest = greeting.strip_prefix(&[PROTOCOL])?;
    let version_end = rest.iter().position(|byte| *byte == 0)?;
    // The connection's id, eight bytes of the challenge and a filler come before the capabilities.
    Some(rest.get(version_end + 1 + 4 + 8 + 1 + 1)? & TLS_BIT != 0)
}

/// Reads the next packet, and returns its sequence number and payload.
async fn read(stream: &mut impl Stream) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    let length = u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize;
    if length > PACKET_BYTES_MAX {
        return Err(io::Error::other("the server does not speak the MariaDB or MySQL protocol"));
    }
    let mut packet = vec![0; length];
    stream.read_exact(&mut packet).await?;
    Ok((head[3], packet))
}

async fn write(stream: &mut impl Stream, number: u8, packet: &[u8]) -> io::Result<()> {
    let mut head = (packet.len() as u32).to_le_bytes();
    head[3] = number;
    stream.write_all(&[&head[..], packet].concat()).await?;
    stream.flush().await
}

fn io_failure(error: io::Error) -> ProbeError {
    ProbeError::new(if tls::is_refusal(&error) { ProbeErrorKind::Tls } else { ProbeErrorKind::HandshakeClosed }, error)
}

/// Returns an error if the packet is a server error.
fn check(packet: &[u8]) -> Result<(), ProbeError> {
    let [ERROR, low, high, rest @ ..] = packet else { return Ok(()) };
    // Skip the `#` and the five-character SQL state.
    let message = if rest.starts_with(b"#") { rest.get(6..).unwrap_or_default() } else { rest };
    Err(server_failure(u16::from_le_bytes([*low, *high]), &String::from_utf8_lossy(message), true))
}

/// Classifies a driver error. `handshake` is true if the connection was still being opened.
pub(super) fn driver_failure(error: &mysql_async::Error, handshake: bool) -> ProbeError {
    match error {
        mysql_async::Error::Server(payload) => server_failure(payload.code, &payload.message, handshake),
        _ => ProbeError::new(ProbeErrorKind::Connection, error),
    }
}

/// Classifies an error from the server. Such an error shows that the server is alive, unless it says that the server is
/// not accepting clients.
fn server_failure(code: u16, message: &str, handshake: bool) -> ProbeError {
    let cause = match code {
        1040 | 1135 => ProbeErrorKind::Saturated,
        // The server is out of memory, or has blocked this address after too many errors.
        1037 | 1041 | 1129 if handshake => ProbeErrorKind::Closed,
        // MySQL 9 has additional error codes for offline mode.
        _ if code == 3032 || message.contains("in offline mode") => ProbeErrorKind::Offline,
        1130 if message.contains("Proxy header") => ProbeErrorKind::Header,
        // The server could not read the login packet.
        1043 | 1153 | 1156..=1161 if handshake => ProbeErrorKind::HandshakeClosed,
        // The server is shutting down or has closed this connection, or another balancer has no node available.
        1053 | 1152..=1161 | 1184 | 1927 | 3168 | 3169 | 4031 | 9043 => ProbeErrorKind::Connection,
        // Galera is not ready.
        1047 => ProbeErrorKind::Answer,
        1044 | 1045 | 1049 | 1130 | 1698 if handshake => ProbeErrorKind::Authentication,
        1044 | 1045 | 1142 | 1143 | 1227 | 1370 => ProbeErrorKind::Rights,
        // The account is at its limit or has expired.
        1226 | 1820 => ProbeErrorKind::Account,
        _ if handshake => ProbeErrorKind::Account,
        _ => ProbeErrorKind::Query,
    };
    ProbeError::new(cause, format_args!("error {code}: {message}"))
}
