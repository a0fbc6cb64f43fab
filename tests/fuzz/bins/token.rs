//! Runs the `token` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::token;

libfuzzer_sys::fuzz_target!(|data: &[u8]| token::run(data));
