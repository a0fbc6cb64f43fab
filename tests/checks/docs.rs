//! Checks that the manual matches the binary. The reference is generated from the code, and commands, links and metrics
//! are verified.
//!
//! `POSTROAD_DOCS=write cargo test --workspace --test checks docs` rewrites the pages in `docs/reference/`.

mod cli;
mod commands;
mod configuration;
mod errors;
mod limits;
mod links;
mod markdown;
mod metrics;
mod monitoring;
mod page;
