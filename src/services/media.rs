//! The media balancer's sessions: Media over QUIC with clients on one side and media relays on the other. Which relay a
//! namespace belongs to is decided by [`postroad_cluster::media`].
//!
//! | what | where |
//! |---|---|
//! | the messages that a balancer has to read | [`wire`] |
//! | streams over raw QUIC and over WebTransport | [`session`] |
//! | the port for clients | [`server`] |
//! | how a balancer ends the sessions that its last process has left | `restart` |
//! | a balancer as a part of a node; without a cluster | [`port`], [`standalone`] |
//! | connections to relays, and the balancer's own that finds a dead one | [`dial`], `monitor` |
//! | what all clients share; what the requests of one do | `proxy`, `client` |
//! | the other end of a session, and where its objects go | `peer`, `objects`, `read_ahead`, `registry` |
//! | a request as it is passed on | `exchange` |
//! | what becomes of each kind of request | `serve` |
//! | requests that outlive their relay | `subscription`, `namespaces` |
//! | requests of relays to a publisher | `publisher` |
//! | every bound and its reason | `limits` |

mod client;
pub mod dial;
mod exchange;
mod limits;
mod monitor;
mod namespaces;
mod objects;
mod peer;
pub mod port;
mod proxy;
mod publisher;
mod read_ahead;
mod registry;
mod restart;
mod serve;
pub mod server;
pub mod session;
pub mod standalone;
mod subscription;
pub mod wire;
