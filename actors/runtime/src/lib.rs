//! Runs the behaviors of `postroad-core` as actors, with bounded mailboxes, supervisors and journals. Nothing in this
//! crate is specific to Postroad.
//!
//! ```text
//! event ─▶ mailbox ─▶ behavior ─▶ effects ─▶ handler ─▶ I/O
//!          bounded,   decides     journal,   acts, and sends
//!          counted                published  results back
//!                                 state      as events
//! ```
//!
//! You write a behavior and its [`EffectHandler`](actor::EffectHandler). A supervisor recreates both each time it
//! restarts the actor, and each such run is an *incarnation*. The actor's path, mailbox, journal and handles stay the
//! same. A *turn* is the handling of one event.
//!
//! Start with [`actor`], or run `cargo run -p postroad-runtime --example counter`. It shows an actor that fails, is
//! restarted, and is replayed.
//!
//! - [`actor`]: the loop that takes an event, runs the behavior and passes its effects to the handler
//! - [`supervisor`]: [`ActorTree`](supervisor::ActorTree) starts a tree of actors, and
//!   [`ChildSpec`](supervisor::ChildSpec) defines how a child is created and when it is restarted
//! - [`handle`]: sends events to an actor, awaits its replies, and manages its timers and tasks
//! - [`registry`]: looks up the actors of a tree by path
//! - [`mailbox`], [`journal`]: an actor's queued events and its recently handled events
//! - [`inspect`], [`clock_offset`]: readable views of an actor's state and journal, with wall-clock times
//! - `erased`: type-erased events, states and journals, so that the loop is compiled only once
//! - [`testing`]: a clock and a random source for tests and examples
//! - [`locks`]: helpers that lock plain data and ignore poisoning

pub mod actor;
pub mod clock_offset;
mod erased;
pub mod handle;
pub mod inspect;
pub mod journal;
pub mod locks;
pub mod mailbox;
pub mod registry;
pub mod supervisor;
pub mod testing;
