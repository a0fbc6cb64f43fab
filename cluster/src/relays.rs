//! The decision logic for relays and links: sessions with relays, circuits through them, and the choice of relay for
//! each connection.

pub mod admission_cache;
pub mod assignment;
pub mod backoff;
pub mod changes;
pub mod circuit;
#[doc(hidden)]
pub mod credit;
pub mod drain;
pub mod grant;
pub mod handover;
pub mod lane;
#[doc(hidden)]
pub mod lateness;
pub mod link;
pub mod peer;
pub mod peer_links;
pub mod ranking;
#[doc(hidden)]
pub mod reach;
pub mod rebalance;
#[doc(hidden)]
pub mod retries;
pub mod revocation;
pub mod round_trip;
pub mod service;
pub mod session;
pub mod shedding;
pub mod stall;
pub mod target_health;
pub mod tcp_fallback;
pub mod view;
pub mod wire;
