//! The operator's side of the API: it reaches a node, sends requests, and plans changes. The commands use it, and do
//! all the printing themselves.
//!
//! Start with [`Client`], which sends the requests of [`postroad_api::endpoint`].
//!
//! | what | where |
//! |---|---|
//! | how a node is reached, on this host or over ssh | `connect`, `remote`, `ssh` |
//! | one HTTP request and its answer | `exchange` |
//! | how an answer is read, whichever release the node runs | [`answer`] |
//! | the options of workloads, links, balancers and health servers, as one table for each | `options` |
//! | the steps that lead from what is present to what is wanted | `plan` |

pub use self::client::{Client, LastChange, runtime};

pub mod answer;
mod client;
mod connect;
mod exchange;
#[doc(hidden)]
pub mod options;
#[doc(hidden)]
pub mod plan;
#[doc(hidden)]
pub mod remote;
#[doc(hidden)]
pub mod ssh;
