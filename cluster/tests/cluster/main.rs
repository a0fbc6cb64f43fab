//! The behaviors and their encodings, from outside the crate.

mod data;
mod golden;
mod health;
mod shapes;
mod update;
