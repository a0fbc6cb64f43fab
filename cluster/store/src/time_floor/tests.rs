//! Table-driven tests that feed in clock readings and check the trusted time.

use std::time::Duration;

use super::*;
use crate::{Databases, WriteMode, testing::MemoryDisk};

/// One step of a test. Times are in seconds.
enum Event {
    /// The boot ID, the boot clock, the wall clock, and the expected trusted time.
    Believe(u64, u64, u64, u64),
    Issued(u64),
    Confirm(u64, u64),
    /// Restarts the process from the stored floor.
    Restart,
}

use Event::{Believe, Confirm, Issued, Restart};

fn run(events: &[Event]) {
    let disk = MemoryDisk::default();
    let node = Databases::open(&disk, WriteMode::Inline).unwrap().node;
    let mut floor = TimeFloor::load(&node).unwrap();
    let moment = |seconds| MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds));
    let wall = |seconds: u64| WallTime(seconds * 1_000);
    for (index, event) in events.iter().enumerate() {
        match *event {
            Believe(boot, now, shown, expected) => {
                assert_eq!(floor.trusted_wall_time(boot, moment(now), wall(shown)), wall(expected), "event {index}");
            }
            Issued(time) => floor.accept_issue_time(wall(time)),
            Confirm(now, time) => floor.confirm(moment(now), wall(time)),
            Restart => {
                floor.save(&node).unwrap();
                floor = TimeFloor::load(&node).unwrap();
            }
        }
    }
}

#[test]
fn the_first_time_is_trusted_and_then_follows_the_wall_clock_within_five_minutes() {
    run(&[Believe(1, 10, 100_000, 100_000), Believe(1, 70, 100_061, 100_061), Believe(1, 130, 100_420, 100_420)]);
}

#[test]
fn a_jump_forward_is_not_trusted_until_it_is_confirmed() {
    run(&[
        Believe(1, 0, 100_000, 100_000),
        Believe(1, 60, 100_361, 100_060),
        Believe(1, 120, 900_000, 100_120),
        Confirm(120, 900_000),
        Believe(1, 121, 900_002, 900_002),
    ]);
}

#[test]
fn small_clock_jumps_cannot_accumulate_past_the_limit() {
    // The wall clock gains four minutes per step. After the second step, the total drift exceeds the five-minute limit.
    run(&[Believe(1, 0, 100_000, 100_000), Believe(1, 60, 100_300, 100_300), Believe(1, 120, 100_600, 100_300)]);
}

#[test]
fn time_never_goes_back() {
    run(&[
        Believe(1, 0, 100_000, 100_000),
        Believe(1, 60, 99_900, 100_000),
        Believe(1, 120, 50_000, 100_120),
        Restart,
        Believe(1, 130, 50_000, 100_130),
        // After a reboot with a dead clock battery, the time starts at the floor and keeps running.
        Restart,
        Believe(2, 5, 0, 100_130),
        Believe(2, 65, 60, 100_190),
        // Not even a control node can move the time backward.
        Confirm(70, 90_000),
        Believe(2, 71, 90_001, 100_190),
    ]);
}

#[test]
fn time_is_never_earlier_than_the_latest_issue_time() {
    run(&[
        Issued(200_000),
        Believe(1, 0, 100_000, 200_000),
        Issued(150_000),
        Believe(1, 10, 200_010, 200_010),
        Issued(300_000),
        Believe(1, 20, 200_020, 300_000),
        // The wall clock is a day behind. The time keeps running, and the clock is trusted again once it is corrected.
        Believe(1, 30, 200_030, 300_010),
        Believe(1, 40, 300_100, 300_100),
        Restart,
        Believe(2, 0, 100_000, 300_100),
    ]);
}

#[test]
fn clock_jump_is_detected_across_a_restart_but_not_across_a_reboot() {
    run(&[
        Believe(1, 0, 100_000, 100_000),
        Restart,
        // Within one boot, a jump is also detected across a process restart.
        Believe(1, 60, 900_000, 100_060),
        Restart,
        // The host may have been off for nine days.
        Believe(2, 30, 900_000, 900_000),
    ]);
}

#[test]
fn a_confirmation_before_the_first_reading_counts() {
    run(&[Confirm(10, 500_000), Believe(3, 20, 100, 500_010), Restart, Believe(3, 30, 100, 500_020)]);
}

#[test]
fn rejects_a_malformed_row() {
    let disk = MemoryDisk::default();
    let node = Databases::open(&disk, WriteMode::Inline).unwrap().node;
    for row in [vec![], vec![1; 40], vec![2; 41], vec![1; 42]] {
        node.write(vec![KeyWrite { table: Table::TimeFloor, key: KEY.to_vec(), value: Some(row) }]).unwrap();
        assert_eq!(TimeFloor::load(&node).unwrap_err().code().as_str(), "STORE_CORRUPT");
    }
}
