//! Finds the files that a deploy would remove from `config` mounts, and asks for consent.
//!
//! A file that is missing locally may have been deleted on purpose, or may be missing only from this checkout. The
//! latter is likely if Git ignores the file. `--yes` is not enough to remove such a file, because scripts always pass it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use data_encoding::BASE64;
use postroad_api::{
    Failure,
    types::{Definition, Workload, storage::StorageTask},
};
use postroad_client::{
    Client,
    plan::{draft::ConfigFiles, jobs, update},
};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::{
        PinnedImage,
        mount::{Mount, MountKind},
    },
};
use postroad_services::workload::docker::images::files::pack;

use super::{containers, run_storage_task};
use crate::cli::passphrase;

/// The size limit for a host's list of names. A mount has at most a million files.
const NAMES_BYTES_MAX: usize = 256 << 20;

/// Files and directories that tools leave behind on any machine. They are never the only copy of anything.
const CLUTTER: [&str; 3] = [".DS_Store", "Thumbs.db", "__pycache__"];

/// The `config` mounts of a workload's current revision.
#[derive(Default)]
pub(super) struct DeployedFiles {
    mounts: Vec<Mount>,
    /// The names of the files, by mount source. A source is missing if no reachable node could list it.
    names: BTreeMap<String, BTreeSet<String>>,
}

impl DeployedFiles {
    /// `definition` is the new definition, before any files have been added to it.
    pub(super) fn read(client: &Client, before: Option<&Workload>, definition: &Definition) -> Result<Self, Failure> {
        let Some((workload, spec)) = before.zip(containers(before)) else { return Ok(Self::default()) };
        let mounts: Vec<Mount> = spec.mounts.iter().filter(|mount| mount.kind == MountKind::Config).cloned().collect();
        let mut names = BTreeMap::new();
        if mounts.iter().any(|mount| mount.image.is_none()) {
            names = update::compare(client, &workload.name, BASE64.encode(&definition.0))?.mounted_files;
        }
        if spec.file_images().next().is_some() {
            let mut hosts = jobs::engines(client)?.hosts;
            hosts.retain(|host| host.engine.problem.is_none());
            hosts
                .sort_unstable_by_key(|host| (Some(host.id) != spec.pinned_on, !workload.spec.on.contains(&host.node)));
            for mount in &mounts {
                if let Some(image) = &mount.image
                    && !names.contains_key(&mount.source)
                    && let Some(found) = hosts.iter().find_map(|host| list_on_host(client, &host.node, image))
                {
                    names.insert(mount.source.clone(), found);
                }
            }
        }
        Ok(Self { mounts, names })
    }

    /// Returns the mount that a new mount replaces. It may have had another path, or belonged to a renamed service.
    fn predecessor(&self, mount: &Mount) -> Option<&Mount> {
        let in_place = self.mounts.iter().find(|earlier| earlier.place() == mount.place());
        in_place.or_else(|| self.mounts.iter().find(|earlier| earlier.identity() == mount.identity()))
    }

    /// Returns the files that the workload currently has in place of this mount.
    pub(super) fn names(&self, mount: &Mount) -> Option<&BTreeSet<String>> {
        self.names.get(&self.predecessor(mount)?.source)
    }
}

/// Returns `None` if the host does not have the image, or does not respond.
fn list_on_host(client: &Client, node: &str, image: &PinnedImage) -> Option<BTreeSet<String>> {
    let mut list = Vec::new();
    while list.len() < NAMES_BYTES_MAX {
        let task = StorageTask::FileNames { image: image.clone(), offset: list.len() as u64 };
        let part = run_storage_task::<Option<String>>(client, node, task).ok()??;
        if part.is_empty() {
            return Some(pack::parse_names(&list));
        }
        list.extend(BASE64.decode(part.as_bytes()).ok()?);
    }
    None
}

/// Records the files that `mount` loses. `names` lists the files that it gets from the path `local`.
pub(super) fn record(
    files: &mut ConfigFiles,
    deployed: &DeployedFiles,
    mount: &Mount,
    local: &Path,
    names: &BTreeSet<String>,
) {
    if deployed.predecessor(mount).is_none_or(|earlier| earlier.source == mount.source) {
        return;
    }
    let place = mount.place();
    let name = &mount.name;
    let Some(current) = deployed.names(mount) else {
        let line = format!("this update may remove files from {place}, because no reachable host can list them");
        files.removed.push(printable(&line).into_owned());
        return;
    };
    let removed: Vec<&String> = current.difference(names).collect();
    if removed.is_empty() {
        return;
    }
    let line = format!("this update removes files from {place} that are missing in {name}: {}", some(&removed));
    files.removed.push(printable(&line).into_owned());
    for file in never_checked_out(local, &removed) {
        files.ignored.insert(printable(&format!("{name}/{file}")).into_owned());
    }
}

/// Returns the missing files that Git ignores. Files in an ignored directory that exists here do not count, because
/// such a directory was generated on this machine, as build output is.
fn never_checked_out<'a>(root: &Path, missing: &[&'a String]) -> Vec<&'a String> {
    // Git is asked about absolute paths, because it would match `.` in `certs` against the pattern `certs/*`.
    let Ok(root) = root.canonicalize() else { return Vec::new() };
    let paths_of = |file: &str| {
        let path = root.join(file);
        let directory = path.ancestors().skip(1).find(|directory| directory.is_dir()).unwrap_or(&root);
        [directory, &path].map(|path| path.display().to_string())
    };
    let paths: BTreeSet<String> = missing.iter().flat_map(|file| paths_of(file)).collect();
    let ignored = ignored_by_git(&root, &paths).unwrap_or_default();
    let is_lost = |file: &&String| {
        let [directory, path] = paths_of(file);
        let is_clutter = file.split('/').any(|part| CLUTTER.contains(&part));
        ignored.contains(&path) && !ignored.contains(&directory) && !is_clutter
    };
    missing.iter().copied().filter(is_lost).collect()
}

/// Returns those of the `paths` that Git ignores. There are none if Git is not installed, or if `root` is not in a
/// repository.
fn ignored_by_git(root: &Path, paths: &BTreeSet<String>) -> Option<BTreeSet<String>> {
    let mut git = Command::new("git");
    git.args(["check-ignore", "--no-index", "--stdin", "-z"]).current_dir(root);
    let mut child = git.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let mut input = child.stdin.take()?;
    let output = thread::scope(|scope| {
        // Git responds while it reads, so writing everything first could fill both pipes.
        scope.spawn(move || paths.iter().try_for_each(|path| input.write_all(format!("{path}\0").as_bytes())));
        child.wait_with_output()
    });
    Some(String::from_utf8_lossy(&output.ok()?.stdout).split_terminator('\0').map(str::to_owned).collect())
}

/// Lets `--yes` remove the ignored files at or below the `allowed` paths, which are relative to the project.
pub(in crate::cli::workload) fn allow_missing(files: &mut ConfigFiles, allowed: &[&str]) {
    let plain = |path: &str| PathBuf::from(path.trim_start_matches("./"));
    files.ignored.retain(|file| !allowed.iter().any(|path| !path.is_empty() && plain(file).starts_with(plain(path))));
}

/// Returns the lines that the user must confirm. Fails if they need a terminal, and the command will not prompt.
pub(super) fn to_confirm(files: &ConfigFiles, yes: bool) -> Result<Vec<String>, Failure> {
    let mut lines = files.removed.clone();
    if files.ignored.is_empty() {
        return Ok(lines);
    }
    let ignored = some(&files.ignored);
    if !yes && passphrase::is_interactive() {
        lines.push(format!("Git ignores {ignored}, so this checkout may be incomplete"));
        return Ok(lines);
    }
    let message = format!("this update would remove files that Git ignores and this checkout does not have: {ignored}");
    Err(Failure::refused("MOUNT_FILES_MISSING", message).hint(
        "Copy the files into this checkout. If they are no longer needed, confirm their removal in a terminal, \
         without --yes, or name them or their directory to workload set or workload apply with --allow-missing PATH",
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn ignored_file_is_protected_unless_its_directory_was_generated_here() {
        let project = tempfile::tempdir().unwrap();
        for directory in ["site/build", "dist", "keys"] {
            fs::create_dir_all(project.path().join(directory)).unwrap();
        }
        fs::write(
            project.path().join(".gitignore"),
            "*.key\n__pycache__/\ncerts/\nbuild/\n/dist/\nkeys/*\n!keys/.gitkeep\n",
        )
        .unwrap();
        let protected =
            |root: &str, file: &str| !never_checked_out(&project.path().join(root), &[&file.to_owned()]).is_empty();
        assert!(Command::new("git").args(["init", "--quiet"]).current_dir(&project).status().unwrap().success());
        for (root, file, expected) in [
            ("site", "tls.key", true),
            ("site", "certs/site/tls.pem", true),
            ("site", ":odd*.key", true),
            ("keys", "signing", true),
            ("site", "old.html", false),
            ("site", "lib/__pycache__/a.pyc", false),
            ("site", "build/assets/app-1a2b.js", false),
            ("dist", "app-1a2b.js", false),
        ] {
            assert_eq!(protected(root, file), expected, "{root}/{file}");
        }
    }
}
