//! Measures a backup from before format level 5, so that the leader can compare the next backup with it.

use std::path::Path;

use postroad_cluster::workload::{
    backup::{BackupError, contents::RootSize},
    data::DataRoot,
};

use super::manifest::{self, Manifest};
use crate::workload::restic::Restic;

/// Measures a stored snapshot from its file list. Returns the sizes of those `roots` that it contains, without their
/// identities.
pub(super) async fn measure_snapshot(
    restic: &Restic,
    snapshot: &str,
    roots: &[DataRoot],
) -> Result<Vec<RootSize>, BackupError> {
    let snapshot = restic.contents(snapshot).await?;
    let text = restic.read(&snapshot, &format!("/{}", manifest::FILE), manifest::BYTES_MAX).await?;
    let manifest = Manifest::parse(&text)?;
    let mut sizes = Vec::new();
    for root in roots {
        if let Some(top) = manifest.path_of(root) {
            sizes.push((top, RootSize::empty(root.clone())));
        }
    }
    let add_file = |path: &str, bytes: u64| {
        for (top, size) in &mut sizes {
            if let Ok(relative) = Path::new(path).strip_prefix(*top) {
                size.add_file(&relative.to_string_lossy(), bytes);
            }
        }
    };
    restic.list_files(&snapshot, add_file).await?;
    Ok(sizes.into_iter().map(|(_, size)| size).collect())
}
