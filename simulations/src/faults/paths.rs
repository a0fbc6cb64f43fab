//! Draws the faults that affect the path between two hosts for a long time.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{Fault, ScheduledFault};
use crate::world::{CONTROLS, HOSTS};

/// The first seed with these faults. The mutation tests rely on the scenarios of all lower seeds.
const FIRST_SEED: u64 = 201;

/// Gives a third of the seeds a broken pair, and a third a path that changes its delay.
pub(crate) fn draw(seed: u64) -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    if seed < FIRST_SEED {
        return faults;
    }
    let mut rng = StdRng::seed_from_u64(seed ^ 0x0070_6174_6873);
    if rng.random_ratio(1, 3) {
        // Most are pairs of control nodes, so that the leader is often one of the two.
        let hosts = if rng.random_ratio(2, 3) { CONTROLS } else { HOSTS };
        let one = rng.random_range(0..hosts);
        let other = (one + rng.random_range(1..hosts)) % hosts;
        let fault = Fault::BrokenPair { one, other, for_ms: rng.random_range(15_000..45_000) };
        faults.push(ScheduledFault { at_ms: rng.random_range(1_000..20_000), fault });
    }
    if rng.random_ratio(1, 3) {
        let fault = Fault::Reroute {
            host: rng.random_range(0..HOSTS),
            delay_ms: rng.random_range(20..=75),
            loss_percent: rng.random_range(0..=2),
            for_ms: rng.random_range(15_000..45_000),
        };
        faults.push(ScheduledFault { at_ms: rng.random_range(1_000..20_000), fault });
    }
    faults
}
