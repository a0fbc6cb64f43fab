//! Checks that start no cluster: of the sources, the texts, the configuration and the decoders.

mod advice;
mod aliases;
mod balancer_config;
mod builds;
mod config;
mod docs;
mod fuzz;
mod source;
mod stored;
mod tidy;
