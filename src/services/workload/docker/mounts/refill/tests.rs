//! Tests updates and rollbacks of a relative bind mount on real files.

use std::{
    fs::Permissions,
    os::unix::fs::{PermissionsExt as _, chown, symlink},
};

use tempfile::TempDir;

use super::*;

#[test]
fn overwrites_only_unmodified_copy_without_force_and_never_follows_symlinks() {
    let directory = TempDir::new().unwrap();
    let lasting = PersistentDirectory { all: directory.path().join("mounts"), workload: "shop".parse().unwrap() };
    let local = directory.path().join("conf");
    let copy = lasting.directory().join("project/conf");
    let pack = || archive::for_node(&local, Vec::new()).unwrap();
    let read = |name: &str| fs::read_to_string(copy.join(name)).unwrap_or_default();
    fs::create_dir_all(local.join("sites")).unwrap();
    fs::write(local.join("main"), "a long first version").unwrap();
    fs::write(local.join("old"), "old").unwrap();
    lasting.upload(0, &pack()).unwrap();
    lasting.place(&copy, true).unwrap();
    assert_eq!(inspect(&lasting, &local), None, "the path is outside the workload's directory");
    let has_attributes = setxattr(&local, PLACED, b"", XattrFlags::empty()).is_ok();
    assert_eq!(inspect(&lasting, &copy).unwrap().is_untouched(), has_attributes);

    fs::write(local.join("main"), "second").unwrap();
    fs::write(local.join("sites/new"), "new").unwrap();
    fs::remove_file(local.join("old")).unwrap();
    if has_attributes {
        deploy(&lasting, &copy, &pack(), false).unwrap();
        assert_eq!(["main", "sites/new", "old"].map(read), ["second", "new", ""]);
        let second = archive::fingerprint(&local);
        assert_eq!(inspect(&lasting, &copy).unwrap().updated, second);
        assert!(follow(&lasting, &copy, Some("0123")).is_err(), "this host has not saved that version");
        for (desired, expected) in
            [(None, ["a long first version", "", "old"]), (second.as_deref(), ["second", "new", ""])]
        {
            follow(&lasting, &copy, desired).unwrap();
            assert_eq!(["main", "sites/new", "old"].map(read), expected, "{desired:?}");
        }
    }

    fs::write(copy.join("own"), "own").unwrap();
    follow(&lasting, &copy, None).unwrap();
    assert_eq!(read("own"), "own", "a rollback keeps what a program has written");
    fs::write(local.join("main"), "third").unwrap();
    assert!(deploy(&lasting, &copy, &pack(), false).is_err());
    deploy(&lasting, &copy, &pack(), true).unwrap();
    assert_eq!(["main", "own"].map(read), ["third", "own"]);

    fs::remove_file(copy.join("main")).unwrap();
    symlink(copy.join("own"), copy.join("main")).unwrap();
    assert!(deploy(&lasting, &copy, &pack(), true).is_err());
    assert_eq!(read("own"), "own");
}

/// A local directory and the host's copy of it.
struct Fixture {
    lasting: PersistentDirectory,
    local: PathBuf,
    copy: PathBuf,
    _directory: TempDir,
}

impl Fixture {
    /// Returns `None` if the file system has no extended attributes.
    fn new(files: &[(&str, &str)]) -> Option<Self> {
        let directory = TempDir::new().unwrap();
        setxattr(directory.path(), PLACED, b"", XattrFlags::empty()).ok()?;
        let all = directory.path().join("mounts");
        let lasting = PersistentDirectory { all, workload: "shop".parse().unwrap() };
        let copy = lasting.directory().join("project/site");
        let fixture = Self { lasting, local: directory.path().join("site"), copy, _directory: directory };
        fixture.lasting.upload(0, &fixture.pack(files)).unwrap();
        fixture.lasting.place(&fixture.copy, true).unwrap();
        Some(fixture)
    }

    fn pack(&self, files: &[(&str, &str)]) -> Vec<u8> {
        let _ = fs::remove_dir_all(&self.local);
        fs::create_dir(&self.local).unwrap();
        for (name, content) in files {
            fs::create_dir_all(self.local.join(name).parent().unwrap()).unwrap();
            fs::write(self.local.join(name), content).unwrap();
        }
        archive::for_node(&self.local, Vec::new()).unwrap()
    }

    /// Returns the new version's fingerprint.
    fn deploy(&self, files: &[(&str, &str)], is_forced: bool) -> String {
        deploy(&self.lasting, &self.copy, &self.pack(files), is_forced).unwrap();
        inspect(&self.lasting, &self.copy).unwrap().updated.unwrap()
    }

    fn follow(&self, desired: Option<&str>) -> io::Result<()> {
        follow(&self.lasting, &self.copy, desired)
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.copy.join(name), content).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.copy.join(name)).unwrap_or_default()
    }
}

#[test]
fn rollback_restores_deployed_files_and_keeps_what_a_program_wrote() {
    let Some(site) = Fixture::new(&[("index", "one"), ("old", "old"), ("state", "seed")]) else { return };
    let second = site.deploy(&[("index", "two"), ("added", "added"), ("state", "seed")], false);
    site.write("cache", "cache");
    site.write("state", "live");
    let contents = || ["index", "old", "added", "cache", "state"].map(|name| site.read(name));
    site.follow(None).unwrap();
    assert_eq!(contents(), ["one", "old", "", "cache", "live"]);
    site.follow(Some(&second)).unwrap();
    assert_eq!(contents(), ["two", "", "added", "cache", "live"]);

    site.write("added", "edited");
    site.write("old", "own");
    let error = site.follow(None).unwrap_err().to_string();
    assert!(error.contains("site/added") && error.contains("site/old"), "{error}");
    assert_eq!(contents(), ["one", "own", "edited", "cache", "live"]);
}

#[test]
fn rollback_of_a_forced_update_restores_only_the_overwritten_files() {
    let Some(site) = Fixture::new(&[("index", "one")]) else { return };
    site.write("index", "edited");
    site.write("journal", "journal");
    site.write("upload", &"a".repeat(2 << 20));
    let second = site.deploy(&[("index", "two"), ("added", "added")], true);
    fs::remove_file(site.copy.join("journal")).unwrap();
    let contents = || ["index", "added", "journal"].map(|name| site.read(name));
    site.follow(None).unwrap();
    assert_eq!(contents(), ["edited", "", ""]);
    site.follow(Some(&second)).unwrap();
    assert_eq!(contents(), ["two", "added", ""]);
    assert_eq!(site.read("upload").len(), 2 << 20);
}

#[test]
fn rollback_to_a_version_with_a_programs_files_neither_adds_nor_removes_them() {
    for is_first in [true, false] {
        let Some(site) = Fixture::new(&[("index", "zero")]) else { return };
        let earlier = (!is_first).then(|| site.deploy(&[("index", "one")], false));
        let own = [("app.db", "old"), ("app.db-wal", "log"), ("upload", "upload")];
        for (name, content) in own {
            site.write(name, content);
        }
        // Release 0.4.0 saved the entire copy before a forced update.
        site.write("index", "one");
        let entire = archive::for_node(&site.copy, Vec::new()).unwrap();
        let later = site.deploy(&[("index", "two")], true);
        keep_version(&site.lasting, &site.copy, earlier.as_deref().unwrap_or(FIRST), &entire).unwrap();
        site.write("app.db", "new");
        fs::remove_file(site.copy.join("app.db-wal")).unwrap();

        let contents = || ["index", "app.db", "app.db-wal", "upload"].map(|name| site.read(name));
        let error = site.follow(earlier.as_deref()).unwrap_err().to_string();
        assert!(error.contains("app.db-wal"), "{error}");
        assert_eq!(contents(), ["one", "new", "", "upload"]);
        let _ = site.follow(Some(&later));
        assert_eq!(contents(), ["two", "new", "", "upload"]);
    }
}

#[test]
fn confirmed_update_and_its_rollback_swap_a_file_and_a_directory() {
    let file = [("sites", "all")];
    let directory = [("sites/on/a", "a"), ("sites/b", "b")];
    for (before, after) in [(&file[..], &directory[..]), (&directory, &file)] {
        let Some(site) = Fixture::new(before) else { return };
        site.deploy(after, false);
        assert!(after.iter().all(|(name, content)| site.read(name) == *content), "{after:?}");
        site.follow(None).unwrap();
        assert!(before.iter().all(|(name, content)| site.read(name) == *content), "{before:?}");
    }
}

#[test]
fn forced_update_keeps_files_that_the_archive_does_not_have() {
    let Some(site) = Fixture::new(&[("index", "one"), ("key", "key")]) else { return };
    let second = site.deploy(&[("index", "two")], true);
    let contents = || ["index", "key"].map(|name| site.read(name));
    assert_eq!(contents(), ["two", "key"]);
    assert_eq!(archive::fingerprint(&site.copy).as_ref(), Some(&second));
    assert!(inspect(&site.lasting, &site.copy).unwrap().is_untouched());
    site.follow(None).unwrap();
    assert_eq!(contents(), ["one", "key"]);
    site.follow(Some(&second)).unwrap();
    assert_eq!(contents(), ["two", "key"]);
}

/// Makes new entries in `directory` private, as the node's umask does. It uses a default ACL, because the umask is
/// shared by all tests in the process. This has no effect on a file system without ACLs.
fn make_new_entries_private(directory: &Path) {
    let version = [2, 0, 0, 0].as_slice();
    let [owner, group, others] = [(0x01, 0o7), (0x04, 0), (0x20, 0)].map(|(tag, mode)| [tag, 0, mode, 0, 0, 0, 0, 0]);
    let acl = [version, &owner, &group, &others].concat();
    let _ = setxattr(directory, "system.posix_acl_default", &acl, XattrFlags::empty());
}

#[test]
fn missing_mount_source_is_accessible_to_every_container_user() {
    let directory = TempDir::new().unwrap();
    make_new_entries_private(directory.path());
    let lasting = PersistentDirectory { all: directory.path().join("mounts"), workload: "shop".parse().unwrap() };
    let project = lasting.directory().join("project");
    lasting.place(&project.join("state/db"), false).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!(["state", "state/db"].map(|name| mode(&project.join(name))), [0o755, 0o755]);
    assert_eq!(mode(&lasting.all), 0o700, "other users of the host cannot reach the data");
}

#[test]
fn directory_added_by_an_update_keeps_its_owner_and_mode() {
    let Some(site) = Fixture::new(&[("old/index", "one")]) else { return };
    fs::set_permissions(site.copy.join("old"), Permissions::from_mode(0o711)).unwrap();
    site.pack(&[("old/index", "two"), ("assets/keys/key", "key")]);
    for (name, mode) in [("assets", 0o775), ("assets/keys", 0o750)] {
        fs::set_permissions(site.local.join(name), Permissions::from_mode(mode)).unwrap();
    }
    // Only root can change the owner.
    let _ = chown(site.local.join("assets/keys"), Some(33), Some(34));
    deploy(&site.lasting, &site.copy, &archive::for_node(&site.local, Vec::new()).unwrap(), false).unwrap();

    let access = |path: PathBuf| {
        let metadata = fs::metadata(path).unwrap();
        (metadata.uid(), metadata.gid(), metadata.mode() & 0o777)
    };
    for name in ["assets", "assets/keys"] {
        assert_eq!(access(site.copy.join(name)), access(site.local.join(name)), "{name}");
    }
    assert_eq!(site.read("assets/keys/key"), "key");
    assert_eq!(access(site.copy.join("old")).2, 0o711, "an existing directory is left alone");
}
