//! Actors around the behaviors of `postroad-core`: bounded mailboxes, supervisors, journals, and inspection.
//!
//! ```text
//! event ─▶ mailbox ─▶ behavior ─▶ effects ─▶ handler ─▶ the world
//!          bounded,   decides     journal,   acts, and sends
//!          counted                published  results back
//!                                 state      as events
//! ```
//!
//! You write a behavior and its [`EffectHandler`](actor::EffectHandler). A supervisor recreates both for each
//! incarnation of the actor; its path, mailbox, journal and handles outlive that.
//!
//! - [`supervisor`]: [`ActorTree`](supervisor::ActorTree) starts a tree of actors, [`ChildSpec`](supervisor::ChildSpec)
//!   says how a child is made, and when it is started again
//! - [`actor`]: the loop around a behavior
//! - [`handle`]: what others hold of an actor, to send events, ask, set timers and run tasks
//! - [`registry`]: the actors of a tree by path
//! - `erased`: events, states and journals of any behavior, so that the loop is compiled once
//! - [`mailbox`], [`journal`]: what waits for an actor, and what it went through
//! - [`inspect`], [`clock_offset`]: the same for people to look at, with wall times
//! - [`testing`]: a clock and random bits for tests and examples
//! - [`locks`]: locks of plain data
//!
//! `cargo run -p postroad-runtime --example counter` shows an actor that fails, is restarted, and is replayed.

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
