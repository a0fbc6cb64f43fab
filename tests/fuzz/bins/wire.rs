//! Runs the `wire` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::wire;

libfuzzer_sys::fuzz_target!(|data: &[u8]| wire::run(data));
