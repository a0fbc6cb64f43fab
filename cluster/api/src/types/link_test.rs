//! The JSON of the results of `link test`.

use serde::{Deserialize, Serialize};

/// Round trips, in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// Messages that were answered.
    pub exchanges: u64,
    /// The median.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    pub max_us: u64,
    /// The relay that carried them.
    pub relay: Option<String>,
}

/// The throughput of one flow to the target node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// Bytes that arrived.
    pub bytes: u64,
    /// How long that took, in microseconds.
    pub took_us: u64,
    /// The relay that carried them.
    pub relay: Option<String>,
}

/// How a flow survives the loss of its relay. The loss is simulated: this node drops all packets to and from the relay
/// for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayLoss {
    pub relay: String,
    /// The relay that took over, if one did.
    pub to: Option<String>,
    /// The longest time without an answer, in microseconds.
    pub stall_us: u64,
    /// Messages sent and answered, which are the same or this would be an error.
    pub messages: u64,
    /// The time between two messages, in microseconds.
    pub interval_us: u64,
    /// The number of the message at which the relay was lost.
    pub loss_at: u64,
    /// The round trip of every message in its order, in microseconds.
    pub round_trips_us: Vec<u64>,
}
