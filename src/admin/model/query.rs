//! The query of an address, which has every filter of a page.

pub use postroad_api::query::{Query, decode};
