//! What operators see of a node and ask of it. A module imports only those above it in this list.
//!
//! | what | where |
//! |---|---|
//! | what each page of the console shows | [`model`] |
//! | the HTTP API, for commands and other control nodes | [`api`] |
//! | the console: pages for a browser, metrics for Prometheus | [`console`] |

pub mod api;
pub mod console;
mod deprecated;
pub mod model;
