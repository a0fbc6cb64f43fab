//! The keys of `[media]`, which configure the listener of this host's media balancer.

use super::{http, key::Key, kind::Kind};

pub(super) const LISTEN: Key = Key {
    section: "media",
    name: "listen",
    kind: Kind::SocketAddress,
    default: None,
    example: "0.0.0.0:443",
    summary: "The UDP address for Media over QUIC clients, which connect over raw QUIC or WebTransport. Requires \
              media.certificate and media.key. If unset, this node is not a media balancer.",
    reason: "the port belongs to this host, and the cluster holds the table of media relays: postroad media publish \
             FILE",
};

pub(super) const CERTIFICATE: Key = Key { section: "media", example: "/etc/postroad/media.pem", ..http::CERTIFICATE };

pub(super) const KEY: Key = Key {
    section: "media",
    example: "/etc/postroad/media.key",
    summary: "A PEM file with the private key of media.certificate. Other users must not be able to read it.",
    ..http::KEY
};
