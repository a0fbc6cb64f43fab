//! Runs the `refusal` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::refusal;

libfuzzer_sys::fuzz_target!(|data: &[u8]| refusal::run(data));
