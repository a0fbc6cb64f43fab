//! Tests archives, persistent directories and gate files on a real file system.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    path::Path,
};

use data_encoding::BASE64;
use postroad_actors::ports::engine::Gate;
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use super::{archive, request::fill, seed, storage::PersistentDirectory};

fn local(directory: &Path) -> &Path {
    fs::create_dir_all(directory.join("sub")).unwrap();
    fs::write(directory.join("sub/run.sh"), "one").unwrap();
    fs::set_permissions(directory.join("sub/run.sh"), Permissions::from_mode(0o4750)).unwrap();
    fs::set_permissions(directory, Permissions::from_mode(0o711)).unwrap();
    symlink("/nowhere", directory.join("link")).unwrap();
    directory
}

fn send(lasting: &PersistentDirectory, from: &Path) {
    let bytes = archive::for_node(from, Vec::new()).unwrap();
    lasting.upload(0, &bytes[..10]).unwrap();
    lasting.upload(10, &bytes[10..]).unwrap();
}

#[test]
fn persistent_directory_is_filled_once_and_paths_cannot_escape_it() {
    let temporary = TempDir::new().unwrap();
    let from = temporary.path().join("local");
    let all = temporary.path().join("mounts");
    let lasting = PersistentDirectory { all, workload: "shop".parse().unwrap() };
    let path = lasting.directory().join("project/files");
    assert!(!lasting.has(&path).unwrap());
    send(&lasting, local(&from));
    lasting.place(&path, true).unwrap();
    let mode = |name: &str| fs::metadata(path.join(name)).unwrap().mode() & 0o7777;
    assert_eq!((lasting.has(&path).unwrap(), mode(""), mode("sub/run.sh")), (true, 0o711, 0o750));
    assert_eq!(fs::read_link(path.join("link")).unwrap(), Path::new("/nowhere"));
    assert_eq!(seed::digests(&path), seed::digests(&from));

    fs::write(from.join("sub/run.sh"), "two").unwrap();
    send(&lasting, &from);
    assert!(lasting.place(&path, true).is_err());
    assert_eq!(fs::read_to_string(path.join("sub/run.sh")).unwrap(), "one");
    send(&lasting, &from.join("sub/run.sh"));
    lasting.place(&path.join("single"), true).unwrap();
    assert_eq!(fs::read_to_string(path.join("single")).unwrap(), "two");

    symlink(&from, path.join("out")).unwrap();
    assert!(lasting.has(&path.join("out")).is_err());
    for wrong in [path.join("out/new"), path.join("../../../new"), lasting.all.join("other/new"), from.join("new")] {
        assert!(lasting.place(&wrong, false).is_err() && !from.join("new").exists(), "{wrong:?}");
    }
    let bytes = archive::for_node(&from, Vec::new()).unwrap();
    lasting.upload(0, &bytes[..bytes.len() - 4]).unwrap();
    assert!(lasting.upload(3, b"a").is_err(), "a part is out of order");
    assert!(lasting.place(&path.join("cut"), true).is_err() && !path.join("cut").exists());
}

#[test]
fn config_files_are_written_only_into_an_open_gate() {
    let temporary = TempDir::new().unwrap();
    let from = temporary.path().join("local");
    let directory = temporary.path().join("gate");
    let packed = archive::for_definition(local(&from)).unwrap();
    fs::File::open(from.join("sub")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(archive::for_definition(&from).unwrap(), packed, "timestamps do not trigger a rollout");
    let gate = Gate { directory: directory.display().to_string(), ..Gate::default() };
    assert!(fill(&gate, "a", &packed).is_err() && !directory.exists());
    fs::create_dir(&directory).unwrap();
    for _ in 0..2 {
        fill(&gate, "a", &packed).unwrap();
        assert_eq!(
            fs::read_to_string(directory.join("config/a").join(archive::ROOT).join("sub/run.sh")).unwrap(),
            "one"
        );
    }

    // The engine would follow a symlink that took the place of the files.
    let mut builder = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_metadata(&fs::symlink_metadata(from.join("link")).unwrap());
    header.set_entry_type(EntryType::Symlink);
    builder.append_link(&mut header, "root", &from).unwrap();
    let refused = fill(&gate, "b", &BASE64.encode(&builder.into_inner().unwrap())).unwrap_err();
    assert!(refused.to_string().contains("is a symbolic link") && !directory.join("config/b").exists(), "{refused}");
    fs::write(from.join("large"), vec![0; 1 << 20]).unwrap();
    assert!(archive::for_definition(&from).is_err());
}
