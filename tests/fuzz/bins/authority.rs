//! Runs the `authority` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::authority;

libfuzzer_sys::fuzz_target!(|data: &[u8]| authority::run(data));
