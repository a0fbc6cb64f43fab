//! Fuzzes the encrypted authority file, as its holder supplies it.

use std::{num::NonZeroU32, sync::OnceLock};

use postroad_core::time::WallTime;
use postroad_trust::{Authority, Fingerprint};

use super::mutation::{Repeating, edited};

/// 2026-01-01 00:00 UTC.
const WALL: WallTime = WallTime(1_767_225_600_000);

fn good() -> &'static (Vec<u8>, Fingerprint) {
    static GOOD: OnceLock<(Vec<u8>, Fingerprint)> = OnceLock::new();
    GOOD.get_or_init(|| {
        let cluster = "harbour".parse().expect("the name should be valid");
        let authority = Authority::create(&cluster, &Repeating(1), WALL).expect("failed to create the authority");
        (authority.seal("four random words", NonZeroU32::MIN, &Repeating(2)), authority.fingerprint())
    })
}

/// Uses the data both as a file and as mutations of a valid file. If a file opens, it must contain the original
/// encrypted authority. Only whitespace and the surrounding text may differ.
pub fn run(data: &[u8]) {
    let (good, fingerprint) = good();
    let near = edited(good, data);
    for file in [data, &near] {
        match Authority::unseal(file, "four random words") {
            Ok(authority) => {
                assert_eq!((authority.cluster().as_str(), authority.fingerprint()), ("harbour", *fingerprint));
            }
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}
