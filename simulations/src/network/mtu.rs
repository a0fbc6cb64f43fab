//! Random per-path MTUs for a simulation run.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::address::Host;

/// Selects a separate random stream, so that drawing MTUs does not change a random seed's scenario.
const STREAM: u64 = 0x006d_7475_0000_0000;

/// More hosts than a random run has. Any further hosts reuse the MTUs of the first hosts.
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
            // A uniform distribution would almost never produce the minimum.
            *mtu = if rng.random_bool(0.25) { 1_280 } else { rng.random_range(1_280..=1_500) };
        }
        Self(mtus)
    }

    pub(super) fn payload_bytes_max(&self, from: Host, to: Host) -> usize {
        self.0[usize::from(from.0) % HOSTS][usize::from(to.0) % HOSTS] - HEADERS_BYTES
    }
}
