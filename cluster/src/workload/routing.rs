//! Routes connections and HTTP requests to a workload's replicas.

pub mod answers;
pub mod backend;
pub mod choice;
pub mod failing;
pub mod hsts;
pub mod ingress;
pub mod links;
pub mod listeners;
pub mod online;
pub mod replacement;
pub mod request;
pub mod request_starts;
pub mod route;
