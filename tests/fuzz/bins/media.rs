//! Runs the `media` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::media;

libfuzzer_sys::fuzz_target!(|data: &[u8]| media::run(data));
