//! Checks that do not start a cluster. They cover the source code, the messages and docs, the configuration and the
//! decoders.

mod advice;
mod aliases;
mod balancer_config;
mod builds;
mod config;
mod docs;
mod fuzz;
mod parser;
mod source;
mod stored;
mod tidy;
