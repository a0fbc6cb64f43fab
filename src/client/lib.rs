//! The client side of the API. It connects to a node, sends requests and plans changes. The commands are built on it,
//! and do all the printing themselves.
//!
//! Start with [`Client`], which sends the requests defined in [`postroad_api::endpoint`].
//!
//! | Responsibility | Modules |
//! |---|---|
//! | Connecting to a node, locally or over ssh | `connect`, `remote`, `ssh` |
//! | Performing one HTTP request | `exchange` |
//! | Deserializing responses from any release | [`answer`] |
//! | The option tables for workloads, links, balancers and health-checked servers | `options` |
//! | Planning the steps from the current state to the desired state | `plan` |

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
