//! Changes a node's configuration while the demo is running.

use postroad_host::output::errors::Failure;

use super::fleet::{Fleet, write_private};

/// Adds a section to a running node's configuration, and reloads the node.
///
/// # Errors
/// Fails if the configuration cannot be written or the node rejects it.
pub(super) async fn add_section(fleet: &Fleet, node: &str, section: &str) -> Result<(), Failure> {
    let member = fleet.member(node)?;
    write_private(&member.config, &format!("{}{section}", member.configured()?))?;
    fleet.step(node, &["node", "reload"], None)?.run().await?;
    Ok(())
}
