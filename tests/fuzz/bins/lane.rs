//! libFuzzer on the target `lane`.

#![no_main]

#[path = "../targets/lane.rs"]
mod target;

libfuzzer_sys::fuzz_target!(|data: &[u8]| target::run(data));
