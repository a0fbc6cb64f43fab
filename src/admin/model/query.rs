//! Re-exports the URL query type, which holds all of a page's filters.

pub use postroad_api::query::{Query, decode};
