//! Runs the `snapshot` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::snapshot;

libfuzzer_sys::fuzz_target!(|data: &[u8]| snapshot::run(data));
