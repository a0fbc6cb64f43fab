//! The MTUs of a random world's paths.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::address::Host;

/// Keeps these draws apart from all others of a seed, so that they change no scenario.
const STREAM: u64 = 0x006d_7475_0000_0000;

/// More hosts than a random world has. Further ones would repeat the MTUs of the first.
const HOSTS: usize = 16;

/// The headers of IPv6 and UDP. Simulated hosts have only IPv4, but their packets must fit with either.
const HEADERS_BYTES: usize = 48;

/// The MTU from each host to each other.
pub(super) struct PathMtus([[usize; HOSTS]; HOSTS]);

impl PathMtus {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ STREAM);
        let mut mtus = [[0; HOSTS]; HOSTS];
        for mtu in mtus.as_flattened_mut() {
            // An even draw would hardly ever meet the smallest one.
            *mtu = if rng.random_bool(0.25) { 1_280 } else { rng.random_range(1_280..=1_500) };
        }
        Self(mtus)
    }

    pub(super) fn payload_bytes_max(&self, from: Host, to: Host) -> usize {
        self.0[usize::from(from.0) % HOSTS][usize::from(to.0) % HOSTS] - HEADERS_BYTES
    }
}
