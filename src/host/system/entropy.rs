//! The real entropy port, backed by the kernel's random number generator.

use std::cell::RefCell;

use postroad_core::time::Entropy;
use rustix::rand::{GetRandomFlags, getrandom};

/// Cryptographically secure random numbers from the kernel.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

/// How many numbers are fetched per system call. A request for 256 bytes is never cut short.
const BUFFER_LEN: usize = 32;

/// A per-thread buffer of random numbers. Every actor turn takes one number, and a system call each time would cost
/// more than the turn itself.
struct RandomBuffer {
    numbers: [u64; BUFFER_LEN],
    left: usize,
}

thread_local! {
    static BUFFER: RefCell<RandomBuffer> = const { RefCell::new(RandomBuffer { numbers: [0; BUFFER_LEN], left: 0 }) };
}

impl RandomBuffer {
    fn next(&mut self) -> u64 {
        if self.left == 0 {
            let mut bytes = [0; 8 * BUFFER_LEN];
            SystemEntropy.fill(&mut bytes);
            for (number, bytes) in self.numbers.iter_mut().zip(bytes.as_chunks().0) {
                *number = u64::from_le_bytes(*bytes);
            }
            self.left = self.numbers.len();
        }
        self.left -= 1;
        // Clear the slot, so that the number does not remain in memory.
        std::mem::take(&mut self.numbers[self.left])
    }
}

impl Entropy for SystemEntropy {
    fn next_u64(&self) -> u64 {
        BUFFER.with_borrow_mut(RandomBuffer::next)
    }

    fn fill(&self, bytes: &mut [u8]) {
        let mut filled = 0;
        while filled < bytes.len() {
            match getrandom(&mut bytes[filled..], GetRandomFlags::empty()) {
                Ok(count) => filled += count,
                Err(rustix::io::Errno::INTR) => {}
                // Without randomness there are no keys and no secret tokens: continuing would be worse than stopping.
                Err(error) => panic!("could not get random bytes from the system: {error}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_the_whole_buffer_and_never_repeats() {
        let mut first = [0; 1_000];
        let mut second = [0; 1_000];
        SystemEntropy.fill(&mut first);
        SystemEntropy.fill(&mut second);
        assert_ne!(first, second);
        assert!(first[968..].iter().any(|byte| *byte != 0), "the end of the buffer was not filled");
        let numbers: std::collections::BTreeSet<u64> = (0..1_000).map(|_| SystemEntropy.next_u64()).collect();
        assert_eq!(numbers.len(), 1_000);
    }
}
