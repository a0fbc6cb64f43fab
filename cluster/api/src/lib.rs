//! The JSON types and the endpoints that a node and its clients share. Nothing here touches a socket, a file or a
//! clock.
//!
//! Start with [`endpoint`]. The node's handlers and the commands both name its constants, so the compiler checks that
//! the two sides agree.
//!
//! | what | where |
//! |---|---|
//! | every route, with the types of its request and its answer | [`endpoint`] |
//! | how a request for a route is built | [`request`], [`query`] |
//! | the result of a request, and how the body of an answer holds it | [`Output`], [`Failure`], [`envelope`] |
//! | the JSON of requests, lists and single items | [`types`] |
//! | what a node reports of each capability | [`status`] |
//! | the pages of the console that commands also read | [`page`] |
//! | how clients of earlier releases are served, and nodes of other releases are read | [`compat`] |
//! | how times and numbers are written for people | [`mod@format`] |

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
pub mod request;
mod spelling;
pub mod status;
pub mod types;
