//! The delay, loss, bandwidth and other properties of a path between two hosts.

use std::time::Duration;

/// The condition of the path from one host to another; each direction has its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PathCondition {
    /// The minimum delay.
    pub delay: Duration,
    /// The maximum random extra delay. If it exceeds the gap between packets, they are reordered.
    pub jitter: Duration,
    /// The share of packets that is lost.
    pub loss: f64,
    /// The share of packets that arrives twice.
    pub duplicate: f64,
    /// Whether everything is dropped.
    pub cut: bool,
    /// Whether a firewall drops only UDP.
    pub udp_blocked: bool,
    /// Whether ICMP errors get through. Without them a crash is as silent as a power failure.
    pub icmp: bool,
    /// The bandwidth in bytes per second, or 0 for no limit.
    pub bytes_per_second: u64,
    /// Whether all such paths from the host share that rate and one queue, as behind a modem.
    pub is_uplink: bool,
    /// The maximum queuing delay on a slow path. Packets that would wait longer are dropped.
    pub queue_delay_max: Duration,
    /// The largest UDP payload in bytes; larger ones are dropped silently.
    pub payload_bytes_max: usize,
}

/// The UDP payload of a 1,500-byte packet.
const ETHERNET_PAYLOAD_BYTES: usize = 1_472;

/// The queuing delay of a typical router's buffer.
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
