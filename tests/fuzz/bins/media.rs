//! libFuzzer on the target `media`.

#![no_main]

#[path = "../targets/media.rs"]
#[allow(dead_code, reason = "its seeds are for the run without libFuzzer")]
mod target;

libfuzzer_sys::fuzz_target!(|data: &[u8]| target::run(data));
