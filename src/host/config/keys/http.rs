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
    "The address on which this node accepts HTTP requests for workloads (the ingress). If unset, it accepts no plain \
     HTTP.",
    "the port belongs to this host, and the cluster routes the requests: postroad workload set NAME --from \
     NODE=http://example.org",
);

pub(super) const LISTEN_TLS: Key = optional(
    "listen_tls",
    Kind::SocketAddress,
    "0.0.0.0:443",
    "The address on which this node accepts HTTPS requests for workloads, over HTTP/1.1 and HTTP/2. The \
     certificates come from http.certificates, from http.certificate, or by ACME.",
    "browsers warn about pages without TLS",
);

pub(super) const REDIRECT_PORT: Key = optional(
    "redirect_port",
    Kind::Number { min: 1, max: 65_535 },
    "443",
    "The port that a redirect to HTTPS names. If unset, it is the port of http.listen_tls, or else 443.",
    "behind a port forward, clients reach the node at another port than the one it listens on",
);

pub(super) const CERTIFICATES: Key = optional(
    "certificates",
    Kind::Path,
    "/etc/postroad/certificates",
    "A directory of certificates, each as NAME.pem with NAME.key. A client gets the one that has the name it asks for. \
     The directory is read again when it changes.",
    "each site can then have its own certificate, also a wildcard",
);

pub(super) const CERTIFICATE: Key = optional(
    "certificate",
    Kind::Path,
    "/etc/postroad/http.pem",
    "A PEM file with a certificate and its chain, for every name that has no other certificate. It is reloaded when it \
     changes.",
    "a renewed certificate then needs no restart",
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
    "Addresses and networks of TCP balancers that begin each connection with a PROXY header of version 1 or 2. The header \
     is required from them, and read from nobody else.",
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
    "Whether a connection to a replica is kept for further requests. With off, each request has its own.",
    "a program that serves one connection at a time makes all others wait while that one is kept",
);

pub(super) const INTERIM_ANSWERS: Key = Key {
    section: "http",
    name: "interim_answers",
    kind: Kind::Choice(&["on", "http2", "off"]),
    default: Some("on"),
    example: "http2",
    summary: "Whether clients get a replica's interim answers, such as 103 Early Hints. With http2, only clients of \
              HTTP/2 do.",
    reason: "some libraries for HTTP/1.1 take an interim answer for the final one",
};

pub(super) const ERROR_PAGES: Key = optional(
    "error_pages",
    Kind::Path,
    "/etc/postroad/pages",
    "A directory of pages for requests that nothing serves: NAME.html for a workload or link, and default.html for all \
     others. A reload reads it again.",
    "visitors otherwise see only a status, such as 503 Service Unavailable",
);

pub(super) const ACCESS_LOG: Key = switch(
    "access_log",
    "on",
    "Whether the node's log has a line for each request.",
    "these lines contain client addresses, and a busy host writes many",
);

pub(super) const BODY_BYTES_MAX: Key = optional(
    "body_bytes_max",
    Kind::Number { min: 0, max: 1 << 40 },
    "104857600",
    "The largest body of a request, in bytes. A larger one gets status 413. If unset or 0, a body may have any size.",
    "the size has no unit (104857600 is 100 MiB); the node passes bodies on as they arrive, so the limit protects \
     only the program",
);

pub(super) const HEADER_BYTES_MAX: Key = limit(
    "header_bytes_max",
    (1 << 10, 1 << 20),
    "65536",
    "The largest head of a request, which is its first line and all headers, in bytes. A larger one gets status 431.",
    "the node holds a head in memory until it is complete, and cookies and tokens take some KiB",
);

pub(super) const CONNECTIONS_MAX: Key = limit(
    "connections_max",
    REQUESTS,
    "10000",
    "How many connections each HTTP port accepts at a time, and how many requests are in progress on both together. \
     Further requests get status 503.",
    "each takes memory and a file descriptor, which the node's links and replicas need too",
);

pub(super) const CLIENT_REQUESTS_MAX: Key = limit(
    "client_requests_max",
    REQUESTS,
    "500",
    "How many requests one client address may have in progress. It may have twice as many connections to each port. \
     Further requests get status 429. Behind http.trusted_proxies, the client is the one that the proxy names.",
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
    "How long a client may take for the head of a request, pause in its body, or leave the answer unread. An \
     incomplete request then gets status 408.",
    "a client that has stalled holds a connection and a replica's attention",
);

pub(super) const ANSWER_TIMEOUT_SECONDS: Key = limit(
    "answer_timeout_seconds",
    SECONDS,
    "600",
    "How long a replica has to begin its answer once it has the whole request, or to read more of its body.",
    "a replica that hangs would hold its requests for ever, but reports and long polls take minutes",
);
