//! The behaviors and their encodings, from outside the crate.

mod custodian;
mod data;
mod golden;
mod health;
mod overload;
mod shapes;
mod trunk;
mod update;
