//! Changes the configuration of a node while the demonstration runs.

use postroad_host::output::errors::Failure;

use super::fleet::{Fleet, write_private};

/// Adds a section to the configuration of a running node, and reloads the node.
///
/// # Errors
/// If the configuration cannot be written, or the node refuses it.
pub(super) async fn add_section(fleet: &Fleet, node: &str, section: &str) -> Result<(), Failure> {
    let member = fleet.member(node)?;
    write_private(&member.config, &format!("{}{section}", member.configured()?))?;
    fleet.step(node, &["node", "reload"], None)?.run().await?;
    Ok(())
}
