//! Decides whether a symbolic link that points outside its data root still points into the workload's data.

use super::view::StrayLink;
use crate::workload::{
    container::mount::{Mount, MountKind, MountOrigin},
    data::DataRoot,
    record::ProgramSpec,
};

/// The programs and images of Redis and Valkey.
const REDIS_NAMES: [&str; 6] =
    ["redis", "redis-server", "redis-stack", "redis-stack-server", "valkey", "valkey-server"];

/// Where those images store their data.
const REDIS_MOUNT_TARGET: &str = "/data";

/// Whether a program's path or an image reference names Redis.
fn is_redis(name: &str) -> bool {
    let without_digest = name.split('@').next().unwrap_or_default();
    let last = without_digest.rsplit('/').next().unwrap_or_default();
    REDIS_NAMES.contains(&last.split(':').next().unwrap_or_default())
}

impl StrayLink {
    /// The root has unlogged tables, which PostgreSQL empties during crash recovery.
    #[doc(hidden)]
    pub const UNLOGGED_TABLES: &'static str = "unlogged-tables";
    /// The root has a Redis snapshot, and no append-only file.
    #[doc(hidden)]
    pub const REDIS_SNAPSHOT: &'static str = "redis-snapshot";
    /// The root has neither of these files. Redis may run for an hour before it writes its first snapshot.
    #[doc(hidden)]
    pub const NO_APPEND_ONLY_FILE: &'static str = "no-append-only-file";

    /// Describes volatile data. `kind` is one of the constants above.
    #[doc(hidden)]
    #[must_use]
    pub fn volatile(root: DataRoot, kind: &str) -> Self {
        Self { root, path: kind.to_owned(), target: String::new() }
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_volatile(&self) -> bool {
        self.target.is_empty()
    }

    /// Describes the journal of a root that is a single database file. Like a link's target, the journal is a file
    /// outside the root that the data depends on. Its name is the name of the database followed by `suffix`.
    #[doc(hidden)]
    #[must_use]
    pub fn journal(root: DataRoot, suffix: &str) -> Self {
        Self { root, path: String::new(), target: suffix.to_owned() }
    }

    /// Whether the link's target is left out of the copies. In a container, a target outside all mounts does not count,
    /// because it belongs to the image, which every host has.
    #[must_use]
    pub fn leaves_data(&self, program: &ProgramSpec, roots: &[DataRoot]) -> bool {
        if self.is_volatile() {
            return self.path != Self::NO_APPEND_ONLY_FILE || self.is_redis_directory(program, roots);
        }
        if self.path.is_empty() {
            return self.journal_leaves_data(program, roots);
        }
        let Some(containers) = &program.containers else {
            let DataRoot::Path(root) = &self.root else { return false };
            let target = self.target_below(root);
            return !roots.iter().any(|root| root.contains(&target));
        };
        let mut with_link = containers.mounts.iter().filter(|mount| self.is_in(mount));
        with_link.any(|mount| {
            let target = self.target_below(&mount.target);
            let has_target =
                |other: &&Mount| other.service == mount.service && DataRoot::of_path(&other.target).contains(&target);
            let innermost = containers.mounts.iter().filter(has_target).max_by_key(|other| other.target.len());
            innermost.is_some_and(|other| other.kind != MountKind::Data)
        })
    }

    /// Unlike a link's target, a journal outside all mounts counts, because the container writes it to its own layer.
    fn journal_leaves_data(&self, program: &ProgramSpec, roots: &[DataRoot]) -> bool {
        let next_to = |database: &str| DataRoot::of_path(&format!("{database}{}", self.target));
        let Some(containers) = &program.containers else {
            let DataRoot::Path(database) = &self.root else { return false };
            return !roots.iter().any(|root| root.contains(&next_to(database)));
        };
        let mut writers = containers.mounts.iter().filter(|mount| self.is_in(mount) && !mount.is_read_only);
        writers.any(|mount| {
            let journal = next_to(&mount.target);
            let has_journal =
                |other: &&Mount| other.service == mount.service && DataRoot::of_path(&other.target).contains(&journal);
            let innermost = containers.mounts.iter().filter(has_journal).max_by_key(|other| other.target.len());
            innermost.is_none_or(|other| other.kind != MountKind::Data)
        })
    }

    fn is_redis_directory(&self, program: &ProgramSpec, roots: &[DataRoot]) -> bool {
        let Some(containers) = &program.containers else {
            return roots.len() == 1 && program.command.first().is_some_and(|path| is_redis(path));
        };
        containers.mounts.iter().any(|mount| {
            let runs_redis = containers.images.get(&mount.service).is_some_and(|image| is_redis(&image.reference));
            runs_redis && self.is_in(mount) && mount.target == REDIS_MOUNT_TARGET
        })
    }

    fn is_in(&self, mount: &Mount) -> bool {
        match &self.root {
            DataRoot::Volume(name) => mount.origin != MountOrigin::Bind && mount.source == *name,
            DataRoot::Path(_) => mount.origin == MountOrigin::Bind && DataRoot::of_path(&mount.source) == self.root,
        }
    }

    /// Resolves the link for a program that sees the link's root at the path `root`.
    fn target_below(&self, root: &str) -> DataRoot {
        let whole = if self.target.starts_with('/') {
            self.target.clone()
        } else {
            format!("{root}/{}/../{}", self.path, self.target)
        };
        let mut names = Vec::new();
        for name in whole.split('/').filter(|name| !matches!(*name, "" | ".")) {
            if name == ".." {
                names.pop();
            } else {
                names.push(name);
            }
        }
        DataRoot::of_path(&names.join("/"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::container::{ContainerSpec, PinnedImage};

    fn link(root: DataRoot, target: &str) -> StrayLink {
        StrayLink { root, path: "pg_wal".to_owned(), target: target.to_owned() }
    }

    #[test]
    fn process_symlink_may_point_into_any_of_its_data_directories() {
        let roots = ["/srv/db", "/srv/wal"].map(DataRoot::of_path);
        for (target, leaves) in [("/srv/wal/1", false), ("../wal", false), ("/mnt/wal", true), ("../walrus", true)] {
            assert_eq!(link(roots[0].clone(), target).leaves_data(&ProgramSpec::default(), &roots), leaves, "{target}");
        }
    }

    #[test]
    fn journal_leaves_the_data_unless_it_is_mounted_too() {
        let mount = |target: &str, is_read_only| Mount {
            source: format!("/srv{target}"),
            target: target.to_owned(),
            origin: MountOrigin::Bind,
            kind: MountKind::Data,
            is_read_only,
            ..Mount::default()
        };
        let journal = StrayLink::journal(DataRoot::of_path("/srv/app/db"), "-wal");
        for (mounts, leaves) in [
            (vec![mount("/app/db", false)], true),
            (vec![mount("/app/db", true)], false),
            (vec![mount("/app/db", false), mount("/app/db-wal", false)], false),
            (vec![mount("/app/db", false), mount("/app/uploads", false)], true),
        ] {
            let containers = ContainerSpec { mounts, ..ContainerSpec::default() };
            let program = ProgramSpec { containers: Some(containers), ..ProgramSpec::default() };
            assert_eq!(journal.leaves_data(&program, &program.data_roots()), leaves, "{program:?}");
        }
        for (other, leaves) in [("/srv/app/db-wal", false), ("/srv/uploads", true)] {
            let roots = [journal.root.clone(), DataRoot::of_path(other)];
            assert_eq!(journal.leaves_data(&ProgramSpec::default(), &roots), leaves, "{other}");
        }
    }

    #[test]
    fn container_symlink_may_point_into_its_data_or_its_image() {
        let mount = |source: &str, target: &str, kind| Mount {
            source: source.to_owned(),
            target: target.to_owned(),
            origin: MountOrigin::Volume,
            kind,
            ..Mount::default()
        };
        let mounts = vec![
            mount("db", "/var/lib/db", MountKind::Data),
            mount("wal", "/wal", MountKind::Data),
            mount("fast", "/var/lib/fast", MountKind::Host),
        ];
        let containers = ContainerSpec { mounts, ..ContainerSpec::default() };
        let program = ProgramSpec { containers: Some(containers), ..ProgramSpec::default() };
        for (target, leaves) in [("/wal/a", false), ("/opt/app", false), ("/var/lib/fast/a", true), ("../fast", true)] {
            let link = link(DataRoot::Volume("db".to_owned()), target);
            assert_eq!(link.leaves_data(&program, &program.data_roots()), leaves, "{target}");
        }
    }

    #[test]
    fn missing_append_only_file_matters_only_in_the_data_mount_of_redis() {
        let link = StrayLink::volatile(DataRoot::Volume("db".to_owned()), StrayLink::NO_APPEND_ONLY_FILE);
        for (reference, target, expected) in [
            ("redis:7", "/data", true),
            ("registry:5000/valkey/valkey:8@sha256:01", "/data", true),
            ("redis:7", "/etc/redis", false),
            ("redis/redisinsight", "/data", false),
        ] {
            let image = PinnedImage {
                reference: reference.to_owned(),
                digest: String::new(),
                platform: String::new(),
                upstream: None,
                size: 0,
            };
            let mounts = vec![Mount { source: "db".to_owned(), target: target.to_owned(), ..Mount::default() }];
            let containers =
                ContainerSpec { images: [(String::new(), image)].into(), mounts, ..ContainerSpec::default() };
            let program = ProgramSpec { containers: Some(containers), ..ProgramSpec::default() };
            assert_eq!(link.leaves_data(&program, &program.data_roots()), expected, "{reference} {target}");
        }
    }
}
