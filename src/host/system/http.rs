//! What Postroad says about itself in HTTP requests to other people's servers.

pub use postroad_http::{Answer, Stream, send};

/// The value of `User-Agent`.
pub const USER_AGENT: &str = concat!("postroad/", env!("CARGO_PKG_VERSION"));

/// The protocol that a TLS connection announces for a request by [`send`].
pub const ALPN: &str = "http/1.1";
