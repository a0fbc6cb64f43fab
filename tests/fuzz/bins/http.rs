//! Runs the `http` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::http;

libfuzzer_sys::fuzz_target!(|data: &[u8]| http::run(data));
