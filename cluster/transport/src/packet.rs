//! The 16-byte header that precedes every packet of a circuit, and the key that authenticates a circuit's moves.
//!
//! ```text
//! byte  0      type: 1 data, 2 probe, 3 echo, 4 challenge; the two highest bits are clear, unlike in our QUIC packets
//!       1      flags: 1 the path started after an outage; 2 is ignored but reserved, because earlier releases set it;
//!              4 the probe asks the peer to test UDP
//!       2..4   generation of the path, its low 16 bits, little endian
//!       4..8   MAC of the path; zero while the circuit has no key
//!       8..16  token of the channel, little endian; the relay rewrites it
//! ```

use std::fmt;

use postroad_cluster::id::{CircuitId, Generation, NodeId};
use ring::hmac;

/// The length of the header.
pub const HEADER_BYTES: usize = 16;

/// Marks a path that started after an outage. Both ends resend whatever may have been lost.
pub const FLAG_RESEND: u8 = 1;

/// Marks a probe that asks the peer to test its UDP path to the relay. Releases up to 0.4.0 only echo the probe.
pub(crate) const FLAG_CHECK_UDP: u8 = 4;

/// The size of a probe or echo body without padding: a sequence number and a tag.
pub const PROBE_BODY_BYTES: usize = 16;

/// The type of a channel's packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PacketType {
    /// A QUIC packet of the circuit.
    Data,
    /// A probe, to be answered by an echo over the same relay.
    Probe,
    /// The reply to a probe.
    Echo,
    /// A relay's challenge to a node's new address, which the node echoes in its session. It belongs to no channel, and
    /// the challenge takes the place of the token.
    Challenge,
}

/// The header of a channel's packet. `Debug` omits the token, which is a secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub packet_type: PacketType,
    /// See [`FLAG_RESEND`] and `FLAG_CHECK_UDP`. Unknown flags are ignored.
    pub flags: u8,
    /// The low bits of the path's generation.
    pub generation: u16,
    /// Authenticates the path.
    pub mac: [u8; 4],
    /// Identifies the channel to the receiver.
    pub token: u64,
}

impl fmt::Debug for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Header")
            .field("packet_type", &self.packet_type)
            .field("flags", &self.flags)
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

impl Header {
    /// The header as bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = match self.packet_type {
            PacketType::Data => 1,
            PacketType::Probe => 2,
            PacketType::Echo => 3,
            PacketType::Challenge => 4,
        };
        bytes[1] = self.flags;
        bytes[2..4].copy_from_slice(&self.generation.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.mac);
        bytes[8..].copy_from_slice(&self.token.to_le_bytes());
        bytes
    }

    /// Parses the header at the start of `packet`. Returns `None` if the packet is too short or has an unknown type.
    #[must_use]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_BYTES] = packet.first_chunk()?;
        let packet_type = match bytes[0] {
            1 => PacketType::Data,
            2 => PacketType::Probe,
            3 => PacketType::Echo,
            4 => PacketType::Challenge,
            _ => return None,
        };
        let [_, flags, generation_low, generation_high, mac @ .., _, _, _, _, _, _, _, _] = *bytes;
        let generation = u16::from_le_bytes([generation_low, generation_high]);
        Some(Self { packet_type, flags, generation, mac, token: token(packet)? })
    }
}

/// Whether a packet belongs to a channel instead of being plain QUIC. QUIC's long headers start with a 1 bit, and its
/// short headers have the fixed bit set. Only Version Negotiation leaves the fixed bit unspecified.
#[must_use]
pub const fn is_channel_packet(first_byte: u8) -> bool {
    first_byte & 0xC0 == 0
}

/// Whether a relay forwards packets with this first byte. Challenges are not forwarded, because only relays may send
/// them.
#[must_use]
pub const fn is_forwarded(first_byte: u8) -> bool {
    is_channel_packet(first_byte) && first_byte != 4
}

/// Whether a packet with this first byte has a QUIC long header, and therefore belongs to a handshake.
#[must_use]
pub const fn begins_connection(first_byte: u8) -> bool {
    first_byte & 0x80 != 0
}

/// A QUIC packet with a reserved version. Any QUIC server responds with Version Negotiation and keeps no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VersionProbe(pub(crate) u64);

impl VersionProbe {
    /// The smallest packet size that gets a response.
    const BYTES: usize = 1_200;

    /// Builds the packet: a long header, a reserved version, and the 8-byte destination and source connection IDs.
    pub(crate) fn packet(self) -> [u8; Self::BYTES] {
        let mut packet = [0; Self::BYTES];
        packet[..6].copy_from_slice(&[0xC0, 0x1A, 0x2A, 0x3A, 0x4A, 8]);
        packet[6..14].copy_from_slice(&self.0.rotate_left(32).to_be_bytes());
        packet[14] = 8;
        packet[15..23].copy_from_slice(&self.0.to_be_bytes());
        packet
    }

    /// Whether `packet` is the response to this probe, which has version 0 and is addressed to the probe's source
    /// connection ID.
    pub(crate) fn is_answered_by(self, packet: &[u8]) -> bool {
        let [first, 0, 0, 0, 0, 8, id @ ..] = packet else { return false };
        first & 0x80 != 0 && id.starts_with(&self.0.to_be_bytes())
    }
}

/// Returns the token in a packet's header, or `None` if the packet is too short.
#[must_use]
pub fn token(packet: &[u8]) -> Option<u64> {
    let bytes: &[u8; 8] = packet.get(8..HEADER_BYTES)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

/// Replaces the token in a packet's header. Does nothing to a packet that is too short.
pub fn replace_token(packet: &mut [u8], token: u64) {
    if let Some(bytes) = packet.get_mut(8..HEADER_BYTES) {
        bytes.copy_from_slice(&token.to_le_bytes());
    }
}

/// The generation nearest to `present` whose low bits are `low`.
#[must_use]
pub const fn expand_generation(current: Generation, low: u16) -> Generation {
    let difference = low.wrapping_sub(current.0 as u16).cast_signed();
    Generation(current.0.saturating_add_signed(difference as i64))
}

/// The key that authenticates a circuit's moves and probes. It comes from the TLS exporter, so only the two ends know
/// it.
pub struct PathKey {
    key: hmac::Key,
    circuit: CircuitId,
}

impl fmt::Debug for PathKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PathKey").field("circuit", &self.circuit).finish_non_exhaustive()
    }
}

impl PathKey {
    /// The key of `circuit` from its exported secret.
    #[must_use]
    pub fn new(circuit: CircuitId, secret: &[u8; 32]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret), circuit }
    }

    /// Returns the MAC for a path that the node `from` sends on. It covers the relay, so one relay cannot replay
    /// another relay's MAC.
    #[must_use]
    pub fn path_mac(&self, from: NodeId, relay: NodeId, generation: Generation, flags: u8) -> [u8; 4] {
        self.sign(b'p', from, relay, generation.0, flags)
    }

    /// Verifies a MAC from [`PathKey::path_mac`].
    #[must_use]
    pub fn verify_path(&self, from: NodeId, relay: NodeId, generation: Generation, flags: u8, mac: [u8; 4]) -> bool {
        same(&self.path_mac(from, relay, generation, flags), &mac)
    }

    /// Returns the tag for an echo from the node `from`. It prevents a relay from answering probes itself.
    #[must_use]
    pub fn echo_tag(&self, from: NodeId, relay: NodeId, sequence: u64) -> [u8; 8] {
        self.sign(b'e', from, relay, sequence, 0)
    }

    /// Verifies a tag from [`PathKey::echo_tag`].
    #[must_use]
    pub fn verify_echo(&self, from: NodeId, relay: NodeId, sequence: u64, tag: &[u8]) -> bool {
        same(&self.echo_tag(from, relay, sequence), tag)
    }

    fn sign<const N: usize>(&self, kind: u8, from: NodeId, relay: NodeId, number: u64, flags: u8) -> [u8; N] {
        let mut text = [0; 34];
        text[0] = kind;
        text[1] = flags;
        for (place, word) in text[2..].as_chunks_mut::<8>().0.iter_mut().zip([self.circuit.0, from.0, relay.0, number])
        {
            place.copy_from_slice(&word.to_le_bytes());
        }
        let tag = hmac::sign(&self.key, &text);
        let mut short = [0; N];
        short.copy_from_slice(&tag.as_ref()[..N]);
        short
    }
}

/// Compares in constant time.
fn same(expected: &[u8], found: &[u8]) -> bool {
    expected.len() == found.len() && expected.iter().zip(found).fold(0, |all, (one, other)| all | (one ^ other)) == 0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header() -> impl Strategy<Value = Header> {
        let types = [PacketType::Data, PacketType::Probe, PacketType::Echo, PacketType::Challenge];
        let packet_type = proptest::sample::select(types.to_vec());
        (packet_type, any::<u8>(), any::<u16>(), any::<[u8; 4]>(), any::<u64>()).prop_map(
            |(packet_type, flags, generation, mac, token)| Header { packet_type, flags, generation, mac, token },
        )
    }

    proptest! {
        #[test]
        fn header_round_trips(header in header(), rest in proptest::collection::vec(any::<u8>(), 0..40)) {
            let mut packet = header.encode().to_vec();
            packet.extend(rest);
            prop_assert!(is_channel_packet(packet[0]));
            prop_assert_eq!(Header::parse(&packet), Some(header));
            replace_token(&mut packet, 7);
            prop_assert_eq!(Header::parse(&packet), Some(Header { token: 7, ..header }));
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let parsed = Header::parse(&bytes);
            prop_assert_eq!(parsed.is_some(), bytes.len() >= HEADER_BYTES && (1..=4).contains(&bytes[0]));
            prop_assert_eq!(token(&bytes).is_some(), bytes.len() >= HEADER_BYTES);
            let length = bytes.len();
            replace_token(&mut bytes, 1);
            prop_assert_eq!(bytes.len(), length);
        }

        #[test]
        fn generation_is_recovered_from_its_low_bits(current in 0_u64..u64::MAX / 2, ahead in -0x7FFF_i64..0x7FFF) {
            let real = current.saturating_add_signed(ahead);
            prop_assume!(real.abs_diff(current) == ahead.unsigned_abs());
            prop_assert_eq!(expand_generation(Generation(current), real as u16), Generation(real));
        }
    }

    #[test]
    fn a_mac_is_valid_for_one_circuit_direction_relay_generation_and_flag() {
        let key = PathKey::new(CircuitId(1), &[7; 32]);
        let mac = key.path_mac(NodeId(1), NodeId(9), Generation(3), 1);
        assert!(key.verify_path(NodeId(1), NodeId(9), Generation(3), 1, mac));
        assert!(!key.verify_path(NodeId(2), NodeId(9), Generation(3), 1, mac), "direction");
        assert!(!key.verify_path(NodeId(1), NodeId(8), Generation(3), 1, mac), "relay");
        assert!(!key.verify_path(NodeId(1), NodeId(9), Generation(4), 1, mac), "generation");
        assert!(!key.verify_path(NodeId(1), NodeId(9), Generation(3), 0, mac), "flag");
        let other = PathKey::new(CircuitId(2), &[7; 32]);
        assert!(!other.verify_path(NodeId(1), NodeId(9), Generation(3), 1, mac), "circuit");
        assert!(!format!("{key:?}").contains('7'), "Debug must not print the key");
    }

    #[test]
    fn an_echo_is_bound_to_its_probe() {
        let key = PathKey::new(CircuitId(1), &[7; 32]);
        let tag = key.echo_tag(NodeId(2), NodeId(9), 5);
        assert!(key.verify_echo(NodeId(2), NodeId(9), 5, &tag));
        assert!(!key.verify_echo(NodeId(2), NodeId(9), 6, &tag));
        assert!(!key.verify_echo(NodeId(2), NodeId(9), 5, &tag[..7]));
    }
}
