//! libFuzzer on the target `tcp_packets`.

#![no_main]

use postroad_fuzz as _;
use postroad_fuzz_targets::tcp_packets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| tcp_packets::run(data));
