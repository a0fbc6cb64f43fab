//! Runs the `identity` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::identity;

libfuzzer_sys::fuzz_target!(|data: &[u8]| identity::run(data));
