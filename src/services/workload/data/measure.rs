//! Estimates the cost of copying some roots, and reports which of them would be rejected.

use postroad_actors::ports::{
    data::DataHost as _,
    original::{Measure, Measured, MeasuredRoot},
};
use postroad_cluster::workload::{archivist::view::StrayLink, data::DataRoot};
use postroad_copier::{Error, estimate};
use postroad_host::system::{clock::BootClock, files::FileUser};

use super::{LocatedRoot, MISSING_PLACEHOLDER, SystemData, on_disk, rights, sqlite, volatile, with_timeout};
use crate::workload::docker::mounts::users::Access;

impl SystemData {
    /// Returns the users as which to read the data. A measurement request does not name a user, so it may read whatever
    /// any workload on this host could read.
    async fn users_for_measuring(&self) -> Result<Vec<Option<FileUser>>, Error> {
        match self.allowed_users.clone() {
            Some(allowed) if self.engine.is_none() => on_disk(move || Ok(rights::for_each_user(&allowed))).await,
            _ => Ok(vec![None]),
        }
    }

    pub(super) async fn measure_now(&self, Measure { workload, roots, original }: Measure) -> Result<Measured, Error> {
        let mut measured = Measured::default();
        let finding = async {
            let mut all = self.find_all(&workload, &roots).await?;
            let needs_engine = !original.is_empty() || roots.iter().any(|root| matches!(root, DataRoot::Volume(_)));
            self.check_users(&workload, &mut all, &original, needs_engine, Access::Writes).await?;
            let nowhere = self.own_path(MISSING_PLACEHOLDER);
            on_disk(move || {
                Ok(all.into_iter().map(|found| (found.path != nowhere && found.path.exists(), found)).collect())
            })
            .await
        };
        let all: Vec<(bool, LocatedRoot)> = with_timeout(finding).await?;
        let mut fit: Vec<LocatedRoot> = Vec::new();
        for (is_there, found) in all {
            measured.roots.push(MeasuredRoot { is_there, refusal: found.refusal.clone(), ..MeasuredRoot::default() });
            fit.extend((is_there && found.refusal.is_none()).then_some(found));
        }
        let located = fit.clone();
        let uncopied = move || {
            let mut links = Vec::new();
            for found in &located {
                links.extend(sqlite::journal(&found.root, &found.path));
                links.extend(volatile::find(&found.root, &found.path));
            }
            Ok(links)
        };
        measured.outward_links = with_timeout(on_disk(uncopied)).await?;
        let clock = BootClock::start().map_err(|error| Error::Failed(format!("could not start a clock: {error}")))?;
        let mut estimated = Err(Error::Unsound("none of the users in workload.users exists on this host".to_owned()));
        for user in self.users_for_measuring().await? {
            estimated = estimate(&self.files(None, fit.clone(), user).await?, &*self.threads(), &clock).await;
            if estimated.is_ok() {
                break;
            }
        }
        match estimated {
            Ok(found) => {
                for link in found.outward_links {
                    let Some(LocatedRoot { root, .. }) = fit.get(link.root) else { continue };
                    measured.outward_links.push(StrayLink { root: root.clone(), path: link.path, target: link.target });
                }
                let fit = measured.roots.iter_mut().filter(|root| root.is_there && root.refusal.is_none());
                for (root, figures) in fit.zip(found.roots) {
                    (root.files, root.bytes) = figures;
                }
                measured.busy_bytes = found.busy_bytes;
                measured.pause_ms = found.pause.as_millis() as u64;
            }
            Err(Error::Unsound(reason)) => measured.refusal = Some(reason),
            Err(error) => return Err(error),
        }
        Ok(measured)
    }
}
