//! Mutates valid input. Random bytes almost never form a certificate or an encrypted file, but flipping one bit
//! produces a nearly valid one.

use postroad_core::time::Entropy;

/// Applies the mutations in `data` to `good`. Each takes four bytes, which give its position, value and kind.
pub fn edited(good: &[u8], data: &[u8]) -> Vec<u8> {
    let mut bytes = good.to_vec();
    for edit in data.as_chunks::<4>().0 {
        let [low, high, value, kind] = [edit[0], edit[1], edit[2], edit[3]];
        let at = usize::from(u16::from_le_bytes([low, high])) % (bytes.len() + 1);
        match kind % 6 {
            0 | 1 if at < bytes.len() => bytes[at] = value,
            2 if at < bytes.len() => bytes[at] ^= 1 << (value % 8),
            3 => bytes.insert(at, value),
            4 => bytes.truncate(at),
            5 => {
                let end = (at + usize::from(value)).min(bytes.len());
                let piece = bytes[at..end].to_vec();
                bytes.splice(at..at, piece);
            }
            _ => {}
        }
        // Limit the result to a few times the original length.
        bytes.truncate(good.len() * 4 + 64);
    }
    bytes
}

/// A deterministic entropy source, because the valid input must be the same in every run.
#[derive(Debug)]
pub struct Repeating(pub u8);

impl Entropy for Repeating {
    fn fill(&self, bytes: &mut [u8]) {
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = (index as u8).wrapping_mul(31).wrapping_add(self.0);
        }
    }
}
