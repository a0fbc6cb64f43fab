//! `[http]`: requests that this host passes on to workloads.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use postroad_cluster::balancer::proxy_header::TrustedSources;

use super::{Setting, number, sources, text};

/// The section as it was written. Each value is valid by itself, and the ingress checks their combination.
#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// Where it accepts them without TLS.
    pub listen: Option<SocketAddr>,
    /// Where it accepts them with TLS.
    pub listen_tls: Option<SocketAddr>,
    /// The port to which clients without TLS are sent, if it is not that of `listen_tls`.
    pub redirect_port: Option<u16>,
    /// The directory of the certificates that it shows there, each for its own names.
    pub certificates: Option<PathBuf>,
    /// The certificate that it shows for all other names.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
    /// The directory of the pages for requests that nothing serves.
    pub error_pages: Option<PathBuf>,
    /// The proxies that say who their clients are.
    pub trusted_proxies: TrustedSources,
    /// The TCP balancers whose connections begin with a PROXY header.
    #[doc(hidden)]
    pub proxy_protocol_from: TrustedSources,
    /// Whether a failed PUT or DELETE is sent again.
    pub repeats_writes: bool,
    /// Whether a connection to a replica carries one request after the other.
    pub reuses_connections: bool,
    pub interim_answers: InterimAnswers,
    /// Whether each request is logged.
    pub logs: bool,
    pub limits: HttpLimits,
}

/// Which clients get the answers with a status of 1xx that a replica sends before its final one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterimAnswers {
    On,
    Http2,
    Off,
}

/// What clients and replicas may take of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// The body of a request; any size if there is no limit.
    pub body_bytes: Option<u64>,
    /// The request line and all headers.
    pub header_bytes: usize,
    /// Connections at a time on each port, and requests at a time on all.
    pub connections: usize,
    /// Requests of one client at a time.
    pub client_requests: usize,
    /// How long a connection without a request stays open.
    pub idle_timeout: Duration,
    /// How long a client may take for the head of a request, pause in its body, or leave the answer unread.
    pub client_timeout: Duration,
    /// How long a replica has for the head of its answer.
    pub answer_timeout: Duration,
}

fn limits(settings: &[Setting]) -> HttpLimits {
    let of = |name| number(settings, "http", name);
    HttpLimits {
        body_bytes: Some(of("body_bytes_max")).filter(|bytes| *bytes > 0),
        header_bytes: of("header_bytes_max") as usize,
        connections: of("connections_max") as usize,
        client_requests: of("client_requests_max") as usize,
        idle_timeout: Duration::from_secs(of("idle_timeout_seconds")),
        client_timeout: Duration::from_secs(of("client_timeout_seconds")),
        answer_timeout: Duration::from_secs(of("answer_timeout_seconds")),
    }
}

pub(super) fn read(settings: &[Setting]) -> Http {
    let of = |name| text(settings, "http", name);
    let address = |name| of(name).map(|text| text.parse().expect("the key's kind was checked"));
    Http {
        listen: address("listen"),
        listen_tls: address("listen_tls"),
        redirect_port: Some(number(settings, "http", "redirect_port") as u16).filter(|port| *port > 0),
        certificates: of("certificates").map(PathBuf::from),
        certificate: of("certificate").map(PathBuf::from),
        key: of("key").map(PathBuf::from),
        error_pages: of("error_pages").map(PathBuf::from),
        trusted_proxies: sources(of("trusted_proxies")),
        proxy_protocol_from: sources(of("proxy_protocol_from")),
        repeats_writes: of("repeat_writes") == Some("on"),
        reuses_connections: of("reuse_connections") == Some("on"),
        interim_answers: match of("interim_answers") {
            Some("on") => InterimAnswers::On,
            Some("http2") => InterimAnswers::Http2,
            _ => InterimAnswers::Off,
        },
        logs: of("access_log") == Some("on"),
        limits: limits(settings),
    }
}
