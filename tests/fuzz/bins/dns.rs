//! Runs the `dns` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::dns;

libfuzzer_sys::fuzz_target!(|data: &[u8]| dns::run(data));
