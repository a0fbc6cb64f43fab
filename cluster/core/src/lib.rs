//! Defines *behaviors*, which are pure state machines that take an event and return effects, and the tools to record
//! and replay them. This crate is not specific to Postroad, and uses no clock, socket or async runtime.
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
//! - [`time`]: time types, and the ports (traits) for clocks and randomness
//! - [`recording`]: a state and the events after it, which can be replayed
//! - [`codec`], [`level`]: the encoding of messages and recordings, and its version (the format level)
//! - [`supervision`]: a behavior that decides which actors are restarted after a failure, and when
//! - [`retry`]: exponential backoff with jitter
//! - [`trace`]: the ID that follows a request across actors and machines
//! - [`context`]: the current thread's trace and actor
//! - [`limits`]: the limits on mailboxes, journals, messages and restarts, each with its reason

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
