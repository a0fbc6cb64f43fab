//! The Raft group of the control nodes. It replicates commands, applies them to the state in `postroad-cluster`, and
//! keeps its log in `postroad-store`. Only this crate uses openraft, and no other crate needs openraft's types.
//!
//! Start with [`Consensus`], which is one member of the group.
//!
//! | file               | purpose                                                                             |
//! |--------------------|-------------------------------------------------------------------------------------|
//! | `consensus.rs`     | proposes commands, reads the state, transfers leadership and shuts the member down  |
//! | `consensus/`       | handles incoming requests, membership changes, catching up and status reports       |
//! | `options.rs`       | a member's start options, and the ports [`RaftTransport`] and [`Observer`]          |
//! | `cause.rs`         | tracks why a term started                                                           |
//! | `quorum.rs`        | decides which membership changes are safe                                           |
//! | `error.rs`         | the errors and their codes                                                          |
//! | `level.rs`         | checks that this release can read the format level of the stored data               |
//! | `log.rs`           | keeps the log and the vote in the store                                             |
//! | `state_machine.rs` | keeps the replicated state in memory, and its snapshots in the store                |
//! | `network.rs`       | sends requests to other members                                                     |
//! | `reassembly.rs`    | reassembles a snapshot from its chunks                                              |
//! | `recovery.rs`      | lets one member continue alone after a permanent loss of quorum                     |
//! | `types.rs`         | converts between openraft's types and ours                                          |
//! | `runtime.rs`       | provides tasks, timers and random numbers to openraft, in production and simulation |
//! | `watch.rs`         | a watch channel that wakes tasks in a deterministic order                           |
//! | `mutation.rs`      | injected faults that the tests must detect                                          |

mod cause;
mod consensus;
mod error;
mod level;
mod log;
#[doc(hidden)]
pub mod mutation;
mod network;
mod options;
mod quorum;
mod reassembly;
mod recovery;
pub mod runtime;
mod state_machine;
mod types;
mod watch;

pub use cause::TermCause;
pub use consensus::{Consensus, FollowerStatus, Leadership, MemberRole, RaftStatus};
pub use error::{ChangeError, ConsensusError, ProposeError, ReadError};
pub use level::check_level;
pub use options::{AppliedEntry, Observer, Options, RaftTransport, Reply, Retention, Timeouts};
#[doc(hidden)]
pub use recovery::forget_group;
pub use recovery::{LostMember, StoppedMember};
pub use state_machine::{AppliedAt, TracedEntry, hash_of};
pub use watch::Subscription;
