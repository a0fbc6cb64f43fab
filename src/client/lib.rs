//! The operator's side: connections to a node, the options of each resource, and plans of changes.

#[doc(hidden)]
pub mod options;
