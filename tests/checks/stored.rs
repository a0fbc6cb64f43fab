//! Tests that the files that earlier releases wrote are still readable. The simulation tests start nodes from their
//! databases. `tests/fixtures/README.md` describes the files.

mod backups;
mod contexts;
mod states;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use postroad_admin::console::actions::{ActionFiles, Role};
use postroad_copier::{Hold, Restore, Site, Source, files::Files};
use postroad_host::system::{
    clock::BootClock,
    files::{SystemFiles, SystemThreads},
};
use postroad_services::workload::message::KeeperRecord;
use postroad_test_support::skip::skip;
use rustix::process::geteuid;
use serde_json::Value;
use tempfile::TempDir;

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

/// The file with this name from each release that has it, in a stable order.
fn files_named(name: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = entries(&fixtures()).map(|release| release.join(name)).collect();
    files.retain(|file| file.is_file());
    files.sort();
    assert!(!files.is_empty(), "no release has {name}");
    files
}

fn unpack(archive: &Path, directory: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(directory).status();
    assert!(status.unwrap().success(), "{}", archive.display());
}

/// The fixtures of each release, and its unpacked data directories.
fn releases() -> Vec<(PathBuf, TempDir)> {
    let unpacked = |archive: PathBuf| {
        let nodes = tempfile::tempdir().unwrap();
        unpack(&archive, nodes.path());
        (archive.parent().unwrap().to_owned(), nodes)
    };
    files_named("nodes.tar.gz").into_iter().map(unpacked).collect()
}

#[test]
fn console_tokens_of_earlier_releases_stay_valid() {
    for (release, nodes) in releases() {
        let facts: Value = serde_json::from_slice(&fs::read(release.join("facts.json")).unwrap()).unwrap();
        let files = ActionFiles::within(&nodes.path().join("ams-1"));
        let holder = files.authenticate(facts["console_token"].as_str().unwrap(), Role::Act).unwrap();
        assert_eq!(holder.as_str(), "ann");
    }
}

/// A host that cannot read this file has lost the workload's data.
#[tokio::test]
async fn reads_copier_records_from_earlier_releases() {
    let mut read = 0;
    for (_, nodes) in releases() {
        for (node, is_standby) in [("db-1", false), ("web-1", true)] {
            let directory = nodes.path().join(node).join("copies/wiki");
            if !directory.exists() {
                continue;
            }
            let files: Arc<dyn Files> = Arc::new(SystemFiles::new(Some(directory), Vec::new()).unwrap());
            let mut site = Site::new(Arc::new(SystemThreads), Arc::new(BootClock::start().unwrap()));
            let record = site.record(&files).await.unwrap().unwrap();
            assert_eq!(record.role == postroad_copier::Role::Standby, is_standby, "{record:?}");
            assert_eq!(record.copy.map(|copy| (copy.files, copy.bytes)), Some((1, 8)), "{record:?}");
            read += 1;
        }
    }
    assert!(read >= 2);
}

#[tokio::test]
async fn restores_copy_held_by_an_earlier_release() {
    let mut restored = 0;
    for (release, nodes) in releases() {
        // Earlier copies came with the same release as backups.
        if !release.join("backups.tar.gz").exists() {
            continue;
        }
        let pages = tempfile::tempdir().unwrap();
        let roots = vec![("/srv/pages".to_owned(), pages.path().to_owned())];
        let directory = nodes.path().join("web-1/copies/wiki");
        let files: Arc<dyn Files> = Arc::new(SystemFiles::new(Some(directory), roots).unwrap());
        let mut site = Site::new(Arc::new(SystemThreads), Arc::new(BootClock::start().unwrap()));
        let earlier = site.kept(&files).await.unwrap().earlier;
        let held = earlier.iter().find(|copy| copy.hold == Some(Hold::Restore)).unwrap();
        assert_eq!((held.files, held.bytes), (2, 19), "{held:?}");

        let mut restore = Restore::begin(&mut site, &files).await.unwrap();
        restore.fetch(&files, Source::Own { taken: held.taken }).await.unwrap();
        // The files belong to root, and only root can restore their ownership.
        if !geteuid().is_root() {
            return skip("writing the restored files needs root");
        }
        restore.write_elsewhere(&files).await.unwrap();
        assert_eq!(fs::read_to_string(pages.path().join("home")).unwrap(), "Welcome\n");
        assert_eq!(fs::read_to_string(pages.path().join("draft")).unwrap(), "Unfinished\n");
        restored += 1;
    }
    assert!(restored >= 1);
}

/// An upgraded node uses these files to find the replicas that are still running.
#[test]
fn reads_keeper_records_from_earlier_releases() {
    let releases = releases();
    let nodes = releases.iter().flat_map(|(_, nodes)| entries(nodes.path()));
    let files = nodes.map(|node| node.join("workloads")).filter(|path| path.is_dir()).flat_map(|path| entries(&path));
    let records: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "json")).collect();
    assert!(records.len() >= 5, "{records:?}");
    for file in records {
        let record: KeeperRecord = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        assert!(file.ends_with(format!("{}.json", record.label)), "{}", file.display());
    }
}
