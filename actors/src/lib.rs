//! The actors of a node. Each runs a behavior from `postroad-cluster`, and executes its effects through [`ports`].
//! [`postroad_runtime`] explains how an actor works.
//!
//! Start with [`start`], which builds the tree below. Its actors start from top to bottom, and stop in the opposite
//! order. A failed actor is restarted individually. An entry that ends with `/` is a supervisor, and an actor's path
//! includes its supervisors, as in `node/links/link-1`. Every control node is also a relay.
//!
//! ```text
//! actor               runs on         job
//! node/
//! ├─ relay            relays          sessions, registrations, channels and admissions of other nodes
//! ├─ sessions/        all
//! │  └─ relay-N                       the session with one relay
//! ├─ peers/           all
//! │  └─ peer-N                        circuits, channels and rebalancing for one node that shares a link with this one
//! ├─ links/           all
//! │  └─ link-N                        this node's end of one link
//! ├─ leader           control nodes   the leader's duties: policy leases, readiness of relays, ends of drains
//! ├─ control          all             connections to control nodes, over which snapshots arrive
//! ├─ balancers/       all
//! │  └─ NAME-N/                       one database balancer that is assigned to this node and configured on it
//! │     ├─ probers/
//! │     │  └─ NODE-N                  probes one database node
//! │     └─ database                   decides which database nodes get writes and reads
//! ├─ judge            control nodes   counts the votes on which servers are reachable
//! ├─ witness          all             the prober: probes servers
//! ├─ dns-publisher    control nodes   judges the ingress nodes, and runs the operator's command for DNS
//! ├─ ingress-prober   with HTTP ports probes other ingress nodes
//! ├─ notifier         control nodes   sends alerts about problems
//! ├─ agent            control nodes   judges the health and the loads of media relays
//! ├─ media            all             decides where the media balancer places namespaces
//! ├─ planner          control nodes   decides which nodes may run each workload, and which relays vote on it
//! ├─ backups          control nodes   starts backups when they are due, and backs up the cluster's state
//! ├─ voters/          all
//! │  └─ WORKLOAD      relays          votes on the workload's lease
//! ├─ spare-voters/    all
//! │  └─ WORKLOAD      relays          votes on which spare replaces a lost replica
//! ├─ custodians/      all
//! │  └─ WORKLOAD                      owns, sends or receives the workload's data on this host
//! ├─ archivists/      all
//! │  └─ WORKLOAD                      backs up and restores that data
//! ├─ checkers/        all
//! │  └─ WORKLOAD                      checks the health of this node's replica
//! ├─ claimants/       all
//! │  └─ WORKLOAD                      asks for the lease, and runs the replica while it holds the lease
//! ├─ placements/      all
//! │  └─ WORKLOAD                      runs a replica without a lease, or waits as a spare
//! ├─ preparer         with an engine  keeps the host ready to start containers
//! ├─ orderer          control nodes   orders ingress certificates through ACME
//! ├─ coordinator      control nodes   decides which node is next in an update
//! ├─ installer        not protected   prepares and installs this node's next release
//! ├─ self             all             stores and applies the snapshot, renews the certificate, watches the disks
//! ├─ dns              if configured   responds to DNS queries for the routes
//! ├─ ingress          all             opens the configured HTTP ports, and keeps their certificates current
//! └─ rebalancer       control nodes   plans and carries out `relay rebalance`; started by the first request
//! ```
//!
//! The actors that run only on control nodes do their job on the leader, and are idle on the others. A node is
//! "protected" if its configuration sets `relay.protected`, and has a container engine if it sets `workload.engine`.
//!
//! [`start`] builds the tree down to `self`, in the order of the capabilities in [`components`]. The binary then adds
//! `dns` and `ingress`. The children of the inner supervisors come and go with the node's snapshot.
//!
//! Each capability has its own module, such as [`relays`] or [`workload`]. [`context`] holds the state that all actors
//! of a node share. [`setup`] creates or joins a cluster, and [`recovery`] recovers a cluster that has lost control
//! nodes.

mod addresses;
mod agreement;
pub mod alert;
pub mod balancer;
pub mod certificate;
mod component;
pub mod components;
pub mod context;
pub mod control;
mod deprecated;
mod dial;
mod disks;
pub mod health;
pub mod identity;
pub mod intake;
pub mod keyring;
pub mod media;
mod node;
pub mod ports;
pub mod problem;
pub mod recovery;
mod relay_call;
pub mod relays;
mod routed_link;
pub mod setup;
mod snapshot;
mod splice_parcel;
pub mod start;
pub mod status;
pub mod trace;
pub mod update;
pub mod workload;
