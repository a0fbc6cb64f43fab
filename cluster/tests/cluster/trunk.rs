//! Tests when a circuit's flows qualify for a trunk, and the encoding of the messages between a trunk's ends.

use std::time::Duration;

use postroad_cluster::relays::lane::{
    Violation,
    trunk::{Demand, Notice, Piece},
};
use postroad_core::time::MonotonicTime;

const AFTER_BYTES: u64 = 1_000;

/// A read: its time in milliseconds, its flow, its size, and whether the flows then qualify for a trunk.
type Read = (u64, u64, usize, bool);

fn at(ms: u64) -> MonotonicTime {
    MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms))
}

fn check(case: &str, demand: &mut Demand, reads: &[Read]) {
    for &(ms, flow, bytes, is_earned) in reads {
        assert_eq!(demand.add(at(ms), flow, bytes, AFTER_BYTES), is_earned, "{case}: at {ms} ms");
    }
}

#[test]
fn trunk_requires_several_busy_flows() {
    let cases: [(&str, &[Read]); 5] = [
        ("one flow", &[(0, 4, 900, false), (1, 4, 900, false), (2, 4, 9_000, false)]),
        ("two flows", &[(0, 0, 500, false), (1, 4, 499, false), (2, 0, 1, true)]),
        ("a flow during a transfer", &[(0, 4, 5_000, false), (1, 8, 10, true)]),
        ("too slowly", &[(0, 4, 600, false), (1_100, 8, 600, false), (2_200, 12, 600, false)]),
        (
            "the other flow is past",
            &[(0, 4, 10, false), (1, 8, 10, false), (1_100, 8, 900, false), (1_101, 8, 900, false)],
        ),
    ];
    for (case, reads) in cases {
        check(case, &mut Demand::default(), reads);
    }
}

#[test]
fn failed_trunk_attempts_back_off() {
    let mut demand = Demand::default();
    demand.pause(at(0));
    let reads = [(1, 4, 900, false), (999, 8, 900, false), (1_000, 4, 900, false), (1_001, 8, 900, true)];
    check("the first pause", &mut demand, &reads);
    demand.pause(at(2_000));
    let reads = [(3_500, 4, 900, false), (3_999, 8, 900, false), (4_000, 4, 900, false), (4_001, 8, 900, true)];
    check("the second pause", &mut demand, &reads);
}

// Nodes of other releases read this encoding, and `golden.txt` does not cover it.
#[test]
fn piece_encoding_is_stable() {
    let cases = [
        (
            Piece { flow: 4, offset: 0x0102, bytes: 0x03_0405 },
            [0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 1, 2, 0, 3, 4, 5],
        ),
        (Piece { flow: 0, offset: 0, bytes: 0 }, [0; Piece::BYTES]),
        (Piece { flow: u64::MAX, offset: u64::MAX, bytes: u32::MAX }, [255; Piece::BYTES]),
    ];
    for (piece, bytes) in cases {
        assert_eq!((piece.encode(), Piece::decode(&bytes)), (bytes, piece));
    }
}

#[test]
fn notice_encoding_is_stable_and_invalid_notices_are_rejected() {
    let cases = [
        (Notice::Arrived(0x0102), [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]),
        (Notice::Taken { flow: 0x0304, weight: 5 }, [2, 0, 0, 0, 0, 0, 0, 3, 4, 0, 0, 0, 0, 0, 0, 0, 5]),
    ];
    for (notice, bytes) in cases {
        assert_eq!((notice.encode(), Notice::decode(&bytes)), (bytes, Ok(notice)));
    }
    // An arrival notice has no flow, so these bytes are also invalid for kind 1.
    for kind in [0, 1, 3, 255] {
        assert_eq!(Notice::decode(&[kind; Notice::BYTES]), Err(Violation), "{kind}");
    }
}
