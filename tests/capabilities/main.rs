//! One end-to-end test for each of the five capabilities, on real Postroad processes.
//!
//! `cargo test --workspace` runs them, so they need no other program than `sh` and coreutils, and pass on a busy machine
//! with an unoptimized build: they wait for conditions, and assert no duration. `tests/e2e/` has the other cases.

mod databases;
mod health;
mod links;
mod media;
mod wait;
mod workloads;
