//! Tests the behaviors and their encodings through the crate's public API.

mod archivist;
mod custodian;
mod data;
mod golden;
mod health;
mod overload;
mod scheduler;
mod shapes;
mod trunk;
mod update;
