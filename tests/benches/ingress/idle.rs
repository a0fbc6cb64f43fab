//! Measures the memory that an idle client connection uses.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    sync::Arc,
    thread::sleep,
    time::Duration,
};

use postroad_test_support::{
    bench::{
        cost::own_bytes,
        report::{Report, Table},
    },
    hosts::WAIT_TIMEOUT,
};
use postroad_transport::tls::crypto_provider;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Map, json};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::tools::{ComparedSite, FAR, NEAR, PAGE, Tool};

/// Connections of each kind.
const CONNECTIONS: usize = 1_000;

const GOAL_KIB: f64 = 20.0;

/// Pause after each batch of new connections, so that a proxy that frees idle connections' buffers can reuse them.
const BATCH: usize = 50;
const BATCH_PAUSE: Duration = Duration::from_millis(60);

/// How long the connections are idle before they are measured.
const REST: Duration = Duration::from_secs(2);

/// The kinds of connection, each with its ALPN protocol if it uses TLS.
const KINDS: [(&str, Option<&str>); 3] = [("http", None), ("https", Some("http/1.1")), ("h2", Some("h2"))];

const HTTP1_REQUEST: &[u8] = b"GET /near HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// The preface, empty settings, and the same request on stream 1 (RFC 9113, 3.4 and 6.2; RFC 7541, appendix A).
const HTTP2_REQUEST: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x14\x01\x05\0\0\0\x01\x82\x87\x04\x05/near\x01\x09localhost";

trait Connection: Read + Write {}

impl<T: Read + Write> Connection for T {}

/// A connection that has had one request.
fn connect(tool: &Tool, tls: Option<&Arc<ClientConfig>>, request: &[u8]) -> io::Result<Box<dyn Connection>> {
    let tcp = TcpStream::connect(("127.0.0.1", if tls.is_some() { tool.ports.tls } else { tool.ports.plain }))?;
    tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
    tcp.set_nodelay(true)?;
    let mut connection: Box<dyn Connection> = match tls {
        None => Box::new(tcp),
        Some(config) => {
            let name = "localhost".try_into().map_err(io::Error::other)?;
            Box::new(StreamOwned::new(ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?, tcp))
        }
    };
    connection.write_all(request)?;
    let mut response = Vec::new();
    let mut buffer = [0; 1 << 10];
    while !response.windows(PAGE.len()).any(|part| part == PAGE.as_bytes()) {
        match connection.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => response.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(connection)
}

fn tls_config(site: &ComparedSite, protocol: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(site.certificate.clone()).expect("the generated certificate should be valid");
    let builder = ClientConfig::builder_with_provider(crypto_provider().into());
    let builder = builder.with_safe_default_protocol_versions().expect("ring should support the default TLS versions");
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    Arc::new(config)
}

pub(crate) fn measure(site: &ComparedSite, report: &mut Report) -> Result<(), String> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(|error| error.to_string())?;
    let mut table = Table::new(["KiB per connection", "HTTP/1.1", "with TLS", "HTTP/2"]);
    let mut figures = Map::new();
    let mut own = [0.0; 3];
    for tool in site.tools.iter().filter(|tool| tool.name != FAR) {
        // All connections stay open, so that no kind reuses memory that another has freed.
        let mut open = Vec::new();
        let mut kib = [0.0; 3];
        for ((kind, protocol), kib) in KINDS.into_iter().zip(&mut kib) {
            let tls = protocol.map(|protocol| tls_config(site, protocol));
            let before = own_bytes(&tool.pids);
            for number in 1..=CONNECTIONS {
                let connection = connect(tool, tls.as_ref(), if kind == "h2" { HTTP2_REQUEST } else { HTTP1_REQUEST });
                open.push(connection.map_err(|error| format!("{kind} through {}: {error}", tool.name))?);
                if number.is_multiple_of(BATCH) {
                    sleep(BATCH_PAUSE);
                }
            }
            sleep(REST);
            *kib = own_bytes(&tool.pids).saturating_sub(before) as f64 / 1024.0 / CONNECTIONS as f64;
        }
        let [http, https, h2] = kib;
        table.row([tool.name.to_owned(), format!("{http:.1}"), format!("{https:.1}"), format!("{h2:.1}")]);
        figures.insert(tool.name.to_owned(), json!({ "http_kib": http, "https_kib": https, "h2_kib": h2 }));
        if tool.name == NEAR {
            own = kib;
        }
    }
    report.part("idle", &format!("Memory of {CONNECTIONS} idle connections"), &table, figures.into());
    for ((kind, _), kib) in KINDS.into_iter().zip(own) {
        report.goal(&format!("{kind}: memory per idle connection"), kib, GOAL_KIB, " KiB");
    }
    Ok(())
}
