//! Credit-based flow control on circuits. This module carries out the decisions of
//! [`postroad_cluster::relays::credit`].
//!
//! - `budget`: the memory that a node's flows use, in total and per peer
//! - `circuit`: the credit state shared by the flows of one circuit
//! - `flow`: the credit of one flow, in both directions
//! - `notices`: sends and receives a circuit's credit messages (notices)

mod budget;
mod circuit;
mod flow;
mod notices;

pub use self::{
    budget::{Budget, Charge},
    circuit::CircuitCredit,
    flow::FlowCredit,
    notices::{CreditFlows, receive_notices, send_notices},
};
