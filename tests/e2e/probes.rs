//! Probes small servers of every protocol and real databases, in the same way that clients connect. Checks what each
//! probe reports for a healthy server and for each kind of failure.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use postroad::health::probe::SystemServerProbes;
use postroad_actors::ports::probe::ServerProbes as _;
use postroad_cluster::{
    health::{
        prober::ProbeSuccess,
        server::{ProbeSpec, Protocol},
        view::{ProbeStep, Target},
    },
    id::Version,
};
use postroad_test_support::{again, hosts::WAIT_TIMEOUT, mariadb, ports, postgres, wait::eventually};
use postroad_transport::tls::crypto_provider;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustix::process::{Pid, Signal, kill_process};
use time::OffsetDateTime;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{HandshakeKind, ServerConfig, pki_types::PrivateKeyDer},
};

/// The probe timeout. A successful probe finishes in this time even on a loaded machine.
const WITHIN: Duration = Duration::from_secs(3);

/// The error for a server that does not respond in that time.
const SILENCE: &str = "timed out";

type Outcome = Result<ProbeSuccess, (ProbeStep, String)>;

async fn probe(address: &(impl ToString + ?Sized), probe: ProbeSpec) -> Outcome {
    probe_from(&SystemServerProbes::default(), address, probe).await
}

/// Like `probe`, but from a node that remembers its earlier probes.
async fn probe_from(node: &SystemServerProbes, address: &(impl ToString + ?Sized), probe: ProbeSpec) -> Outcome {
    let target =
        Target { changed: Version::default(), address: address.to_string(), probe, is_own: false, front: None };
    let outcome = node.probe(target, WITHIN).await;
    outcome.map_err(|error| (error.step, error.detail))
}

fn spec_for(protocol: Protocol) -> ProbeSpec {
    ProbeSpec { protocol, ..ProbeSpec::default() }
}

#[track_caller]
fn steps(outcome: Outcome) -> Vec<ProbeStep> {
    outcome.unwrap().steps_us.into_keys().collect()
}

fn failed(step: ProbeStep, detail: &str) -> Outcome {
    Err((step, detail.to_owned()))
}

/// Starts a server that accepts connections but never responds, for as long as the listener is kept.
async fn silent() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

#[tokio::test]
async fn tcp_probe_succeeds_when_server_accepts() {
    let (listener, address) = silent().await;
    assert_eq!(steps(probe(&address, spec_for(Protocol::Tcp)).await), [ProbeStep::Name, ProbeStep::Connect]);
    // The name may also resolve to an IPv6 address on which nothing listens.
    let named = format!("localhost:{}", address.port());
    assert_eq!(steps(probe(&named, spec_for(Protocol::Tcp)).await), [ProbeStep::Name, ProbeStep::Connect]);
    drop(listener);
    // A process that another test is currently spawning may still hold that listener.
    let address = ports::free_address();
    assert_eq!(probe(&address, spec_for(Protocol::Tcp)).await, failed(ProbeStep::Connect, "connection refused"));
    let (step, why) = probe("none.invalid:443", spec_for(Protocol::Tcp)).await.unwrap_err();
    assert!(step == ProbeStep::Name && why.starts_with("none.invalid: "), "{step:?} {why}");
}

#[tokio::test]
async fn probe_of_unresponsive_server_reports_step_that_timed_out() {
    let (_listener, address) = silent().await;
    for (protocol, step) in [
        (Protocol::Http, ProbeStep::Answer),
        (Protocol::Postgres, ProbeStep::Answer),
        (Protocol::Mysql, ProbeStep::Answer),
    ] {
        assert_eq!(probe(&address, spec_for(protocol)).await, failed(step, SILENCE), "{protocol}");
    }
}

/// Reads a request, sends `response`, and returns the request.
async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        // Some clients only perform the handshake.
        let Ok(byte) = stream.read_u8().await else { break };
        request.push(byte);
    }
    // Other clients disconnect before the end of the response.
    let _ = stream.write_all(response.as_bytes()).await;
    let _ = stream.shutdown().await;
    String::from_utf8(request).unwrap()
}

#[tokio::test]
async fn http_probe_checks_response() {
    let page = |status: &str, text: &str| format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{text}", text.len());
    let http = spec_for(Protocol::Http);
    let status = |status| ProbeSpec { status: Some(status), ..http.clone() };
    let text = ProbeSpec { text: Some("all is well".to_owned()), ..http.clone() };
    let late = format!("{}all is well", " ".repeat(64 << 10));
    let wrong = |detail| failed(ProbeStep::Answer, detail).map(drop);
    let cases = [
        (&http, page("200 OK", ""), Ok(())),
        (&http, page("302 Found", ""), Ok(())),
        (&http, page("503 Service Unavailable", ""), wrong("status 503")),
        (&status(404), page("404 Not Found", ""), Ok(())),
        (&status(200), page("302 Found", ""), wrong("status 302 instead of 200")),
        (&text, page("200 OK", "today all is well here"), Ok(())),
        (&text, page("200 OK", "all is lost"), wrong("status 200, but the response does not contain \"all is well\"")),
        (&text, page("200 OK", &late), Ok(())),
        (&http, "SSH-2.0-OpenSSH\r\n".to_owned(), wrong("no HTTP response: invalid HTTP version parsed")),
    ];
    for (spec, response, expected) in cases {
        let (listener, address) = silent().await;
        let serving = tokio::spawn(async move { answer(listener.accept().await.unwrap().0, &response).await });
        assert_eq!(probe(&address, spec.clone()).await.map(drop), expected, "{spec:?}");
        drop(serving);
    }
    let (listener, address) = silent().await;
    let serving =
        tokio::spawn(async move { answer(listener.accept().await.unwrap().0, "HTTP/1.1 204 OK\r\n\r\n").await });
    let spec = ProbeSpec { name: Some("shop.example".to_owned()), path: Some("/alive?full=1".to_owned()), ..http };
    assert_eq!(steps(probe(&address, spec).await), [ProbeStep::Name, ProbeStep::Connect, ProbeStep::Answer]);
    let request = serving.await.unwrap();
    assert!(request.starts_with("GET /alive?full=1 HTTP/1.1\r\n"), "{request}");
    assert!(request.contains(&format!("host: shop.example:{}\r\n", address.port())), "{request}");
    assert!(request.contains("user-agent: postroad/"), "{request}");
}

/// Reruns the test in a separate process whose trust store is a file that the test writes. This is needed because the
/// environment of a running process cannot be changed. In the child process, it returns the file's path.
fn own_trust_store() -> Option<PathBuf> {
    const MARK: &str = "POSTROAD_TEST_HAS_TRUST_STORE";
    if std::env::var_os(MARK).is_some() {
        return std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    }
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.env(MARK, "1").env("SSL_CERT_FILE", directory.path().join("trusted.pem"));
    again::run(command.env_remove("SSL_CERT_DIR"));
    None
}

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn trust(authority: &Authority, file: &Path) {
    let base64 = data_encoding::BASE64.encode(authority.der());
    fs::write(file, format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")).unwrap();
}

/// Returns a server configuration with a certificate for `name` that expires in `days` days.
fn certified(authority: &Authority, name: &str, days: i64, protocol: &str) -> ServerConfig {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.not_before = OffsetDateTime::now_utc() - time::Duration::days(30);
    params.not_after = OffsetDateTime::now_utc() + time::Duration::days(days);
    let certificate = params.signed_by(&key, authority).unwrap().der().clone();
    let private = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = builder.with_single_cert(vec![certificate], private).unwrap();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    config
}

/// Starts a TLS server that responds to each request with an empty page.
async fn web_server(config: ServerConfig) -> SocketAddr {
    counting_web_server(config, Arc::default()).await
}

/// Like `web_server`, but also counts full and resumed handshakes.
async fn counting_web_server(config: ServerConfig, handshakes: Arc<[AtomicUsize; 2]>) -> SocketAddr {
    let (listener, address) = silent().await;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let accepting = acceptor.accept(stream);
            let handshakes = Arc::clone(&handshakes);
            tokio::spawn(async move {
                let Ok(stream) = accepting.await else { return };
                let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
                handshakes[usize::from(is_resumed)].fetch_add(1, Ordering::SeqCst);
                answer(stream, "HTTP/1.1 204 No Content\r\n\r\n").await;
            });
        }
    });
    address
}

/// Starts a server that accepts QUIC connections.
fn quic_server(config: ServerConfig) -> SocketAddr {
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(config).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let endpoint = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
    let address = endpoint.local_addr().unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            tokio::spawn(async move {
                if let Ok(connection) = incoming.await {
                    connection.closed().await;
                }
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_checked_against_the_hosts_trust_store() {
    const NAME: &str = "shop.example";
    let Some(file) = own_trust_store() else { return };
    let trusted = authority("trusted");
    let other = authority("other");
    trust(&trusted, &file);
    let unknown = "certificate signed by a CA that this host does not trust";
    let cases = [
        (&trusted, NAME, 60, None),
        (&trusted, NAME, -3, Some("certificate expired 3 days ago")),
        (&trusted, "other.example", 60, Some("the certificate is for other.example")),
        (&other, NAME, 60, Some(unknown)),
    ];
    for (authority, name, days, wrong) in cases {
        for (protocol, spoken) in [(Protocol::Tls, "http/1.1"), (Protocol::Https, "http/1.1"), (Protocol::Quic, "h3")] {
            let config = certified(authority, name, days, spoken);
            let address = if protocol == Protocol::Quic { quic_server(config) } else { web_server(config).await };
            let outcome = probe(&address, ProbeSpec { name: Some(NAME.to_owned()), ..spec_for(protocol) }).await;
            if let Some(wrong) = wrong {
                assert_eq!(outcome, failed(ProbeStep::Handshake, wrong), "{protocol}");
                continue;
            }
            let ends = outcome.as_ref().unwrap().certificate_ends.unwrap().0 / 1_000;
            let expected = (OffsetDateTime::now_utc() + time::Duration::days(days)).unix_timestamp() as u64;
            assert!(expected.abs_diff(ends) < 60, "{protocol}: got {ends}, expected {expected}");
            let expected: &[ProbeStep] = match protocol {
                Protocol::Quic => &[ProbeStep::Name, ProbeStep::Handshake],
                Protocol::Tls => &[ProbeStep::Name, ProbeStep::Connect, ProbeStep::Handshake],
                _ => &ProbeStep::ALL,
            };
            assert_eq!(steps(outcome), expected, "{protocol}");
        }
    }
    let doq = quic_server(certified(&trusted, NAME, 60, "doq"));
    let spec = ProbeSpec { name: Some(NAME.to_owned()), ..spec_for(Protocol::Quic) };
    let unsupported_alpn = "the server does not support this application protocol (--alpn)";
    assert_eq!(probe(&doq, spec.clone()).await, failed(ProbeStep::Handshake, unsupported_alpn));
    assert!(probe(&doq, ProbeSpec { alpn: Some("doq".to_owned()), ..spec }).await.is_ok());
    let (_listener, address) = silent().await;
    assert_eq!(probe(&address, spec_for(Protocol::Tls)).await, failed(ProbeStep::Handshake, SILENCE));
    let unused = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = unused.local_addr().unwrap();
    assert_eq!(probe(&address, spec_for(Protocol::Quic)).await, failed(ProbeStep::Handshake, SILENCE));
}

// With 200 servers, full handshakes alone would cost each about 3 KB/s.
#[tokio::test(flavor = "multi_thread")]
async fn most_probes_resume_the_last_session() {
    const NAME: &str = "shop.example";
    let Some(file) = own_trust_store() else { return };
    let trusted = authority("trusted");
    trust(&trusted, &file);
    let count = async |protocol: Protocol| {
        let handshakes = Arc::<[AtomicUsize; 2]>::default();
        let address = counting_web_server(certified(&trusted, NAME, 60, "http/1.1"), Arc::clone(&handshakes)).await;
        let probe = ProbeSpec { name: Some(NAME.to_owned()), ..spec_for(protocol) };
        let target =
            Target { changed: Version::default(), address: address.to_string(), probe, is_own: false, front: None };
        let server_probes = SystemServerProbes::default();
        for _ in 0..20 {
            let success = server_probes.probe(target.clone(), WITHIN).await.unwrap();
            assert!(success.certificate_ends.is_some());
            // Session tickets arrive after the handshake.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        [0, 1].map(|kind: usize| handshakes[kind].load(Ordering::SeqCst))
    };
    for protocol in [Protocol::Tls, Protocol::Https] {
        // A probe only waits for tickets for as long as its handshake took, so a busy machine may cause an extra full
        // handshake.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let [whole, resumed] = count(protocol).await;
            if (whole, resumed) == (2, 18) {
                break;
            }
            assert!(Instant::now() < deadline, "{protocol}: {whole} full handshakes, {resumed} resumed");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_probes_are_rarely_logged_and_fail_while_sessions_are_rejected() {
    let Some(cluster) = postgres::PostgresCluster::start(0, true) else { return };
    let log = || fs::read_to_string(cluster.path("0.log")).unwrap();
    let before = log();
    for _ in 0..3 {
        let outcome = probe(&format!("127.0.0.1:{}", cluster.port(0)), spec_for(Protocol::Postgres)).await;
        assert_eq!(steps(outcome), [ProbeStep::Name, ProbeStep::Connect, ProbeStep::Answer]);
    }
    // This query starts after the probes have disconnected, so the server has seen them by the time it responds.
    cluster.ask(0, "SELECT pg_sleep(0.5)");
    assert_eq!(log(), before);

    // Without password authentication, a role that does not exist is rejected, and the rejection is logged.
    let node = SystemServerProbes::default();
    let address = format!("127.0.0.1:{}", cluster.port(0));
    fs::write(cluster.data(0).join("pg_hba.conf"), "host all all all trust\n").unwrap();
    cluster.ask(0, "SELECT pg_reload_conf(), pg_sleep(0.5)");
    for has_role in [false, true] {
        if has_role {
            cluster.ask(0, "CREATE ROLE postroad LOGIN");
        }
        let before = log().lines().count();
        for _ in 0..20 {
            probe_from(&node, &address, spec_for(Protocol::Postgres)).await.unwrap();
        }
        let lines = before + if has_role { 0 } else { 2 };
        eventually("the rejections are logged", || log().lines().count() >= lines);
        cluster.ask(0, "SELECT pg_sleep(0.5)");
        assert_eq!(log().lines().count(), lines, "{}", log());
    }

    // A smart shutdown waits for an open session.
    let admin: tokio_postgres::Config = "user=admin dbname=postgres".parse().unwrap();
    let stream = tokio::net::TcpStream::connect(&address).await.unwrap();
    let _session = admin.connect_raw(stream, tokio_postgres::NoTls).await.unwrap();
    let pid = fs::read_to_string(cluster.data(0).join("postmaster.pid")).unwrap();
    kill_process(Pid::from_raw(pid.lines().next().unwrap().parse().unwrap()).unwrap(), Signal::TERM).unwrap();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !log().contains("smart shutdown") {
        assert!(Instant::now() < deadline, "{}", log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let rejected = failed(ProbeStep::Answer, "it rejects sessions: the database system is shutting down");
    assert_eq!(probe_from(&node, &address, spec_for(Protocol::Postgres)).await, rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_probes_log_in_rarely_and_always_complete_login() {
    let Some(mut cluster) = mariadb::Mariadb::start(0) else { return };
    let address = format!("127.0.0.1:{}", cluster.port(0));
    for has_account in [false, true] {
        if has_account {
            cluster.ask(0, "INSTALL SONAME 'auth_ed25519'");
            cluster.ask(0, "CREATE USER postroad IDENTIFIED VIA ed25519 USING PASSWORD('secret')");
        }
        let outcome = probe(&address, spec_for(Protocol::Mysql)).await;
        assert_eq!(steps(outcome), [ProbeStep::Name, ProbeStep::Connect, ProbeStep::Answer]);
    }
    // The server only gets to send its rejection if the probe completes the login.
    let log = fs::read_to_string(cluster.path("0.log")).unwrap();
    assert_eq!(log.matches("Access denied for user 'postroad'").count(), 2, "{log}");

    let node = SystemServerProbes::default();
    for has_password in [true, false] {
        if !has_password {
            cluster.ask(0, "ALTER USER postroad IDENTIFIED BY ''");
        }
        let lines = || fs::read_to_string(cluster.path("0.log")).unwrap();
        let aborted = || cluster.ask(0, "SHOW GLOBAL STATUS LIKE 'Aborted_connects'")[17..].parse::<usize>().unwrap();
        let before = lines().len();
        let aborted_before = aborted();
        for _ in 0..30 {
            probe_from(&node, &address, spec_for(Protocol::Mysql)).await.unwrap();
        }
        // By the end of this query, any connection that the server saw has appeared in its log.
        cluster.ask(0, "SELECT SLEEP(0.5)");
        let new = lines().split_off(before);
        let denied = new.matches("Access denied").count();
        // A probe that is delayed on a loaded machine turns into a login.
        assert!(if has_password { (3..10).contains(&denied) } else { denied == 0 }, "{new}");
        assert_eq!((new.lines().count(), aborted() - aborted_before), (denied, denied), "{new}");
    }
    cluster.ask(0, "DROP USER postroad");
    probe_from(&node, &address, spec_for(Protocol::Mysql)).await.unwrap();
    cluster.stop(0);
    let stopped = probe_from(&node, &address, spec_for(Protocol::Mysql)).await;
    assert_eq!(
        stopped,
        failed(ProbeStep::Connect, "connection refused"),
        "a stopped server should also be detected between logins"
    );
}
