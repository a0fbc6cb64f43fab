//! Defines what a *behavior* is: a plain struct that takes an event and returns effects. This crate also has what is
//! needed to record and replay behaviors. It knows nothing of Postroad, and uses no clock, socket or async runtime.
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
//! Start with [`behavior`], or run `cargo run -p postroad-core --example lamp`. The crate `postroad-runtime` runs
//! behaviors as actors.
//!
//! - [`behavior`]: the trait, and the *turn*, which is the time and the random number that come with an event
//! - [`time`]: types for times, and the ports for clocks and randomness
//! - [`recording`]: a state and the events after it, which can be replayed
//! - [`codec`], [`level`]: how messages and recordings become bytes, and the format level of those bytes
//! - [`supervision`]: a behavior that decides which actors are restarted after a failure, and when
//! - [`retry`]: how long to wait before the next attempt
//! - [`trace`]: the number that identifies a request across actors and machines
//! - [`context`]: the trace and the actor that the current thread works for
//! - [`limits`]: the bounds of mailboxes, journals, messages and restarts, each with its reason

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
