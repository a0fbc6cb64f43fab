//! libFuzzer on the target `config`.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::config;

libfuzzer_sys::fuzz_target!(|data: &[u8]| config::run(data));
