//! Whole groups in one process: a network with delays, losses and partitions, disks that lose what was not synced, and
//! crashes.
//!
//! | file             | what it proves                                                               |
//! |------------------|------------------------------------------------------------------------------|
//! | `support.rs`     | the world: network, crashes, and checks on everything that is applied        |
//! | `disk.rs`        | the world's disks, which lose what was not synced                            |
//! | `members.rs`     | the members of the group, and that no change loses the majority              |
//! | `failures.rs`    | crashes, partitions and restarts lose nothing that was acknowledged          |
//! | `retention.rs`   | snapshots, purged logs, members that were away long, sizes of messages       |
//! | `messages.rs`    | whatever arrives is answered, and changes nothing it must not                |
//! | `clocks.rs`      | one wrong clock does not move the cluster's time                             |
//! | `determinism.rs` | one seed is one world                                                        |

mod clocks;
mod determinism;
mod disk;
mod failures;
mod members;
mod messages;
mod retention;
mod support;
