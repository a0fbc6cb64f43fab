//! Output-independent tables. Every table is defined once as a [`Grid`], and is rendered for the browser by
//! `html/table.rs`, for the terminal console by `terminal/draw.rs`, and for commands by `grid/text.rs`.
//!
//! - `cell`: the content of a cell or a line, with its styles, links and charts
//! - `table`: the grid type and its column builder
//! - `text`: renders grids for commands
//! - the other modules: the grids of each page

pub mod actors;
pub mod audit;
pub(super) mod backups;
mod cell;
pub mod control;
#[doc(hidden)]
pub mod data;
pub mod diagnosis;
pub mod explain;
pub mod health;
pub mod media;
mod operation;
pub mod overview;
pub mod rollout;
mod table;
mod text;
#[doc(hidden)]
pub mod timeline;
pub mod topology;
pub mod trace;
pub mod traffic;
pub mod update;
pub mod workload;

pub use actors::{actor, actors, messages};
pub use cell::{Cell, CellStyle, Fold, Form, Layout, Part, Shown, State, Target, cell};
pub use control::control;
pub use explain::explain;
pub(super) use operation::{button, button_with};
pub use overview::overview;
pub use table::{Column, Columns, Grid, Mark, Row};
pub use text::text;
pub use trace::trace;

pub use crate::deprecated::in_console_grid::*;
