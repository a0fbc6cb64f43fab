//! Tests Compose projects with data: across reboots and stops, compared with plain Compose, and with real programs
//! under write load.

mod data_losses;
mod files_and_ports;
mod inputs;
mod life;
mod like_compose;
mod mounted_files;
mod overlaps;
mod plans;
mod published_ports;
mod real_programs;
mod variables;
mod visitors;
mod wordpress;
