//! Runs the `certificate` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::certificate;

libfuzzer_sys::fuzz_target!(|data: &[u8]| certificate::run(data));
