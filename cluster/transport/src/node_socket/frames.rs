//! Reads frame counters from a circuit's QUIC connection, and uses them to determine whether data is in flight.

use std::time::Duration;

/// The frame counters of a connection since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameCounts {
    /// Ack-eliciting frames sent.
    pub eliciting: u64,
    /// The PING frames among them.
    pub pings: u64,
    /// STREAM frames, sent and received.
    pub streams: u64,
}

/// The statistics that a circuit's socket reads from its connection. These methods may lock the connection, so the
/// socket must not hold any of its own locks when it calls them.
pub trait QuicCounters: Send + Sync {
    /// QUIC's round-trip time estimate.
    fn round_trip(&self) -> Duration;
    /// The current frame counters.
    fn frames(&self) -> FrameCounts;
    /// Whether the connection is closed, in which case no acknowledgments will arrive.
    fn closed(&self) -> bool;
}

impl QuicCounters for quinn::Connection {
    fn round_trip(&self) -> Duration {
        self.rtt()
    }

    fn frames(&self) -> FrameCounts {
        let stats = self.stats();
        // All frames but ACK, CONNECTION_CLOSE and padding, which quinn does not count.
        let frames = stats.frame_tx;
        let infrequent = u64::from(frames.handshake_done)
            + frames.ack_frequency
            + frames.crypto
            + frames.immediate_ack
            + frames.new_connection_id
            + frames.new_token
            + frames.path_challenge
            + frames.path_response
            + frames.ping
            + frames.retire_connection_id;
        let flow = frames.data_blocked
            + frames.max_data
            + frames.max_stream_data
            + frames.max_streams_bidi
            + frames.max_streams_uni
            + frames.stream_data_blocked
            + frames.streams_blocked_bidi
            + frames.streams_blocked_uni;
        FrameCounts {
            eliciting: infrequent + flow + frames.datagram + frames.reset_stream + frames.stop_sending + frames.stream,
            pings: frames.ping,
            streams: frames.stream + stats.frame_rx.stream,
        }
    }

    fn closed(&self) -> bool {
        self.close_reason().is_some()
    }
}

/// Cross-checks the congestion controller's feedback, which can mistake a pure acknowledgment for data.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    frames: FrameCounts,
    /// The frame counters from before the last time that everything was acknowledged.
    settled: Option<FrameCounts>,
    idle_count: u64,
}

impl InFlight {
    /// Returns whether any data is awaiting acknowledgment. `frames` must be read before the two feedback values.
    ///
    /// A lone keepalive does not count. Nothing waits for it, and its delayed acknowledgment would trigger probes every
    /// time. It counts as soon as QUIC retransmits it.
    pub(super) fn update(&mut self, frames: Option<FrameCounts>, seems_in_flight: bool, idle_count: u64) -> bool {
        if idle_count != self.idle_count {
            self.idle_count = idle_count;
            self.settled = Some(self.frames);
        }
        let Some(frames) = frames else { return seems_in_flight };
        self.frames = frames;
        if !seems_in_flight {
            self.settled = Some(frames);
        }
        let waits = |settled: FrameCounts| {
            let keepalives = u64::from(frames.pings > settled.pings);
            frames.eliciting > settled.eliciting + keepalives
        };
        seems_in_flight && self.settled.is_none_or(waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each tick lists the ack-eliciting frames, the pings among them, the two feedback values, and the expected
    /// result.
    #[track_caller]
    fn play(ticks: &[(u64, u64, bool, u64, bool)]) {
        let mut in_flight = InFlight::default();
        for (tick, &(eliciting, pings, seems, idle_count, expected)) in ticks.iter().enumerate() {
            let frames = FrameCounts { eliciting, pings, streams: 0 };
            assert_eq!(in_flight.update(Some(frames), seems, idle_count), expected, "tick {tick}");
        }
    }

    #[test]
    fn ack_only_packet_after_exchange_between_ticks_is_not_in_flight() {
        play(&[(5, 0, false, 1, false), (6, 0, false, 2, false), (6, 0, true, 2, false), (7, 0, true, 2, true)]);
    }

    #[test]
    fn a_keepalive_is_in_flight_once_it_is_repeated_or_data_follows() {
        play(&[(5, 0, false, 1, false), (6, 1, true, 1, false), (7, 2, true, 2, false), (8, 3, true, 2, true)]);
        play(&[(5, 0, false, 1, false), (6, 1, true, 1, false), (7, 1, true, 1, true)]);
    }
}
