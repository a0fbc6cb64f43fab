//! Declarative configuration: `postroad export`, `plan` and `apply`. A fleet is a directory of files that describes a
//! cluster's resources.
//!
//! | Step | Module |
//! |---|---|
//! | Define the keys of each kind of file | `forms` |
//! | Read the desired state and the current state | `directory`, `cluster` |
//! | Compute the differences | `changes` |
//! | Validate and order the changes with the cluster's own rules | `rehearsal` |
//! | Find the changes that can run in parallel | `stages` |
//! | List the prerequisites that files cannot describe | `needs` |

pub mod apply;
mod changes;
mod cluster;
mod directory;
pub mod export;
mod forms;
mod needs;
pub mod plan;
mod rehearsal;
mod stages;
