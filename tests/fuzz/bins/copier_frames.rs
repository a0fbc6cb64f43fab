//! Runs the `copier_frames` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::copier_frames;

libfuzzer_sys::fuzz_target!(|data: &[u8]| copier_frames::run(data));
