//! Tests signed releases: their keys and signatures, and how one node handles an archive.

mod signing;
mod store;
