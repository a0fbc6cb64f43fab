//! Feeds corrupted input to the code that processes a client's bytes before the HTTP parsers do.

use tokio::io::ReadBuf;

use super::{http1_heads::Http1Heads, http2_paths::Http2Paths};
use crate::path::target::is_unusual;

const SEEDS: u64 = 5_000;

/// Replaces up to three bytes, each with a random byte or another byte of the input.
fn damage(input: &[u8], seed: u64) -> Vec<u8> {
    let mut state = seed;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize
    };
    let mut bytes = input.to_vec();
    for _ in 0..seed % 4 {
        let choices = [draw() as u8, input[draw() % input.len()]];
        bytes[draw() % input.len()] = choices[draw() % 2];
    }
    bytes
}

#[test]
fn corrupt_http1_changes_only_unusual_bytes_regardless_of_chunking() {
    let input =
        b"POST /< HTTP/1.1\r\nContent-Length: 3\r\n\r\na <POST /> HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
                  3;a\r\na <\r\n0\r\nA: <\r\n\r\nGET /< HTTP/1.1\r\nUpgrade: tcp\r\n\r\na <";
    for seed in 0..SEEDS {
        let sent = damage(input, seed);
        let [single, full] = [1, sent.len()].map(|step| {
            let mut heads = Http1Heads::default();
            let mut bytes = sent.clone();
            for chunk in bytes.chunks_mut(step) {
                heads.scan(chunk);
            }
            bytes
        });
        assert_eq!(single, full, "seed {seed}");
        assert!(sent.iter().zip(&full).all(|(old, new)| old == new || is_unusual(*old)), "seed {seed}");
        if sent == input {
            assert_eq!(memchr::memchr_iter(b'_', &full).count(), 3, "only targets change");
        }
    }
}

#[test]
fn corrupt_http2_gives_the_same_result_regardless_of_chunking() {
    let input = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x09\x01\x28\0\0\0\x01\x01\0\0\0\0\x09\x82\x44\0\
                  \0\0\x08\x09\x04\0\0\0\x01\x02/<\x40\x01x\x01y\0\0\x01\0\x01\0\0\0\x01a\0\0\x02\x01\x05\0\0\0\x03\xbf\xbe";
    for seed in 0..SEEDS {
        let sent = damage(input, seed);
        let [single, full] = [1, sent.len()].map(|step| {
            let mut paths = Http2Paths::new(1 << 10);
            let mut space = [0; 1 << 10];
            let mut output = ReadBuf::new(&mut space);
            let mut pending = Vec::new();
            for chunk in sent.chunks(step) {
                pending.extend_from_slice(chunk);
                let mut rest = &pending[..];
                paths.rewrite(&mut rest, &mut output).ok()?;
                pending = rest.to_vec();
            }
            Some(output.filled().to_vec())
        });
        assert_eq!(single, full, "seed {seed}");
        if sent == input {
            assert!(full.unwrap().ends_with(b"postroad-path\x02/<"));
        }
    }
}
