//! Wire messages between nodes and relays, and on the streams of a circuit.

pub mod detach;
pub mod flow;
pub mod session;
