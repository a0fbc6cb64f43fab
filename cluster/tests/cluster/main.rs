//! The behaviors and their encodings, from outside the crate.

mod custodian;
mod data;
mod golden;
mod health;
mod shapes;
mod update;
