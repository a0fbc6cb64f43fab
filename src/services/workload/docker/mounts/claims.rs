//! Stores on disk which volumes this host's workloads need (their *claims*). A later cluster snapshot may no longer
//! list a volume that still has to be protected from pruning.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use postroad_cluster::workload::preparer::VolumeClaims;
use postroad_runtime::locks::lock;
use tokio::task::spawn_blocking;

pub(crate) struct StoredClaims {
    file: PathBuf,
    latest: Mutex<Arc<VolumeClaims>>,
}

impl StoredClaims {
    /// Loads the claims. If the file is unreadable, the host forgets earlier claims but still protects the volumes that
    /// the current cluster snapshot lists.
    pub(crate) fn open(file: PathBuf) -> Self {
        let claims = read(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "could not read the volume list");
            }
            VolumeClaims::default()
        });
        Self { file, latest: Mutex::new(Arc::new(claims)) }
    }

    pub(crate) fn latest(&self) -> Arc<VolumeClaims> {
        Arc::clone(&lock(&self.latest))
    }

    /// Updates the claims from a new snapshot. Calls must not overlap.
    pub(crate) async fn replace(&self, mut claims: VolumeClaims) {
        let previous = self.latest();
        claims.remember(&previous);
        if claims == *previous {
            return;
        }
        let claims = Arc::new(claims);
        *lock(&self.latest) = Arc::clone(&claims);

        // The new claims take effect even if the write fails. It may fail because the disk is full, which is exactly
        // when an operator is likely to prune volumes.
        let file = self.file.clone();
        let written = spawn_blocking(move || write(&file, &claims)).await.map_err(io::Error::other);
        if let Err(error) = written.flatten() {
            tracing::warn!(file = %self.file.display(), %error, "could not write the volume list");
        }
    }
}

fn read(path: &Path) -> io::Result<VolumeClaims> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn write(path: &Path, claims: &VolumeClaims) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    let mut file = File::create(&unfinished)?;
    file.write_all(&serde_json::to_vec_pretty(claims)?)?;
    file.sync_all()?;
    fs::rename(unfinished, path)
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::Version;

    use super::*;

    #[tokio::test]
    async fn volume_claim_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("volumes.json");
        let mut listed = VolumeClaims::default();
        listed.named.insert(Version(3), ["db".to_owned()].into());
        StoredClaims::open(file.clone()).replace(listed).await;

        let mut unlisted = VolumeClaims::default();
        unlisted.incomplete.insert(Version(3));
        let restarted = StoredClaims::open(file);
        restarted.replace(unlisted).await;
        assert!(restarted.latest().remembers("db"));
    }
}
