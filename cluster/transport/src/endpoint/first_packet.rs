//! Drops an Initial packet that cannot be decrypted before it counts as a handshake.
//!
//! A late Initial packet from an abandoned handshake uses keys that no longer exist. quinn treats it as a new
//! connection if two of its header bits happen to decrypt to zero, which depends on random ciphertext. One in four such
//! packets would occupy a handshake slot and count as rejected, which would make the simulation nondeterministic.

use std::sync::Arc;

use bytes::BytesMut;
use quinn::{
    ConnectionId,
    crypto::{HeaderKey, Keys, PacketKey, ServerConfig, Session, UnsupportedVersion},
};
use quinn_proto::transport_parameters::TransportParameters;

/// The reserved bits in the first byte of a long header. quinn drops a first packet that has them set (RFC 9000,
/// section 17.2).
const RESERVED_BITS: u8 = 0x0C;

/// The bits in the same byte that hold the length of the packet number minus one.
const NUMBER_LENGTH_BITS: u8 = 0x03;

/// Wraps a server's crypto configuration so that the Initial header keys also authenticate the payload.
pub(super) struct CheckFirstPackets(pub(super) Arc<dyn ServerConfig>);

impl ServerConfig for CheckFirstPackets {
    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        let mut keys = self.0.initial_keys(version, id)?;
        // Keys cannot be cloned.
        let content = self.0.initial_keys(version, id)?.packet.remote;
        keys.header.remote = Box::new(CheckingKey { header: keys.header.remote, content });
        Ok(keys)
    }

    fn retry_tag(&self, version: u32, first_id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, first_id, packet)
    }

    fn start_session(self: Arc<Self>, version: u32, parameters: &TransportParameters) -> Box<dyn Session> {
        Arc::clone(&self.0).start_session(version, parameters)
    }
}

/// Decrypts a header, and marks it as invalid if the payload fails to decrypt.
struct CheckingKey {
    header: Box<dyn HeaderKey>,
    content: Box<dyn PacketKey>,
}

impl CheckingKey {
    /// Whether the payload decrypts. The header must already be decrypted.
    fn is_authentic(&self, number_offset: usize, packet: &[u8]) -> bool {
        let number_bytes = usize::from(packet[0] & NUMBER_LENGTH_BITS) + 1;
        let Some((header, content)) = packet.split_at_checked(number_offset + number_bytes) else { return false };
        let number = header[number_offset..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        self.content.decrypt(number, header, &mut BytesMut::from(content)).is_ok()
    }
}

impl HeaderKey for CheckingKey {
    fn decrypt(&self, number_offset: usize, packet: &mut [u8]) {
        self.header.decrypt(number_offset, packet);
        if !self.is_authentic(number_offset, packet) {
            packet[0] |= RESERVED_BITS;
        }
    }

    fn encrypt(&self, number_offset: usize, packet: &mut [u8]) {
        self.header.encrypt(number_offset, packet);
    }

    fn sample_size(&self) -> usize {
        self.header.sample_size()
    }
}
