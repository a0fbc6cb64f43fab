//! Tests the queue's group commit, ordering, limits and failures, with a writer thread and a disk that can be blocked.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use postroad_cluster::limits;

use super::*;
use crate::{
    Databases, KeyWrite, Table,
    testing::{MemoryDisk, expect_ok},
};

fn put(key: u8, len: usize) -> Vec<KeyWrite> {
    vec![KeyWrite { table: Table::Promise, key: vec![key], value: Some(vec![key; len]) }]
}

#[test]
fn writes_queued_during_a_sync_are_readable_immediately_and_committed_together() {
    let disk = MemoryDisk::default();
    let databases = Databases::open(&disk, WriteMode::Thread).unwrap();
    let log = &databases.log;
    let results = Arc::new(Mutex::new(Vec::new()));
    let append = |index: u64| {
        let results = Arc::clone(&results);
        let done: Done = Box::new(move |result| lock(&results).push((index, result)));
        log.append(vec![(index, vec![index as u8])], done).unwrap();
    };
    let before = disk.syncs();
    disk.block_syncs(true);
    (0..200).for_each(append);
    assert_eq!(log.entries(0, 200, usize::MAX).unwrap().len(), 200);
    assert_eq!(log.last().unwrap(), Some((199, vec![199])));
    assert!(lock(&results).is_empty(), "nothing is acknowledged before it is synced");
    disk.block_syncs(false);
    drop(databases);
    let results = lock(&results);
    assert_eq!(*results, (0..200).map(|index| (index, Ok(()))).collect::<Vec<_>>());
    // There are at most two batches with two syncs each, plus the syncs for closing three databases.
    assert!(disk.syncs() - before <= 4 + 12, "{} syncs for 200 entries", disk.syncs() - before);
}

#[test]
fn full_queue_rejects_node_writes_and_blocks_log_appends() {
    let disk = MemoryDisk::default();
    let databases = Databases::open(&disk, WriteMode::Thread).unwrap();
    disk.block_syncs(true);
    // Twice the limit is more than the queue and the current commit can hold together.
    let large = limits::STORE_VALUE_BYTES_MAX;
    let mut refused = 0;
    for key in 0..(2 * limits::STORE_QUEUE_BYTES / large + 4) as u8 {
        match databases.node.write_then(put(key, large), Box::new(drop)) {
            Ok(()) => {}
            Err(error) => {
                assert_eq!(error.code().as_str(), "STORE_BUSY");
                refused += 1;
            }
        }
    }
    assert!(refused > 0);
    databases.node.write_when_possible(put(200, 1), expect_ok()).expect("a promise is still accepted");
    let appended = Arc::new(AtomicUsize::new(0));
    let log = databases.log.clone();
    let counter = Arc::clone(&appended);
    let total = 2 * limits::STORE_QUEUE_BYTES / (4 << 20) + 4;
    let appending = thread::spawn(move || {
        for index in 0..total as u64 {
            log.append(vec![(index, vec![1; 4 << 20])], expect_ok()).unwrap();
            counter.fetch_add(1, Ordering::SeqCst);
        }
    });
    disk.block_syncs(false);
    appending.join().unwrap();
    assert_eq!(appended.load(Ordering::SeqCst), total, "every blocked append should complete");
    assert_eq!(databases.log.last().unwrap().map(|(index, _)| index), Some(total as u64 - 1));
    databases.node.write(put(1, 3)).unwrap();
    assert_eq!(databases.node.get(Table::Promise, &[1]).unwrap(), Some(vec![1; 3]));
}

#[test]
fn a_failed_sync_fails_every_waiting_write() {
    let disk = MemoryDisk::default();
    let databases = Databases::open(&disk, WriteMode::Thread).unwrap();
    disk.fail_syncs(true);
    disk.block_syncs(true);
    let results = Arc::new(Mutex::new(Vec::new()));
    for index in 0..50 {
        let results = Arc::clone(&results);
        let done: Done = Box::new(move |result| lock(&results).push(result.map_err(|error| error.code().as_str())));
        databases.log.append(vec![(index, vec![])], done).unwrap();
    }
    disk.block_syncs(false);
    assert_eq!(databases.node.write(put(1, 1)).unwrap_err().code().as_str(), "STORE_DISK_FAILED");
    assert_eq!(databases.state.save_snapshot(vec![], vec![1]).unwrap_err().code().as_str(), "STORE_DISK_FAILED");
    assert_eq!(databases.state.snapshot().unwrap_err().code().as_str(), "STORE_CLOSED");
    drop(databases);
    let results = lock(&results);
    assert_eq!(results.len(), 50);
    assert!(results.iter().all(|result| matches!(result, Err("STORE_DISK_FAILED" | "STORE_CLOSED"))), "{results:?}");
}

#[test]
fn callbacks_may_panic_reenter_and_drop_the_store() {
    for writing in [WriteMode::Thread, WriteMode::Inline] {
        let disk = MemoryDisk::default();
        let log = Databases::open(&disk, writing).unwrap().log;
        log.append(vec![(0, vec![0])], Box::new(|_| panic!("a test's panic"))).unwrap();
        let again = log.clone();
        let (sender, receiver) = std::sync::mpsc::channel();
        let first = sender.clone();
        log.append(
            vec![(1, vec![1])],
            Box::new(move |result| {
                first.send(result).unwrap();
                again.append(vec![(2, vec![2])], Box::new(move |result| sender.send(result).unwrap())).unwrap();
            }),
        )
        .unwrap();
        drop(log);
        assert_eq!(receiver.iter().collect::<Vec<_>>(), [Ok(()), Ok(())], "{writing:?}");
        // Once the file opens cleanly, the thread that held the last handle has closed the store.
        let copy = disk.copy();
        assert_eq!(Databases::open(&copy, WriteMode::Inline).unwrap().log.last().unwrap(), Some((2, vec![2])));
    }
}

#[test]
fn multi_chunk_snapshot_replaces_the_previous_snapshot() {
    let disk = MemoryDisk::default();
    let databases = Databases::open(&disk, WriteMode::Inline).unwrap();
    assert_eq!(databases.state.snapshot().unwrap(), None);
    for len in [5 << 20, 0, limits::STORE_CHUNK_BYTES, limits::STORE_CHUNK_BYTES + 1] {
        let data: Vec<u8> = (0..len).map(|position| (position % 251) as u8).collect();
        databases.state.save_snapshot(vec![1, len as u8], data.clone()).unwrap();
        assert_eq!(databases.state.snapshot().unwrap(), Some((vec![1, len as u8], data)));
    }
    let error = databases.state.save_snapshot(vec![], vec![0; limits::STORE_SNAPSHOT_BYTES_MAX + 1]).unwrap_err();
    assert_eq!(error.code().as_str(), "STORE_TOO_LARGE");
}

#[test]
fn rejects_a_file_truncated_after_its_header() {
    let disk = MemoryDisk::default();
    drop(Databases::open(&disk, WriteMode::Inline).unwrap());
    let mut bytes = disk.bytes("node.redb");
    bytes.truncate(crate::backend::HEADER_BYTES as usize);
    disk.set_bytes("node.redb", bytes);
    let error = Databases::open(&disk, WriteMode::Inline).unwrap_err();
    assert_eq!(error.to_string().split(';').next(), Some("node.redb: damaged: truncated after 4096 bytes"));
}

#[test]
fn failed_sync_closes_the_database_permanently() {
    let disk = MemoryDisk::default();
    let store = Databases::open(&disk, WriteMode::Inline).unwrap().node;
    disk.fail_syncs(true);
    assert!(!store.write(Vec::new()).unwrap_err().is_full());
    disk.fail_syncs(false);
    store.retry();
    assert_eq!(store.write(Vec::new()).unwrap_err().code().as_str(), "STORE_CLOSED");
}

#[test]
fn log_on_a_full_disk_stays_readable_and_acknowledges_only_durable_writes() {
    for writing in [WriteMode::Thread, WriteMode::Inline] {
        let disk = MemoryDisk::default();
        let log = Databases::open(&disk, writing).unwrap().log;
        log.wait_while_full();
        let (sender, results) = mpsc::channel();
        let append = |index: u64| {
            let sender = sender.clone();
            log.append(vec![(index, vec![7; 1 << 20])], Box::new(move |result| sender.send((index, result)).unwrap()))
        };
        append(0).unwrap();
        assert_eq!(results.recv(), Ok((0, Ok(()))));
        disk.fill(true);
        append(1).unwrap();
        while log.full_disk().is_none() {
            thread::yield_now();
        }
        append(2).unwrap();
        log.retry();
        assert_eq!(log.entries(0, 3, usize::MAX).unwrap().len(), 3);
        assert!(results.try_recv().is_err(), "{writing:?}");

        disk.fill(false);
        log.retry();
        assert_eq!(results.iter().take(2).collect::<Vec<_>>(), [(1, Ok(())), (2, Ok(()))]);
        assert_eq!((log.full_disk(), log.oldest_pending_write()), (None, None));
        let reopened = Databases::open(&disk.copy(), WriteMode::Inline).unwrap().log;
        assert_eq!(reopened.entries(0, 3, usize::MAX).unwrap().len(), 3);

        disk.fill(true);
        append(3).unwrap();
        drop(log);
        assert!(matches!(results.try_recv(), Ok((3, Err(_)))), "closing fails a waiting write");
    }
}

#[test]
fn failed_sync_after_a_full_disk_closes_the_log() {
    let disk = MemoryDisk::default();
    let log = Databases::open(&disk, WriteMode::Inline).unwrap().log;
    log.wait_while_full();
    disk.fill(true);
    let (sender, results) = mpsc::channel();
    log.append(vec![(0, vec![1])], Box::new(move |result| sender.send(result).unwrap())).unwrap();
    disk.fill(false);
    disk.fail_syncs(true);
    log.retry();
    assert_eq!(results.try_recv().unwrap().unwrap_err().code().as_str(), "STORE_DISK_FAILED");
    disk.fail_syncs(false);
    log.retry();
    assert_eq!(log.last().unwrap_err().code().as_str(), "STORE_CLOSED");
}
