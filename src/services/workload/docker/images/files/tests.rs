//! Tests file images on a real file system. They need no engine.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
};

use tempfile::TempDir;
use tokio::io::duplex;

use super::*;
use crate::workload::docker::{
    client::Client,
    images::{Credentials, local::Exported, records::UNCLAIMED_TIME},
    mounts::{archive, seed, selection::Selection},
};

const PHOTO_BYTES: usize = 600_000;

fn host(directory: &TempDir, name: &str) -> Images {
    let client = Client::new(directory.path().join("no-engine"));
    let credentials = Credentials { directory: directory.path().to_owned(), ..Credentials::of_this_user() };
    Images::open(client, directory.path().join(name), credentials)
}

/// Writes a site with this page, and packs it.
fn site(directory: &TempDir, page: &str) -> Exported {
    let root = directory.path().join("site");
    fs::create_dir_all(root.join("photos")).unwrap();
    fs::set_permissions(root.join("photos"), Permissions::from_mode(0o750)).unwrap();
    fs::write(root.join("photos/cat.jpg"), (0..PHOTO_BYTES).map(|index| index as u8).collect::<Vec<_>>()).unwrap();
    fs::write(root.join("index.html"), page).unwrap();
    let _ = symlink("index.html", root.join("home"));
    let files = Selection::read(&root, &BTreeSet::new()).unwrap();
    let exported = pack::export(&files).unwrap();
    assert_eq!(pack::pin(&files).unwrap(), exported.image);
    exported
}

/// Transfers an image from one host to another, as a fetch does.
async fn transfer(from: &Images, to: &Images, image: &PinnedImage, allowed: &[PinnedImage]) -> Result<(), EngineError> {
    let (near, far) = duplex(4_096);
    tokio::join!(from.serve(Box::new(far), allowed), to.receive_files(Box::new(near), image)).1
}

async fn push(host: &Images, exported: &Exported) {
    let (near, far) = duplex(4_096);
    let mut count = |_| {};
    let (sent, ()) = tokio::join!(exported.send(near, &mut count), host.accept(Box::new(far), &exported.image));
    assert!(sent.unwrap());
}

fn stored_bytes(directory: &TempDir, host: &str) -> u64 {
    let blobs = fs::read_dir(directory.path().join(host).join("files/blobs")).unwrap();
    blobs.map(|blob| blob.unwrap().metadata().unwrap().len()).sum()
}

#[tokio::test]
async fn files_survive_a_push_a_transfer_and_a_backup() {
    let directory = TempDir::new().unwrap();
    let [first, second, restored] = ["first", "second", "restored"].map(|name| host(&directory, name));
    let exported = site(&directory, "one");
    let image = &exported.image;
    let allowed = [image.clone()];
    assert_eq!(transfer(&first, &second, image, &allowed).await.unwrap_err().message, IMAGE_MISSING);
    push(&first, &exported).await;
    assert!(transfer(&first, &second, image, &[]).await.is_err(), "only the workload's hosts get the files");
    transfer(&first, &second, image, &allowed).await.unwrap();

    let backup = directory.path().join("backup.tar");
    second.export(image, File::create(&backup).unwrap()).await.unwrap();
    assert_eq!(restored.ensure_files(image, None).await.err().unwrap().kind, EngineErrorKind::Missing);
    restored.import(image, File::open(backup).unwrap()).await.unwrap();
    assert!(restored.has(image).await.unwrap());

    let unpacked = directory.path().join("unpacked");
    archive::unpack(restored.ensure_files(image, None).await.unwrap(), &unpacked, false).unwrap();
    let root = unpacked.join(archive::ROOT);
    assert_eq!(seed::digests(&root), seed::digests(&directory.path().join("site")));
    assert_eq!(fs::metadata(root.join("photos")).unwrap().mode() & 0o777, 0o750);
    let names = restored.file_names(image, 0).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(pack::parse_names(&names)), ["home", "index.html", "photos/cat.jpg"]);
    assert_eq!(restored.file_names(image, u64::MAX).await.unwrap(), Some(Vec::new()));
}

#[tokio::test]
async fn revisions_share_unchanged_layers_until_no_revision_needs_them() {
    let directory = TempDir::new().unwrap();
    let images = host(&directory, "host");
    let [one, two, unclaimed] = ["one", "two", "three"].map(|page| site(&directory, page));
    assert_eq!(site(&directory, "one").image, one.image, "timestamps do not change the digest");
    for exported in [&one, &two, &unclaimed] {
        push(&images, exported).await;
    }
    assert!(stored_bytes(&directory, "host") < 2 * PHOTO_BYTES as u64);

    let remaining = |needed: &[&Exported], now: SystemTime| {
        let needed = needed.iter().map(|exported| digest_of(&exported.image).unwrap()).collect();
        images.0.files.clean_up(&needed, now).unwrap();
        [&one, &two, &unclaimed]
            .map(|exported| images.0.files.open(digest_of(&exported.image).unwrap()).unwrap().is_some())
    };
    let now = SystemTime::now();
    assert_eq!(remaining(&[&one, &two], now), [true, true, true]);
    assert_eq!(remaining(&[&two], now), [false, true, true]);
    assert_eq!(remaining(&[&two], now + 2 * UNCLAIMED_TIME), [false, true, false]);
    assert_eq!(remaining(&[], now), [false; 3]);
    assert_eq!(stored_bytes(&directory, "host"), 0);
}
