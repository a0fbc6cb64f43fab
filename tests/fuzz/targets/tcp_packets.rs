//! Fuzzes the packet framing on a TCP connection, split into arbitrary chunks. Each packet must match its length
//! prefix, and nothing may be parsed after an error.

use postroad_cluster::limits::TCP_PACKET_BYTES_MAX;
use postroad_transport::tcp_fallback::stream::first_packet;

pub fn run(bytes: &[u8]) {
    let mut rest = bytes;
    while let Ok(Some(packet)) = first_packet(rest) {
        assert!((1..=TCP_PACKET_BYTES_MAX).contains(&packet.len()));
        assert_eq!(packet, &rest[2..2 + packet.len()]);
        for end in 0..2 + packet.len() {
            assert_eq!(first_packet(&rest[..end]), Ok(None), "a truncated packet should not parse");
        }
        rest = &rest[2 + packet.len()..];
    }
}
