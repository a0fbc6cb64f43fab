//! Tests the node database on a disk whose syncs stall.

use std::{sync::mpsc, thread, time::Duration};

use super::*;
use crate::testing::{MemoryDisk, expect_ok};

/// Not a timing assertion. It only bounds the wait if a test fails.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn put(key: u8, len: usize) -> Vec<KeyWrite> {
    vec![KeyWrite { table: Table::Promise, key: vec![key], value: Some(vec![key; len]) }]
}

#[test]
fn write_that_times_out_leaves_the_store_open_and_completes_later() {
    let disk = MemoryDisk::default();
    let store = NodeStore::open_alone(&disk, WriteMode::Thread).unwrap();
    disk.block_syncs(true);
    let timed_out = store.queue.write_within(put(1, 1), 1, Duration::from_millis(20));
    let failure = store.failure();
    let pending = store.oldest_pending_write();
    disk.block_syncs(false);
    assert_eq!(timed_out.unwrap_err().code().as_str(), "STORE_BUSY");
    assert_eq!((failure, pending), (None, Some(1)));
    store.write(put(2, 1)).unwrap();
    assert_eq!(store.get(Table::Promise, &[1]).unwrap(), Some(vec![1]));
    assert_eq!(store.oldest_pending_write(), None);
}

#[test]
fn reads_do_not_wait_for_a_stalled_sync_even_while_the_file_grows() {
    for len in [1, 4 << 20] {
        let disk = MemoryDisk::default();
        let store = NodeStore::open_alone(&disk, WriteMode::Thread).unwrap();
        store.write(put(1, 1)).unwrap();
        disk.block_syncs(true);
        store.write_then(put(2, len), expect_ok()).unwrap();
        disk.await_blocked_sync();
        let (sender, receiver) = mpsc::channel();
        let reader = store.clone();
        let reading = thread::spawn(move || sender.send(reader.list(Table::Promise)));
        let rows = receiver.recv_timeout(WAIT_TIMEOUT);
        disk.block_syncs(false);
        assert_eq!(rows, Ok(Ok(vec![(vec![1], vec![1])])), "{len} bytes");
        reading.join().unwrap().unwrap();
    }
}

#[test]
fn level_is_raised_by_the_next_write_even_after_a_full_disk() {
    let disk = MemoryDisk::default();
    let store = NodeStore::open_alone(&disk, WriteMode::Inline).unwrap();
    disk.fill(true);
    store.raise_level_with_next_write(Level::NEWEST);
    assert!(store.write(put(1, 1)).unwrap_err().is_full());
    assert_eq!(store.level(), Level::FIRST);
    disk.fill(false);
    store.retry();
    let reopened = NodeStore::open_alone(&disk.copy(), WriteMode::Inline).unwrap();
    assert_eq!((reopened.level(), reopened.get(Table::Promise, &[1])), (Level::NEWEST, Ok(Some(vec![1]))));
}
