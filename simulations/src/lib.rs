//! Runs whole clusters in one deterministic *world*. The actors, transport, Raft and store are the real ones, and the
//! clocks, networks and disks below them are simulated. A seed decides every fault, so each run can be repeated.
//!
//! Start with `run.rs`: it builds a world from a scenario, and judges it by the properties in `checks.rs`.
//!
//! | file              | what                                                                      |
//! |-------------------|---------------------------------------------------------------------------|
//! | `world.rs`        | starts, crashes and restarts hosts and the nodes on them                  |
//! | `network.rs`      | conditions between hosts, UDP and TCP over them, and limited processors   |
//! | `probe.rs`        | probes of servers                                                         |
//! | `alert.rs`        | notices of problems                                                       |
//! | `replicas.rs`     | replicas of workloads, their keepers, and container engines               |
//! | `update.rs`       | the releases on a host                                                    |
//! | `disk.rs`         | files that lose and tear what was not synced                              |
//! | `data.rs`         | the files of a workload, the program that writes them, and their history  |
//! | `clock.rs`        | clocks with an offset, a rate and pauses of their own                     |
//! | `scenario.rs`     | all inputs of a world, as a value                                         |
//! | `faults.rs`       | faults of the network and of hosts                                        |
//! | `deploys.rs`      | the workloads of a random world, and their updates                        |
//! | `owners.rs`       | the workload with data, its moves and its promotions                      |
//! | `orders.rs`       | certificates by ACME, from an authority that fails                        |
//! | `lanes.rs`        | an observer at a relay that reads its lanes, and tampers with them        |
//! | `traffic.rs`      | flows with verified content                                               |
//! | `visitors.rs`     | HTTP requests through the ingress                                         |
//! | `checks.rs`       | the properties that must hold in every world, one in each file below it   |
//! | `run.rs`          | runs one world from its scenario to its report, in a thread of its own    |
//! | `balancer.rs`     | a world of its own: database balancers over nodes that fail over          |
//! | `growth.rs`       | a world of its own: a fleet that grows, and loses its control nodes       |
//! | `survival.rs`     | a world of its own: one loss, compared with the verdict on each workload  |
//! | `mesh.rs`         | a mesh of many servers that probe each other, without the rest of a node  |
//! | `lease.rs`        | the lease of one workload among voters, nodes and keepers                 |
//! | `scale.rs`        | a fleet of any size, and what its traffic, changes and failures cost      |
//! | `sweep.rs`        | runs many seeds, one world on each processor                              |
//! | `shrink.rs`       | shrinks a failing scenario                                                |
//! | `event_log.rs`    | what happened, line by line                                               |
//! | `report.rs`       | the outcome of a run, for people                                          |
//! | `recording.rs`    | replays the recording of one actor of a real node                         |
//! | `mutation.rs`     | defects in the code that the checks must find                             |

pub mod alert;
pub mod balancer;
pub mod checks;
pub mod clock;
pub mod data;
pub mod deploys;
mod deprecated;
pub mod disk;
pub mod event_log;
pub mod faults;
#[doc(hidden)]
pub mod growth;
pub mod lanes;
pub mod lease;
pub mod mesh;
pub mod mutation;
pub mod network;
#[doc(hidden)]
pub mod orders;
pub mod owners;
pub mod probe;
pub mod recording;
pub mod replicas;
pub mod report;
pub mod run;
pub mod scale;
pub mod scenario;
pub mod shrink;
#[doc(hidden)]
pub mod survival;
pub mod sweep;
pub mod traffic;
pub mod update;
mod visitors;
pub mod world;

pub use crate::deprecated::in_root::*;
