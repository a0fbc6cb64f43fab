//! The status that a node reports for each capability. Actors populate these types, and commands and pages read them.

pub mod alert;
pub mod balancer;
pub mod certificate;
#[doc(hidden)]
pub mod contact;
pub mod control;
pub mod health;
pub mod media;
pub mod node;
pub mod problem;
pub mod relays;
pub mod update;
pub mod workload;
