//! The Raft group of the control nodes. It replicates commands, applies them to the state of `postroad-cluster`, and
//! keeps its log in `postroad-store`. Only this crate uses openraft, and no other crate has to name that library's
//! types.
//!
//! Start with [`Consensus`], which is one member of the group.
//!
//! | file               | job                                                                                     |
//! |--------------------|-----------------------------------------------------------------------------------------|
//! | `consensus.rs`     | proposes commands, reads the state, transfers leadership and shuts the member down      |
//! | `consensus/`       | answers other members, changes the membership, catches up, and reports the status       |
//! | `options.rs`       | what a member needs to start, with the ports [`RaftTransport`] and [`Observer`]         |
//! | `cause.rs`         | why a term began                                                                        |
//! | `quorum.rs`        | decides which changes of the membership are refused                                     |
//! | `error.rs`         | every error, with its code                                                              |
//! | `level.rs`         | checks that this release reads the format level of what is stored                       |
//! | `log.rs`           | keeps the log and the vote in the store                                                 |
//! | `state_machine.rs` | keeps the agreed state in memory, and its snapshots in the store                        |
//! | `network.rs`       | sends requests to other members                                                         |
//! | `reassembly.rs`    | puts together a snapshot that arrives in chunks                                         |
//! | `recovery.rs`      | lets one member go on alone when the others are lost for good                           |
//! | `types.rs`         | converts between openraft's types and ours                                              |
//! | `runtime.rs`       | gives openraft tasks, timers and random numbers, the same in production and simulation  |
//! | `watch.rs`         | a value that tasks wait on, and that wakes them in a repeatable order                   |
//! | `mutation.rs`      | deliberate faults, which tests must find                                                |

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
