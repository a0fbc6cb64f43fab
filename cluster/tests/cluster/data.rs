//! Tests of data ownership, using the real rules, views and planner with fake hosts that follow the protocol.

mod backups;
mod bench;
mod moments;
mod moves;
mod promotions;
mod property;
mod reasons;
mod restore;
mod rules;
mod successors;
mod timeline;
