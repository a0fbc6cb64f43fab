//! The `[http]` section, which configures the ingress that proxies HTTP requests to workloads.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use postroad_cluster::balancer::proxy_header::TrustedSources;

use super::{Setting, number, sources, text};

/// The section as written. Each value is valid on its own, and the ingress validates the combination.
#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// The listen address for plain HTTP.
    pub listen: Option<SocketAddr>,
    /// The listen address for HTTPS.
    pub listen_tls: Option<SocketAddr>,
    /// The port in redirects to HTTPS, if it differs from the port of `listen_tls`.
    pub redirect_port: Option<u16>,
    /// A directory of TLS certificates. Each is served for the names that it covers.
    pub certificates: Option<PathBuf>,
    /// The fallback certificate for all other names.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
    /// A directory of error pages for requests that cannot be served.
    pub error_pages: Option<PathBuf>,
    /// The proxies that are trusted to report their clients' addresses.
    pub trusted_proxies: TrustedSources,
    /// The TCP balancers whose connections begin with a PROXY header.
    #[doc(hidden)]
    pub proxy_protocol_from: TrustedSources,
    /// Whether a failed PUT or DELETE is retried.
    pub repeats_writes: bool,
    /// Whether connections to replicas are kept alive and reused.
    pub reuses_connections: bool,
    pub interim_answers: InterimAnswers,
    /// Whether each request is logged.
    pub logs: bool,
    pub limits: HttpLimits,
}

/// Which clients receive a replica's interim (1xx) responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterimAnswers {
    On,
    Http2,
    Off,
}

/// Resource limits and timeouts for clients and replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// The maximum size of a request body, or `None` for no limit.
    pub body_bytes: Option<u64>,
    /// The maximum size of the request line and all headers.
    pub header_bytes: usize,
    /// The maximum number of concurrent connections per port, and of concurrent requests across all ports.
    pub connections: usize,
    /// The maximum number of concurrent requests per client.
    pub client_requests: usize,
    /// How long a connection without a request stays open.
    pub idle_timeout: Duration,
    /// How long a client may take to send the request head, pause while sending the body, or leave the response unread.
    pub client_timeout: Duration,
    /// How long a replica may take to send the response head.
    pub answer_timeout: Duration,
}

fn limits(settings: &[Setting]) -> HttpLimits {
    let http_number = |name| number(settings, "http", name);
    HttpLimits {
        body_bytes: Some(http_number("body_bytes_max")).filter(|bytes| *bytes > 0),
        header_bytes: http_number("header_bytes_max") as usize,
        connections: http_number("connections_max") as usize,
        client_requests: http_number("client_requests_max") as usize,
        idle_timeout: Duration::from_secs(http_number("idle_timeout_seconds")),
        client_timeout: Duration::from_secs(http_number("client_timeout_seconds")),
        answer_timeout: Duration::from_secs(http_number("answer_timeout_seconds")),
    }
}

pub(super) fn read(settings: &[Setting]) -> Http {
    let http_text = |name| text(settings, "http", name);
    let address = |name| http_text(name).map(|text| text.parse().expect("the key's kind was checked"));
    Http {
        listen: address("listen"),
        listen_tls: address("listen_tls"),
        redirect_port: Some(number(settings, "http", "redirect_port") as u16).filter(|port| *port > 0),
        certificates: http_text("certificates").map(PathBuf::from),
        certificate: http_text("certificate").map(PathBuf::from),
        key: http_text("key").map(PathBuf::from),
        error_pages: http_text("error_pages").map(PathBuf::from),
        trusted_proxies: sources(http_text("trusted_proxies")),
        proxy_protocol_from: sources(http_text("proxy_protocol_from")),
        repeats_writes: http_text("repeat_writes") == Some("on"),
        reuses_connections: http_text("reuse_connections") == Some("on"),
        interim_answers: match http_text("interim_answers") {
            Some("on") => InterimAnswers::On,
            Some("http2") => InterimAnswers::Http2,
            _ => InterimAnswers::Off,
        },
        logs: http_text("access_log") == Some("on"),
        limits: limits(settings),
    }
}
