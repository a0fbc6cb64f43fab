//! Tests that run complete Raft groups in one process. The simulated network delays, drops and partitions messages,
//! nodes crash, and disks lose unsynced writes.
//!
//! | file             | contents                                                                   |
//! |------------------|----------------------------------------------------------------------------|
//! | `support.rs`     | the harness: network, crashes, and invariant checks on every applied entry |
//! | `disk.rs`        | the harness's disks, which lose unsynced writes                            |
//! | `members.rs`     | membership changes, none of which may lose quorum                          |
//! | `failures.rs`    | crashes, partitions and restarts lose no acknowledged entry                |
//! | `retention.rs`   | snapshots, log purging, long absences and message sizes                    |
//! | `messages.rs`    | every message gets a response, and invalid messages have no effect         |
//! | `clocks.rs`      | one wrong clock does not advance cluster time                              |
//! | `determinism.rs` | the same random seed always produces the same run                          |

mod clocks;
mod determinism;
mod disk;
mod failures;
mod members;
mod messages;
mod retention;
mod support;
