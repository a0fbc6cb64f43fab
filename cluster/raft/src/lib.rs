//! The control nodes' Raft group over the state machine and the store. Only this crate uses openraft, and its interface
//! does not show it.
//!
//! | file               | what lives there                                                                      |
//! |--------------------|---------------------------------------------------------------------------------------|
//! | `consensus.rs`     | [`Consensus`], one member of the group: propose, read, transfer, shut down            |
//! | `consensus/`       | `incoming.rs` other members' requests, `change.rs` membership, `status.rs` the status |
//! | `options.rs`       | what a member needs, with the ports [`RaftTransport`] and [`Observer`]                |
//! | `cause.rs`         | why a term began                                                                      |
//! | `quorum.rs`        | which change of the members is refused, and why: pure                                 |
//! | `error.rs`         | every error, with its code                                                            |
//! | `log.rs`           | the log and the vote on the store                                                     |
//! | `state_machine.rs` | the agreed state in memory, its snapshots on the store                                |
//! | `network.rs`       | requests to other members, over the transport                                         |
//! | `reassembly.rs`    | a snapshot that arrives in chunks                                                     |
//! | `recovery.rs`      | one member goes on alone, when the others are lost for good                           |
//! | `types.rs`         | the library's types and their conversion to and from ours                             |
//! | `runtime.rs`       | tasks, timers and random numbers, the same in production and simulation               |
//! | `watch.rs`         | a value that others wait on, waking in order                                          |
//! | `mutation.rs`      | deliberate faults for tests                                                           |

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
