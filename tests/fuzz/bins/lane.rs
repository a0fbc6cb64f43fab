//! Runs the `lane` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::lane;

libfuzzer_sys::fuzz_target!(|data: &[u8]| lane::run(data));
