//! The media balancer's sessions. They speak Media over QUIC with clients on one side and media relays on the other.
//! [`postroad_cluster::media`] decides which relay serves each namespace.
//!
//! | Topic | Module |
//! |---|---|
//! | Parsing and rewriting messages | [`wire`] |
//! | Streams over raw QUIC and WebTransport | [`session`] |
//! | The client port | [`server`] |
//! | Reporting that the port's certificate has expired | `expiry` |
//! | Resetting the sessions of a crashed process | `restart` |
//! | Running as part of a node, or standalone | [`port`], [`standalone`] |
//! | Connecting to relays and detecting dead ones | [`dial`], `monitor` |
//! | State shared by all clients, and by one client's requests | `proxy`, `client` |
//! | Peers and the forwarding of their objects | `peer`, `objects`, `read_ahead`, `registry` |
//! | Forwarding one request | `exchange` |
//! | Dispatching each type of request | `serve` |
//! | Requests that move between relays | `subscription`, `namespaces` |
//! | Requests from relays to a publisher | `publisher` |
//! | Limits and their reasons | `limits` |

mod client;
pub mod dial;
mod exchange;
mod expiry;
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
