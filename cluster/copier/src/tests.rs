//! Pins the bytes of every variant that the copier stores or sends, and the hashes that two hosts must agree on.

use std::{fmt::Write as _, time::Duration};

use postroad_core::{
    codec::{self, Message},
    time::WallTime,
};

use crate::{
    earlier::{
        EarlierCopy, Hold,
        notes::Notes,
        vault::{Catalog, CatalogPart, HalfRestored, Listed, Location},
    },
    error::Error,
    files::Stamp,
    index::Index,
    limits::BLOCK,
    operation::{Block, HOLE, Item, Key, ObservedStamp, Operation, Rename, Shape, UNKNOWN, hash, trimmed},
    record::{Finished, Generation, Role, State},
    roots::Identity,
    stored::Part,
    wire::{Accept, Commit, Fetch, Frame, Offer, refuse},
};

/// The bytes that this release writes, in the format of the fixture file.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add_bytes(&mut self, name: &str, bytes: &[u8]) {
        write!(self.0, "{name} ").unwrap();
        for byte in bytes {
            write!(self.0, "{byte:02x}").unwrap();
        }
        self.0.push('\n');
    }

    fn add<M: Message>(&mut self, name: &str, message: &M) {
        let bytes = codec::encode(message);
        let decoded: M = codec::decode(&bytes).unwrap();
        assert_eq!(codec::encode(&decoded), bytes, "{name}");
        self.add_bytes(name, &bytes);
    }
}

const FINISHED: Finished = Finished {
    generation: Generation { term: 7, counter: 300 },
    taken: WallTime(1_700_000_000_000),
    ends_move: Some(6),
    files: 11,
    bytes: 1 << 40,
    sent: 70_000,
    pause: Duration::from_millis(1_250),
    differences: 2,
};

fn operations() -> Vec<Operation> {
    let key = |path: &str| Key { root: 1, path: path.into() };
    let observed = ObservedStamp { stamp: Stamp { inode: 12, size: 13, modified: -14, changed: 15 }, until: Some(16) };
    let mut operations = vec![Operation::Remove(key("gone")), Operation::Cut(key("file"), 300)];
    for (path, shape) in [
        ("", Shape::Directory),
        ("file", Shape::File { size: 200_000 }),
        ("symlink", Shape::Symlink { target: b"/there".to_vec() }),
        ("fifo", Shape::Fifo),
        ("link", Shape::Link { first: b"file".to_vec() }),
    ] {
        let attributes = vec![(b"user.a".to_vec(), vec![0, 255])];
        let item = Item { shape, mode: 0o2750, user: 1_000, group: 33, modified: -5, attributes };
        operations.push(Operation::Put(key(path), Box::new(item), observed));
    }
    let block = Block { number: 2, hash: hash(trimmed(b"content\0\0")), offset: 300, length: 7 };
    operations.push(Operation::Blocks(
        key("file"),
        vec![Block::without_data(0, HOLE), Block::without_data(1, UNKNOWN), block],
    ));
    operations
}

fn add_files(lines: &mut Lines) {
    lines.add("record.standby", &State::new(3, 7, Role::Standby));
    lines.add("record.replaced", &State { is_damaged: true, ..State::new(3, 7, Role::Replaced) });
    let mut state = State::new(3, 7, Role::Owner { since: 5 });
    state.record.copy = Some(FINISHED);
    state.roots.insert("/srv/a".into(), Identity::Directory { inode: 12, born: 13 });
    state.roots.insert("/srv/b".into(), Identity::File);
    state.digests.insert("/srv/a".into(), [9; 16]);
    state.offered = Some(Finished { ends_move: None, ..FINISHED });
    state.counter = 301;
    state.is_applying = true;
    lines.add("record.owner", &state);
    lines.add("part.start", &Part::Start { roots: vec!["/srv/a".into()], epoch: -300 });
    lines.add("part.operations", &Part::Operations(operations()));
    lines.add("part.end", &Part::End);
}

fn add_frames(lines: &mut Lines) {
    let offer = Offer {
        workload: 3,
        term: 7,
        platform: "x86_64".into(),
        roots: vec![("/srv/a".into(), false)],
        digests: vec![[9; 16]],
        is_thorough: true,
    };
    let commit = Commit {
        finished: FINISHED,
        digests: vec![[9; 16]],
        age: Duration::from_millis(20),
        after_accept: Duration::from_secs(4),
    };
    lines.add("frame.alive", &Frame::Alive);
    lines.add("frame.offer", &Frame::Offer(offer));
    lines.add("frame.accept", &Frame::Accept(Accept { is_first: true, lists: false, differences: 2 }));
    lines.add("frame.operations", &Frame::Operations(operations()));
    lines.add("frame.listed", &Frame::Listed);
    lines.add("frame.expect", &Frame::Expect(vec![1, 300]));
    lines.add("frame.flush", &Frame::Flush);
    lines.add("frame.flushed", &Frame::Flushed);
    lines.add("frame.commit", &Frame::Commit(commit));
    lines.add("frame.done", &Frame::Done);
    lines.add("refusal.lost", &Frame::Refusal(Error::Lost("why".into())));
    lines.add("refusal.occupied", &Frame::Refusal(Error::Occupied("why".into())));
    lines.add("refusal.superseded", &Frame::Refusal(Error::Superseded(300)));
    lines.add("refusal.unsound", &Frame::Refusal(Error::Unsound("why".into())));
    lines.add("refusal.no_room", &Frame::Refusal(Error::NoRoom("why".into())));
    lines.add("refusal.pause_too_short", &Frame::Refusal(Error::PauseTooShort("why".into())));
    lines.add("refusal.failed", &Frame::Refusal(Error::Failed("why".into())));
}

#[tokio::test]
async fn released_format_encoding_is_stable() {
    let mut lines = Lines::default();
    add_files(&mut lines);
    add_frames(&mut lines);

    let mut stream = std::io::Cursor::new(Vec::new());
    refuse(&mut stream, &Error::Superseded(300)).await;
    lines.add_bytes("stream", stream.get_ref());

    let mut index = Index::default();
    for operation in operations() {
        index.apply(&operation);
    }
    lines.add_bytes("digests", index.digests(2).as_flattened());
    lines.add_bytes("block_size", &BLOCK.to_le_bytes());

    let (_comment, released) = include_str!("tests/format_1.txt").split_once('\n').unwrap();
    assert!(
        lines.0 == released,
        "a change of bytes needs a new FORMAT, and the current format must stay readable:\n{}",
        lines.0
    );
}

#[test]
fn operations_outside_a_root_or_file_bounds_are_invalid() {
    assert!(operations().iter().all(Operation::is_valid));
    let file = Key::top(0).child(b"file");
    let link = Item { shape: Shape::Symlink { target: b"/etc".to_vec() }, ..Item::link(Vec::new()) };
    for operation in [
        Operation::Remove(file.with(b"../other")),
        Operation::Cut(file.with(b"/etc/passwd"), 0),
        Operation::Put(Key::top(0), Box::new(link), ObservedStamp::default()),
        Operation::Put(file.clone(), Box::new(Item::link(b"../other".to_vec())), ObservedStamp::default()),
        Operation::Blocks(file.clone(), vec![Block::without_data(u64::MAX, HOLE)]),
        Operation::Blocks(file.clone(), vec![Block { length: u32::MAX, ..Block::without_data(0, HOLE) }]),
    ] {
        assert!(!operation.is_valid(), "{operation:?}");
    }
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for (number, hold) in (0_u64..).zip([None, Some(Hold::Deletion), Some(Hold::SetBack), Some(Hold::Restore)]) {
        let taken = WallTime(1_700_000_000_000 + number);
        let copy = EarlierCopy { taken, files: 11, bytes: 1 << 40, hold };
        catalog.copies.insert(taken, Listed { copy, is_self_contained: hold == Some(Hold::Restore) });
    }
    catalog.bases = vec![[9; 16]];
    catalog.half_restored = Some(HalfRestored { before: FINISHED.taken, roots: ["/srv/a".to_owned()].into() });
    catalog.restored = Some(300);
    catalog.set_back_since = Some(5);
    catalog.bytes = 70_000;
    catalog
}

#[test]
fn catalog_rename_and_restore_encodings_are_stable() {
    let mut lines = Lines::default();
    lines.add("catalog.empty", &CatalogPart::Start(Catalog::default()));
    lines.add("catalog.start", &CatalogPart::Start(catalog()));
    lines.add("catalog.blocks", &CatalogPart::Blocks(vec![([9; 16], Location { pack: 2, offset: 300, length: 7 })]));
    lines.add("catalog.end", &CatalogPart::End);
    let rename = Rename { to: Key { root: 1, path: b"new".to_vec() }, from: b"old".to_vec() };
    lines.add("part.renames", &Part::Renames(vec![rename]));
    let fetch = Fetch { workload: 3, term: 7, roots: vec!["/srv/a".into()], taken: FINISHED.taken };
    lines.add("frame.fetch", &Frame::Fetch(fetch));
    lines.add("frame.want", &Frame::Want(vec![[9; 16]]));
    lines.add("frame.counter", &Frame::Counter(300));

    // A catalog uses this hash to identify the generations that its copies depend on.
    let mut state = State::new(3, 7, Role::Standby);
    state.digests.insert("/srv/a".into(), [9; 16]);
    lines.add_bytes("content", &state.content());

    let (_comment, pinned) = include_str!("tests/format_1_added.txt").split_once('\n').unwrap();
    assert!(
        lines.0 == pinned,
        "a change of bytes needs a new FORMAT, and the current format must stay readable:\n{}",
        lines.0
    );
}

#[test]
fn notes_encoding_is_stable() {
    let notes = Notes {
        before_shrinkage: [WallTime(1), WallTime(2)].into(),
        dropped_for_space: Some(WallTime(3)),
        dropped_at_limit: Some(WallTime(4)),
        incomplete: [WallTime(5)].into(),
        incomplete_since: WallTime(6),
    };
    let mut lines = Lines::default();
    lines.add("notes", &notes);
    assert_eq!(lines.0, "notes 0102010201030104010506\n");
}
