//! The keys of `[http]`, which configure the ingress that proxies HTTP requests to workloads.

use super::{key::Key, kind::Kind};

/// A key of this section without a default.
const fn optional(
    name: &'static str,
    kind: Kind,
    example: &'static str,
    summary: &'static str,
    reason: &'static str,
) -> Key {
    Key { section: "http", name, kind, default: None, example, summary, reason }
}

/// A key of this section that is on or off.
const fn switch(name: &'static str, default: &'static str, summary: &'static str, reason: &'static str) -> Key {
    let kind = Kind::Choice(&["on", "off"]);
    Key { section: "http", name, kind, default: Some(default), example: "on", summary, reason }
}

/// A key of this section that is a number within bounds.
const fn limit(
    name: &'static str,
    (min, max): (u64, u64),
    default: &'static str,
    summary: &'static str,
    reason: &'static str,
) -> Key {
    let kind = Kind::Number { min, max };
    Key { section: "http", name, kind, default: Some(default), example: default, summary, reason }
}

/// The bounds of a timeout: from a second to a day.
const SECONDS: (u64, u64) = (1, 86_400);

/// The bounds of a concurrency limit. Each request may need a flow, and all of a node's links share 100,000 flows.
const REQUESTS: (u64, u64) = (1, 100_000);

pub(super) const LISTEN: Key = optional(
    "listen",
    Kind::SocketAddress,
    "0.0.0.0:80",
    "The address on which this node accepts HTTP requests for workloads (the ingress). If unset, plain HTTP is \
     disabled.",
    "the port belongs to this host, and the cluster routes the requests: postroad workload set NAME --from \
     NODE=http://example.org",
);

pub(super) const LISTEN_TLS: Key = optional(
    "listen_tls",
    Kind::SocketAddress,
    "0.0.0.0:443",
    "The address on which this node accepts HTTPS requests for workloads, over HTTP/1.1 and HTTP/2. The certificates \
     come from http.certificates, from http.certificate, or from ACME.",
    "browsers warn about pages without TLS",
);

pub(super) const REDIRECT_PORT: Key = optional(
    "redirect_port",
    Kind::Number { min: 1, max: 65_535 },
    "443",
    "The port to use in redirects to HTTPS. If unset, it is the port of http.listen_tls, or else 443.",
    "with port forwarding, clients connect to a different port than the node listens on",
);

pub(super) const CERTIFICATES: Key = optional(
    "certificates",
    Kind::Path,
    "/etc/postroad/certificates",
    "A directory of certificates, each as NAME.pem with NAME.key. The node selects the certificate that matches the \
     name that the client requests. The directory is reloaded when it changes.",
    "each site can then have its own certificate, including a wildcard certificate",
);

pub(super) const CERTIFICATE: Key = optional(
    "certificate",
    Kind::Path,
    "/etc/postroad/http.pem",
    "A PEM file with a certificate and its chain, for every name that has no other certificate. It is reloaded when it \
     changes.",
    "a certificate can then be renewed without a restart",
);

pub(super) const KEY: Key = optional(
    "key",
    Kind::Path,
    "/etc/postroad/http.key",
    "A PEM file with the private key of http.certificate. Other users must not be able to read it.",
    "anyone who can read it can impersonate this host",
);

pub(super) const TRUSTED_PROXIES: Key = optional(
    "trusted_proxies",
    Kind::Sources,
    "10.0.0.7, 10.1.0.0/24",
    "Addresses and networks of proxies whose X-Forwarded headers and request ids are kept. If unset, there are none.",
    "an untrusted client could claim any address with such a header",
);

pub(super) const PROXY_PROTOCOL_FROM: Key = optional(
    "proxy_protocol_from",
    Kind::Sources,
    "10.0.0.8, 10.2.0.0/24",
    "Addresses and networks of TCP load balancers that start each connection with a PROXY v1 or v2 header. The header \
     is required from these sources. Connections from other sources are not inspected.",
    "any other client could claim an address with such a header",
);

pub(super) const REPEAT_WRITES: Key = switch(
    "repeat_writes",
    "off",
    "Whether a PUT or DELETE that fails on one replica is retried on another, as a GET is.",
    "a retried request may arrive twice, and only the program's author knows whether that is safe",
);

pub(super) const REUSE_CONNECTIONS: Key = switch(
    "reuse_connections",
    "on",
    "Whether connections to a replica are reused (keep-alive). With off, each request uses a new connection.",
    "a program that serves one connection at a time blocks all other connections while one is kept open",
);

pub(super) const INTERIM_ANSWERS: Key = Key {
    section: "http",
    name: "interim_answers",
    kind: Kind::Choice(&["on", "http2", "off"]),
    default: Some("on"),
    example: "http2",
    summary: "Whether a replica's interim responses, such as 103 Early Hints, are forwarded to clients. With http2, \
              they are forwarded only to HTTP/2 clients.",
    reason: "some HTTP/1.1 libraries mistake an interim response for the final response",
};

pub(super) const ERROR_PAGES: Key = optional(
    "error_pages",
    Kind::Path,
    "/etc/postroad/pages",
    "A directory of error pages for requests that cannot be served: NAME.html for a workload or link, and default.html \
     for all others. The directory is read again on reload.",
    "clients otherwise see only a status, such as 503 Service Unavailable",
);

pub(super) const ACCESS_LOG: Key = switch(
    "access_log",
    "on",
    "Whether to write a line to the node's log for each request.",
    "these lines contain client addresses, and a busy host writes many",
);

pub(super) const BODY_BYTES_MAX: Key = optional(
    "body_bytes_max",
    Kind::Number { min: 0, max: 1 << 40 },
    "104857600",
    "The maximum size of a request body, in bytes. Larger requests get status 413. If unset or 0, there is no limit.",
    "the size is a plain number (104857600 is 100 MiB), and the limit protects only the application, because the node \
     streams request bodies",
);

pub(super) const HEADER_BYTES_MAX: Key = limit(
    "header_bytes_max",
    (1 << 10, 1 << 20),
    "65536",
    "The maximum total size of the request line and all headers, in bytes. Larger requests get status 431.",
    "the node holds a head in memory until it is complete, and cookies and tokens take some KiB",
);

pub(super) const CONNECTIONS_MAX: Key = limit(
    "connections_max",
    REQUESTS,
    "10000",
    "The maximum number of concurrent connections on each HTTP port, and of concurrent requests on both ports \
     together. A new client replaces the oldest idle connection. If none is idle, it gets status 503.",
    "each connection uses memory and a file descriptor, which the node's links and replicas also need",
);

pub(super) const CLIENT_REQUESTS_MAX: Key = limit(
    "client_requests_max",
    REQUESTS,
    "500",
    "The maximum number of concurrent requests per client address. A client may open twice as many connections to each \
     port. Additional requests get status 429. Behind http.trusted_proxies, the limit applies to the client address \
     that the proxy reports.",
    "one client must not lock out the others, but a whole office may share one address",
);

pub(super) const IDLE_TIMEOUT_SECONDS: Key = limit(
    "idle_timeout_seconds",
    SECONDS,
    "60",
    "How long a client's connection stays open without a request.",
    "a proxy in front that keeps idle connections for longer may send a request just as the node closes one",
);

pub(super) const CLIENT_TIMEOUT_SECONDS: Key = limit(
    "client_timeout_seconds",
    SECONDS,
    "60",
    "How long a client may take to send the request headers, pause while sending the body, or leave the response \
     unread. An incomplete request then gets status 408.",
    "a stalled client ties up a connection and a replica's resources",
);

pub(super) const ANSWER_TIMEOUT_SECONDS: Key = limit(
    "answer_timeout_seconds",
    SECONDS,
    "600",
    "How long a replica may take to start its response after it has received the complete request, or to read more of \
     the request body.",
    "a replica that hangs would block its requests forever, but reports and long polls take minutes",
);
