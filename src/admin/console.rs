//! The node's web and terminal console. Each page is rendered from one model, which the browser, the terminal and
//! scripts all share.
//!
//! - [`html`]: the list of pages, and their HTML
//! - [`page`]: the type that defines a page
//! - [`grid`]: tables that are shared by all outputs
//! - `prose`: word wrapping for the terminal
//! - [`terminal`]: the terminal console
//! - [`chart`]: SVG charts
//! - [`metrics`]: Prometheus metrics
//! - [`actions`]: console actions, the tokens that authorize them, and their audit log
//! - `operate`: the operations on the pages, which run commands
//! - `sessions`: the session keys of `console --web`
//! - `locked_file`: changes to the files of tokens and session keys
//! - [`server`]: the HTTP server and its routes
//! - [`listener`]: connections, TLS and token authentication
//! - `gate`: pauses new connections during a handover
//!
//! Pages only read the state that actors publish, so they can show a stuck actor without waiting for it. The console
//! has no actors of its own.

pub mod actions;
pub mod chart;
mod gate;
pub mod grid;
pub mod html;
pub mod listener;
mod locked_file;
pub mod metrics;
#[doc(hidden)]
pub mod operate;
pub mod page;
#[doc(hidden)]
pub mod prose;
pub mod server;
#[doc(hidden)]
pub mod sessions;
pub mod terminal;
