//! Tests workloads with data on real nodes and real files.

mod backups;
mod commands;
mod copier;
mod corruption;
mod freeze;
mod moves;
mod restores;
mod standby;
mod status;
mod stored;
mod users;
