//! The connections between nodes, using quinn for QUIC and rustls for TLS on top of the network port. This crate moves
//! packets and bytes. `postroad_cluster::relays` decides which relay or circuit carries them.
//!
//! Start with [`endpoint`], which dials and accepts connections, and with [`flow`], which carries an application's
//! connection. `ARCHITECTURE.md` explains sessions, circuits, flows and lanes. A *channel* is the path of one circuit
//! through one relay. A circuit *moves* when it switches to another channel, which increments its path's *generation*.
//!
//! | module | purpose |
//! |---|---|
//! | [`network`] | the network port: UDP and TCP sockets |
//! | [`endpoint`], [`connection`], [`tls`] | QUIC connections to peers whose certificates are verified |
//! | [`join`] | obtains a new host's first certificate |
//! | [`node_socket`] | a node's outbound socket, which sends the packets of each circuit through its current relay |
//! | [`switch`] | a relay's socket, which forwards those packets by their token |
//! | [`packet`] | the header in front of each such packet |
//! | [`congestion`], [`resend_buffer`] | a circuit's congestion control, and retransmission after an outage |
//! | [`tcp_fallback`] | carries the same packets over TCP when UDP is blocked |
//! | [`flow`] | copies between an application's TCP connection and a stream of a circuit |
//! | [`lane`] | carries a flow's bulk data over TCP |
//! | [`splice`] | copies between two TCP connections |
//! | [`proxy_header`], [`refusal`] | read a client's PROXY header, and send a client an error in its own protocol |

mod address;
pub mod congestion;
pub mod connection;
#[doc(hidden)]
pub mod credit;
mod datagram_queue;
mod delivery;
pub mod endpoint;
pub mod flow;
pub mod join;
pub mod lane;
#[doc(hidden)]
pub mod mutation;
pub mod network;
pub mod node_socket;
pub mod packet;
pub mod proxy_header;
pub mod refusal;
pub mod resend_buffer;
mod runtime;
pub mod splice;
pub mod switch;
pub mod tcp_fallback;
pub mod tls;
mod writable;
