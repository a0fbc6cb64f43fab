//! Runs the `config` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::config;

libfuzzer_sys::fuzz_target!(|data: &[u8]| config::run(data));
