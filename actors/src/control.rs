//! The actors and tasks that implement the control plane on a node: its connections to control nodes and, on a control
//! node, its member of the Raft group.
//!
//! On every node:
//!
//! - [`context`]: the state shared by these actors
//! - `connections`: the connections to control nodes, which deliver snapshots
//! - `reporting`: sends this node's reports
//! - `clock`: decides when to follow a jump in the host's clock
//! - `certificate`: renews the node's certificate
//! - [`renewal`]: does the same at an operator's request
//! - `role`: adopts the role that the cluster has assigned
//! - `stale_policy`: audits how long a relay ran on an old policy
//! - `search`: finds a restored control node
//! - `evidence`: shows a restored control node the node's last snapshot
//! - [`remote`]: calls the API of another node
//! - [`secret_keys`]: distributes the keys of secrets to authorized nodes
//! - [`archives`]: distributes release archives
//! - [`status`] and `problems`: the control plane sections of `status`
//!
//! On control nodes:
//!
//! - [`service`]: handles requests from nodes
//! - `inbound`: tracks connected nodes and limits their resource use
//! - `joining`: handles hosts that join
//! - `poll`, `publisher`, `signer`: decide when to send a snapshot, build it, and sign it
//! - `reports`, `forward`: hold reports and forward them to the leader
//! - [`client`]: calls other control nodes
//! - `moved`, `new_addresses`: reconnect control nodes whose addresses changed without quorum
//! - `one_way`: handles a control node that the others cannot connect to
//! - `tunnel`: opens a stream to any node
//! - `pinning`: keeps trusting the agreed control nodes if a snapshot falsely revokes them
//! - [`secrets`]: sets secrets
//! - `log_trace`: records trace spans for Raft log entries
//!
//! On the leader:
//!
//! - `leader`: the actor for the leader's duties
//! - `maintenance`: reports a drained node that is offline as maintenance
//! - `level`: raises the format level
//! - `expulsion`: removes revoked members from the Raft group
//! - `verdicts`: writes the results of the vote on relays to the log

pub mod archives;
pub(crate) mod backup;
pub(crate) mod broken_pairs;
pub(crate) mod certificate;
pub mod client;
pub(crate) mod clock;
mod component;
mod connections;
pub mod context;
mod evidence;
mod expulsion;
mod forward;
mod inbound;
mod joining;
mod leader;
mod level;
mod log_trace;
mod maintenance;
pub(crate) mod moved;
mod new_addresses;
pub(crate) mod one_way;
mod pinning;
mod poll;
mod problems;
mod publisher;
pub mod remote;
pub mod renewal;
mod reporting;
mod reports;
#[doc(hidden)]
pub mod role;
pub(crate) mod search;
pub mod secret_keys;
pub mod secrets;
pub mod service;
mod signer;
mod stale_policy;
pub mod status;
#[doc(hidden)]
pub mod tunnel;
mod verdicts;

#[doc(hidden)]
pub use self::joining::still_runs;
pub(crate) use self::log_trace::record_applied_entries;
pub use self::{context::ControlContext, publisher::SnapshotCounts};
