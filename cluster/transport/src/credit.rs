//! Backpressure on circuits: carries out what [`postroad_cluster::relays::credit`] decides.
//!
//! - `budget`: what the flows of a node hold, in all and for each peer
//! - `circuit`: what the flows of one circuit share
//! - `flow`: the credit of one flow, in both directions
//! - `notices`: sends and receives the notices of a circuit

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
