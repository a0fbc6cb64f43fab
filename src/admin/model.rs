//! The view models for the console's pages, computed by pure functions. The browser, the terminal and scripts all use
//! the same models.

pub mod actor;
pub mod actors;
#[doc(hidden)]
pub mod addresses;
pub mod alerts;
pub mod answers;
pub mod assignment;
pub mod balancers;
pub mod causes;
pub mod control;
pub mod diagnosis;
pub mod explain;
pub mod fleet_checks;
pub mod headroom;
pub mod health;
#[doc(hidden)]
pub mod incidents;
pub mod lanes;
pub mod links;
#[doc(hidden)]
pub mod losses;
pub mod media;
pub mod node_stats;
pub mod overview;
pub mod query;
pub mod state;
pub(crate) mod summary;
#[doc(hidden)]
pub mod survival;
pub mod topology;
pub mod trace;
pub mod tree;
pub(crate) mod usage;

pub use crate::deprecated::in_model::*;
