//! The fleet as files: `postroad export`, `plan` and `apply`.
//!
//! | phase | module |
//! |---|---|
//! | the keys of each kind of file | `forms` |
//! | read what is wanted, and what is present | `directory`, `cluster` |
//! | find what differs | `changes` |
//! | check it by the cluster's own rules, and put it in order | `rehearsal` |
//! | find what can be made side by side | `stages` |
//! | what files cannot hold | `needs` |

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
