//! Integration tests of the transport on an in-memory network.

mod circuit;
mod connection;
mod flow;
mod join;
mod support;
mod switch;
mod tls;
