//! The JSON types and the endpoints that a node and its clients share. Nothing here touches a socket, a file or a clock.
//!
//! | what | where |
//! |---|---|
//! | every route, with the types of its request and its answer | [`endpoint`] |
//! | a request for one of them | [`request`], [`query`] |
//! | the result of a request, and how an answer holds it | [`Output`], [`Failure`], [`envelope`] |
//! | requests, lists and single items | [`types`] |
//! | what a node reports of each capability | [`status`] |
//! | the pages of the console that commands read | [`page`] |
//! | the names of earlier releases, and the answers of later ones | [`compat`] |
//! | times and numbers in sentences | [`mod@format`] |

pub use self::{
    failure::Failure,
    output::Output,
    query::Query,
    request::{Request, segment},
    spelling::closest_match,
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
