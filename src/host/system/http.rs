//! The user agent and protocol that Postroad uses in HTTP requests to third-party servers.

pub use postroad_http::{Answer, Stream, send};

/// The value of `User-Agent`.
pub const USER_AGENT: &str = concat!("postroad/", env!("CARGO_PKG_VERSION"));

/// The ALPN protocol that a TLS connection must announce for [`send`].
pub const ALPN: &str = "http/1.1";
