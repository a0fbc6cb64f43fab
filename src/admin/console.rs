//! The console of a node: pages for a browser, each rendered from the same model as in the terminal and for scripts.
//!
//! - [`html`]: the list of pages, and their HTML
//! - [`page`]: the definition of a page
//! - [`grid`]: the models as grids of text, for the terminal
//! - `prose`: sentences in lines that fit a terminal
//! - [`terminal`]: the console in a terminal
//! - [`chart`]: pictures in SVG
//! - [`metrics`]: metrics in Prometheus' format
//! - [`actions`]: the actions that it allows, who may use them, and their audit
//! - `operate`: the operations on the pages, which are commands; `sessions`: the keys of `console --web`
//! - [`server`]: the answer at each address
//! - [`listener`]: connections, TLS and tokens; `gate`: their pause in a handover
//!
//! Pages only read what actors publish, so a stuck actor is shown and no page waits for one. The console has no actors
//! of its own.

pub mod actions;
pub mod chart;
mod gate;
pub mod grid;
pub mod html;
pub mod listener;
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
