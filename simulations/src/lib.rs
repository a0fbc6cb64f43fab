//! Deterministic simulation of entire clusters. The actors, transport, Raft and store are the production code, and the
//! clocks, networks and disks below them are simulated. A random seed determines every fault, so any run can be
//! reproduced. The code calls one simulation run a *world*.
//!
//! Start with `run.rs`, which builds a run from a scenario and verifies the properties in `checks.rs`.
//!
//! | File           | Contents                                                                              |
//! |----------------|---------------------------------------------------------------------------------------|
//! | `world.rs`     | Starts, crashes and restarts hosts and their nodes                                    |
//! | `network.rs`   | Network conditions between hosts, UDP and TCP sockets, and CPU limits                 |
//! | `probe.rs`     | Health probes of servers                                                              |
//! | `alert.rs`     | A receiver for alerts                                                                 |
//! | `replicas.rs`  | Workload replicas, their keepers, and container engines                               |
//! | `update.rs`    | The releases that are installed on a host                                             |
//! | `disk.rs`      | Files that lose or tear unsynced writes                                               |
//! | `data.rs`      | A workload's files, the program that writes them, and their history                   |
//! | `clock.rs`     | Clocks with their own offset, rate and pauses                                         |
//! | `scenario.rs`  | All inputs of a run, as a value                                                       |
//! | `faults.rs`    | Network and host faults                                                               |
//! | `deploys.rs`   | The workloads of a random run, and their updates                                      |
//! | `owners.rs`    | The workload with data, and its moves and promotions                                  |
//! | `orders.rs`    | ACME certificate orders from an unreliable CA                                         |
//! | `lanes.rs`     | An attacker at a relay, who reads its lanes and tampers with them                     |
//! | `traffic.rs`   | Flows with verified content                                                           |
//! | `visitors.rs`  | HTTP requests through the ingress                                                     |
//! | `checks.rs`    | The properties that must hold in every run, with one submodule for each               |
//! | `run.rs`       | Executes one run on a dedicated thread, from scenario to report                       |
//! | `balancer.rs`  | Separate simulation: database balancers during database failovers                     |
//! | `growth.rs`    | Separate simulation: a fleet grows and then loses its control nodes                   |
//! | `survival.rs`  | Separate simulation: compares one failure with the prediction for each workload       |
//! | `mesh.rs`      | Many servers that probe each other, without the rest of a node                        |
//! | `lease.rs`     | The lease protocol for one workload, with voters, nodes and keepers                   |
//! | `scale.rs`     | A fleet of any size, and the cost of its traffic, changes and failures                |
//! | `sweep.rs`     | Runs many random seeds, one per CPU at a time                                         |
//! | `shrink.rs`    | Shrinks a failing scenario                                                            |
//! | `event_log.rs` | A line-by-line log of what happened                                                   |
//! | `report.rs`    | The human-readable outcome of a run                                                   |
//! | `recording.rs` | Replays the recording of one actor from a real node                                   |
//! | `mutation.rs`  | Injected bugs that the checks must detect                                             |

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
