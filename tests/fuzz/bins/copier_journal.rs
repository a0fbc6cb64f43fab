//! Runs the `copier_journal` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::copier_journal;

libfuzzer_sys::fuzz_target!(|data: &[u8]| copier_journal::run(data));
