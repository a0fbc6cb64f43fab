//! The JSON types and endpoints that are shared between a node and its clients. This crate does not access sockets,
//! files or clocks.
//!
//! Start with [`endpoint`]. Both the node's handlers and the commands use its constants, so the compiler checks that
//! the two sides agree.
//!
//! | Topic | Location |
//! |---|---|
//! | All routes, with their request and response types | [`endpoint`] |
//! | Building a request for a route | [`request`], [`query`] |
//! | The result of a request, and its encoding in the response body | [`Output`], [`Failure`], [`envelope`] |
//! | JSON types for requests, lists and single items | [`types`] |
//! | The status that a node reports for each capability | [`status`] |
//! | Console pages that commands also read | [`page`] |
//! | Compatibility with clients of earlier releases and nodes of other releases | [`compat`] |
//! | Human-readable formatting of times and numbers | [`mod@format`] |

pub use self::{
    failure::Failure,
    output::Output,
    query::Query,
    request::{Request, segment},
    spelling::{closest_match, pick},
};

pub mod compat;
pub mod endpoint;
pub mod envelope;
mod failure;
pub mod format;
mod output;
pub mod page;
pub mod query;
#[doc(hidden)]
pub mod recovery;
pub mod request;
#[doc(hidden)]
pub mod restore_points;
mod spelling;
pub mod status;
pub mod types;
