//! Compose projects with data: through reboots and stops, beside Compose alone, and with real programs under writes.

mod files_and_ports;
mod life;
mod like_compose;
mod overlaps;
mod real_programs;
mod visitors;
mod wordpress;
