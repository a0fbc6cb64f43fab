//! Runs the `tcp_packets` target under libFuzzer.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::tcp_packets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| tcp_packets::run(data));
