//! Decisions as plain data: behaviors that take events and return effects, and all that it takes to run, record and
//! replay them. No async, no clock, no socket.
//!
//! ```text
//!          time, random bits
//!                 │
//!                 ▼
//! event ──▶ Behavior::on ──▶ effects        state + turns = Recording ──▶ the same state and effects again
//!                 │
//!                 ▼
//!             new state
//! ```
//!
//! - [`behavior`]: the trait, and what the world gives each turn
//! - [`time`]: times, and the ports for clocks and randomness
//! - [`recording`]: a state and the turns after it, to be played again
//! - [`codec`], [`level`]: messages and recordings as bytes, and the format level of those
//! - [`supervision`]: a behavior that decides who is started again after a failure, and when
//! - [`retry`]: how long to wait before the next attempt
//! - [`trace`], [`context`]: the number that a request carries, and the one that this thread works for
//! - [`limits`]: every bound, with its reason
//!
//! `postroad-runtime` runs behaviors as actors. `cargo run -p postroad-core --example lamp` shows one without it.

pub mod behavior;
pub mod codec;
#[doc(hidden)]
pub mod collect;
pub mod context;
pub mod level;
pub mod limits;
#[doc(hidden)]
pub mod planted;
pub mod recording;
pub mod retry;
pub mod supervision;
pub mod time;
pub mod trace;
