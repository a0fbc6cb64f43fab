//! Runs the `packet` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::packet;

libfuzzer_sys::fuzz_target!(|data: &[u8]| packet::run(data));
