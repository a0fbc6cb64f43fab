//! JSON types for the results of `link test`.

use serde::{Deserialize, Serialize};

/// Round-trip times, in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// The number of messages that got a response.
    pub exchanges: u64,
    /// The 50th percentile (median).
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    pub max_us: u64,
    /// The relay that carried the messages.
    pub relay: Option<String>,
}

/// The throughput of one flow to the target node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// The number of bytes that arrived.
    pub bytes: u64,
    /// How long the transfer took, in microseconds.
    pub took_us: u64,
    /// The relay that carried the flow.
    pub relay: Option<String>,
}

/// The effect of a relay failure on a flow. This node simulates the failure by temporarily dropping all packets to and
/// from the relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayLoss {
    pub relay: String,
    /// The relay that took over, if one did.
    pub to: Option<String>,
    /// The longest time without a response, in microseconds.
    pub stall_us: u64,
    /// The number of messages sent. All of them got a response, because the test fails otherwise.
    pub messages: u64,
    /// The time between two messages, in microseconds.
    pub interval_us: u64,
    /// The number of the message at which the relay was lost.
    pub loss_at: u64,
    /// The round-trip time of each message, in the order sent, in microseconds.
    pub round_trips_us: Vec<u64>,
}
