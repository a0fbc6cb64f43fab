//! Runs the behaviors of `postroad-core` as actors, with bounded mailboxes, supervisors and journals. This crate knows
//! nothing of Postroad.
//!
//! ```text
//! event ─▶ mailbox ─▶ behavior ─▶ effects ─▶ handler ─▶ the world
//!          bounded,   decides     journal,   acts, and sends
//!          counted                published  results back
//!                                 state      as events
//! ```
//!
//! You write a behavior and its [`EffectHandler`](actor::EffectHandler). A supervisor makes both anew each time it
//! restarts the actor, and each such run is an *incarnation*. The actor's path, mailbox, journal and handles stay the
//! same. A *turn* is the handling of one event.
//!
//! Start with [`actor`], or run `cargo run -p postroad-runtime --example counter`. It shows an actor that fails, is
//! restarted, and is replayed.
//!
//! - [`actor`]: the loop that takes an event, runs the behavior and passes its effects to the handler
//! - [`supervisor`]: [`ActorTree`](supervisor::ActorTree) starts a tree of actors, and
//!   [`ChildSpec`](supervisor::ChildSpec) says how a child is made and when it is restarted
//! - [`handle`]: how other code sends an actor events, awaits its replies, and sets timers and runs tasks for it
//! - [`registry`]: finds the actors of a tree by their paths
//! - [`mailbox`], [`journal`]: the events that wait for an actor, and the last ones that it has handled
//! - [`inspect`], [`clock_offset`]: views of an actor's state and journal for people, with times of the wall clock
//! - `erased`: events, states and journals without their behavior's type, so that the loop is compiled only once
//! - [`testing`]: a clock and random bits for tests and examples
//! - [`locks`]: locks around plain data, which ignore poisoning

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
