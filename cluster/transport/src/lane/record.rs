//! The wire format of a lane.
//!
//! A record consists of the content length, an authentication tag and the encrypted content. An acknowledgment consists
//! of an offset and a tag. The flow offset is the nonce, so a record decrypts only at its own position.

use std::{fmt, ops::Range};

use postroad_cluster::limits::LANE_RECORD_BYTES_MAX;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};

const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;

/// The size of a record's header, which precedes the content.
pub const HEADER_BYTES: usize = LENGTH_BYTES + TAG_BYTES;

/// The maximum size of a record.
pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + LANE_RECORD_BYTES_MAX;

/// The size of an acknowledgment.
pub const ACK_BYTES: usize = 8 + TAG_BYTES;

/// The TLS exporter label for lane secrets.
const SECRET_LABEL: &[u8] = b"EXPORTER-postroad-lane";

/// The key changes every 64 GiB of a flow. AES-GCM keeps its safety margin up to about 360 GB (RFC 8446, 5.5).
const KEY_OFFSET_BITS: u32 = 36;

/// The data failed authentication: it did not come from the other end, or belongs at a different offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forged;

/// The type of a sealed message, which is part of the nonce.
#[derive(Clone, Copy)]
enum Kind {
    Record,
    Ack,
}

fn nonce(kind: Kind, offset: u64) -> Nonce {
    let offset = if crate::mutation::reuses_nonces() { offset >> 12 } else { offset };
    let mut nonce = [kind as u8; 12];
    nonce[4..].copy_from_slice(&offset.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Returns the total length of the record at the start of `bytes`, including its header, or `None` if more bytes are
/// needed.
pub fn record_length(bytes: &[u8]) -> Result<Option<usize>, Forged> {
    match bytes.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
        None => Ok(None),
        Some(length @ 1..=LANE_RECORD_BYTES_MAX) => Ok(Some(HEADER_BYTES + length)),
        Some(_) => Err(Forged),
    }
}

/// The keys of one lane, which only its two ends know.
pub struct LaneKey {
    secret: ring::hkdf::Prk,
    /// The most recently used key and its number.
    current: Option<(u64, LessSafeKey)>,
}

impl fmt::Debug for LaneKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LaneKey")
    }
}

impl LaneKey {
    /// Derives the keys for the lane with this control stream. QUIC never reuses a stream ID, so no two lanes share a
    /// key.
    pub(super) fn new(circuit: &quinn::Connection, stream: u64) -> Self {
        let mut secret = [0; 32];
        circuit
            .export_keying_material(&mut secret, SECRET_LABEL, &stream.to_be_bytes())
            .expect("a finished TLS 1.3 handshake exports 32 bytes");
        Self::of_secret(&secret)
    }

    /// Derives the keys from a random secret.
    pub fn of_secret(secret: &[u8; 32]) -> Self {
        Self { secret: ring::hkdf::Prk::new_less_safe(ring::hkdf::HKDF_SHA256, secret), current: None }
    }

    fn at(&mut self, offset: u64) -> &LessSafeKey {
        let number = offset >> KEY_OFFSET_BITS;
        self.current.take_if(|(current, _)| *current != number);
        let (_, key) = self.current.get_or_insert_with(|| {
            let info = [&number.to_be_bytes()[..]];
            let key = self.secret.expand(&info, &AES_128_GCM).expect("a key is shorter than a hash");
            (number, LessSafeKey::new(UnboundKey::from(key)))
        });
        key
    }

    fn encrypt(&mut self, kind: Kind, offset: u64, content: &mut [u8], tag: &mut [u8]) {
        let sealed = self.at(offset).seal_in_place_separate_tag(nonce(kind, offset), Aad::empty(), content);
        tag.copy_from_slice(sealed.expect("a record is far below the cipher's limit").as_ref());
    }

    fn decrypt(&mut self, kind: Kind, offset: u64, content: &mut [u8], tag: &[u8]) -> Result<(), Forged> {
        let tag = Tag::try_from(tag).map_err(|_| Forged)?;
        let opened = self.at(offset).open_in_place_separate_tag(nonce(kind, offset), Aad::empty(), tag, content, 0..);
        opened.map(drop).map_err(|_| Forged)
    }

    /// Encrypts a record in place for the flow offset `offset`. `record` must start with space for the header, followed
    /// by the content. The tag also covers the length.
    pub fn seal(&mut self, offset: u64, record: &mut [u8]) {
        let (header, content) = record.split_at_mut(HEADER_BYTES);
        header[..LENGTH_BYTES].copy_from_slice(&(content.len() as u32).to_be_bytes());
        self.encrypt(Kind::Record, offset, content, &mut header[LENGTH_BYTES..]);
    }

    /// Builds the acknowledgment for everything before `offset`.
    pub fn seal_ack(&mut self, offset: u64) -> [u8; ACK_BYTES] {
        let mut ack = [0; ACK_BYTES];
        ack[..8].copy_from_slice(&offset.to_be_bytes());
        self.encrypt(Kind::Ack, offset, &mut [], &mut ack[8..]);
        ack
    }

    /// Authenticates an acknowledgment and returns its offset.
    pub fn open_ack(&mut self, ack: &[u8; ACK_BYTES]) -> Result<u64, Forged> {
        let (offset, tag) = ack.split_first_chunk().ok_or(Forged)?;
        let offset = u64::from_be_bytes(*offset);
        self.decrypt(Kind::Ack, offset, &mut [], tag).map(|()| offset)
    }
}

/// Reassembles records from a byte stream and decrypts them in place.
pub struct RecordReader {
    buffer: Box<[u8]>,
    /// The decrypted content that has not been consumed.
    content: Range<usize>,
    /// The received bytes of later records.
    sealed: Range<usize>,
}

impl fmt::Debug for RecordReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecordReader")
    }
}

impl Default for RecordReader {
    fn default() -> Self {
        Self { buffer: vec![0; 2 * RECORD_BYTES_MAX + LENGTH_BYTES].into(), content: 0..0, sealed: 0..0 }
    }
}

impl RecordReader {
    /// Decrypts the next record, which must belong at `offset`, and returns the length of its content. Returns `None`
    /// until the record is complete. The previous record's content must have been consumed.
    pub fn open(&mut self, key: &mut LaneKey, offset: u64) -> Result<Option<usize>, Forged> {
        let sealed = &mut self.buffer[self.sealed.clone()];
        let Some(record) = record_length(sealed)?.and_then(|length| sealed.get_mut(..length)) else { return Ok(None) };
        let (header, content) = record.split_at_mut(HEADER_BYTES);
        key.decrypt(Kind::Record, offset, content, &header[LENGTH_BYTES..])?;
        self.content = self.sealed.start + HEADER_BYTES..self.sealed.start + record.len();
        self.sealed.start = self.content.end;
        Ok(Some(self.content.len()))
    }

    /// The length of the next record, once that is known.
    pub(super) fn next_length(&self) -> Option<usize> {
        record_length(&self.buffer[self.sealed.clone()]).ok()?
    }

    /// Returns the buffer to read into after [`RecordReader::open`] has asked for more bytes. For a record that would
    /// start in the second half of the buffer, only the length field is read, so at most that field is ever moved.
    pub fn room(&mut self) -> &mut [u8] {
        if self.sealed.len() <= LENGTH_BYTES {
            self.buffer.copy_within(self.sealed.clone(), 0);
            self.sealed = 0..self.sealed.len();
        }
        let record_end = self.sealed.start + self.next_length().unwrap_or(0);
        &mut self.buffer[self.sealed.end..record_end.max(RECORD_BYTES_MAX) + LENGTH_BYTES]
    }

    /// Records that `bytes` were read into the buffer.
    pub const fn filled(&mut self, bytes: usize) {
        self.sealed.end += bytes;
    }

    /// The decrypted content that has not been consumed.
    pub fn content(&self) -> &[u8] {
        &self.buffer[self.content.clone()]
    }

    /// Consumes `bytes` of the content.
    pub const fn taken(&mut self, bytes: usize) {
        self.content.start += bytes;
    }

    /// Discards the received bytes of later records.
    pub(super) const fn discard_sealed(&mut self) {
        self.sealed.end = self.sealed.start;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> LaneKey {
        LaneKey::of_secret(&[7; 32])
    }

    fn open(mut key: LaneKey, offset: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut reader = RecordReader::default();
        reader.room()[..bytes.len()].copy_from_slice(bytes);
        reader.filled(bytes.len());
        reader.open(&mut key, offset).ok()?.map(|_| reader.content().to_vec())
    }

    #[test]
    fn record_decrypts_only_unmodified_with_correct_key_and_offset() {
        let mut sender = key();
        for offset in [300, 1 << KEY_OFFSET_BITS] {
            let mut sealed = [&[0; HEADER_BYTES][..], b"hello"].concat();
            sender.seal(offset, &mut sealed);
            assert_eq!(open(key(), offset, &sealed).unwrap(), b"hello");
            assert_eq!(open(key(), offset + 1, &sealed), None);
            assert_eq!(open(LaneKey::of_secret(&[8; 32]), offset, &sealed), None);
            for at in 0..sealed.len() {
                let mut changed = sealed.clone();
                changed[at] ^= 1;
                assert_eq!([open(key(), offset, &changed), open(key(), offset, &sealed[..at])], [None, None]);
            }
        }
    }

    #[test]
    fn an_acknowledgement_cannot_be_altered() {
        let ack = key().seal_ack(300);
        assert_eq!(key().open_ack(&ack), Ok(300));
        for at in 0..ACK_BYTES {
            let mut changed = ack;
            changed[at] ^= 1;
            assert_eq!(key().open_ack(&changed), Err(Forged));
        }
    }
}
