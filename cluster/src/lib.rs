//! What Postroad decides: behaviors, the state machine and the messages, as pure functions over plain data.

pub mod address;
pub mod alert;
pub mod archive;
pub mod balancer;
pub mod capabilities;
pub mod capability;
pub mod certificate;
pub mod command;
pub mod compat;
pub mod control;
pub mod delta;
mod deprecated;
pub mod failure_domain;
pub mod health;
pub mod histogram;
pub mod id;
pub mod invariant;
pub mod limits;
pub mod media;
#[doc(hidden)]
pub mod mutation;
pub mod node;
pub mod printable;
pub mod refusal;
pub mod relays;
pub mod report;
pub mod sealed;
pub mod setting;
pub mod shared;
pub mod snapshot;
pub mod state;
pub mod update;
pub mod verified;
pub mod vote;
pub mod workload;
