//! Runs the `proxy_header` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::proxy_header;

libfuzzer_sys::fuzz_target!(|data: &[u8]| proxy_header::run(data));
