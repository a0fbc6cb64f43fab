//! A node's HTTP API and console, through which operators inspect and control the node.
//!
//! Start with [`api`] to follow a command, or with [`model`] to follow a page. Each module only imports the modules
//! above it in this table.
//!
//! | Responsibility | Module |
//! |---|---|
//! | The view model of each page, shared by the browser, the terminal and scripts | [`model`] |
//! | The HTTP API handlers, for commands and other control nodes | [`api`] |
//! | The web and terminal console, and Prometheus metrics | [`console`] |

pub mod api;
pub mod console;
mod deprecated;
pub mod model;
