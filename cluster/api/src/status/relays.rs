//! The status of relays, and of a node's traffic through them.

#[doc(hidden)]
pub use self::pool::LinkRisk;
pub use self::{
    flows::{AvoidedPath, Flows, Lanes, Stall, UsedPath},
    local::{Channel, Circuit, CircuitFlows, Link, RelayService, Session},
    pool::{CircuitLoad, DrainView, PendingRevocations, Relay, RelayState, Relays, SharedDomain, relay_state},
};

mod flows;
mod local;
mod pool;
