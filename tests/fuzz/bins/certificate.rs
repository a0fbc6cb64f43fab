//! libFuzzer on the target `certificate`.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::certificate;

libfuzzer_sys::fuzz_target!(|data: &[u8]| certificate::run(data));
