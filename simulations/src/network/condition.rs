//! The condition of a path between two hosts.

use std::time::Duration;

/// The condition of the path from one host to another; each direction has its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PathCondition {
    /// The minimum delay.
    pub delay: Duration,
    /// The maximum that is added at random; more than the gap between packets reorders them.
    pub jitter: Duration,
    /// The share of packets that is lost.
    pub loss: f64,
    /// The share of packets that arrives twice.
    pub duplicate: f64,
    /// Whether everything is dropped.
    pub cut: bool,
    /// Whether a firewall drops UDP alone.
    pub udp_blocked: bool,
    /// Whether ICMP errors get through. Without them a crash is as silent as a power failure.
    pub icmp: bool,
    /// Bytes a second; 0 is no limit.
    pub bytes_per_second: u64,
    /// Whether all such paths from the host share that rate and one queue, as behind a modem.
    pub is_uplink: bool,
    /// Packets that would wait longer for a slow path are lost.
    pub queue_delay_max: Duration,
    /// The largest UDP payload in bytes; larger ones are dropped silently.
    pub payload_bytes_max: usize,
}

/// What frames of 1,500 bytes carry.
const ETHERNET_PAYLOAD_BYTES: usize = 1_472;

/// The buffer of an ordinary router.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(200);

impl Default for PathCondition {
    fn default() -> Self {
        Self {
            delay: Duration::from_millis(1),
            jitter: Duration::from_millis(1),
            loss: 0.0,
            duplicate: 0.0,
            cut: false,
            udp_blocked: false,
            icmp: false,
            bytes_per_second: 0,
            is_uplink: false,
            queue_delay_max: QUEUE_DELAY_MAX,
            payload_bytes_max: ETHERNET_PAYLOAD_BYTES,
        }
    }
}

impl PathCondition {
    /// Whether every datagram of this length is dropped.
    pub(super) const fn drops(&self, bytes: usize) -> bool {
        self.cut || self.udp_blocked || bytes > self.payload_bytes_max
    }
}
