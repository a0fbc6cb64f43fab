//! A node's API and its console: what operators see of a node, and what they ask of it.
//!
//! Start with [`api`] to follow a command, or with [`model`] to follow a page. A module imports only those above it in
//! this list.
//!
//! | what | where |
//! |---|---|
//! | the data of each page, which the browser, the terminal and scripts all show | [`model`] |
//! | the handlers of the HTTP API, for commands and other control nodes | [`api`] |
//! | the console: pages for a browser, and metrics for Prometheus | [`console`] |

pub mod api;
pub mod console;
mod deprecated;
pub mod model;
