//! Records every state that the program's files have been in, so that copies can be checked against it.

use std::{collections::BTreeMap, io};

use postroad_cluster::workload::{backup::contents::RootSize, data::DataRoot};
use postroad_copier::files::Kind;
use tokio::time::Instant;

use super::{
    content::Content,
    disk::{Details, Disk, Id},
};

/// The index of a root, and a path in it.
type Path = (usize, Vec<u8>);

/// Everything about the data that a copy must preserve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image(BTreeMap<Path, Entry>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    kind: Kind,
    content: Content,
    details: Details,
    /// The first other hard link to the same regular file. A copy recreates each name of a symbolic link or FIFO
    /// separately.
    same_as: Option<Vec<u8>>,
}

#[derive(Debug)]
struct RecordedState {
    image: Image,
    /// The contents that each file will have once its in-flight asynchronous write lands. A killed program cannot know
    /// which writes have landed, so a copy may include any of them.
    in_flight_contents: BTreeMap<Path, Content>,
    /// When the next state began.
    ended: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct History(Vec<RecordedState>);

impl Image {
    pub(super) fn of(disk: &Disk, roots: &[String]) -> Self {
        let mut image = BTreeMap::new();
        for (index, root) in roots.iter().enumerate() {
            let mut names: BTreeMap<Id, Vec<u8>> = BTreeMap::new();
            for (path, id) in disk.walk(root).into_iter().filter(|(_, id)| disk.inode(*id).kind != Kind::Socket) {
                let inode = disk.inode(id);
                let mode = if inode.kind == Kind::Symlink { 0 } else { inode.body.details.mode };
                let details = Details { mode, changed: 0, ..inode.body.details.clone() };
                let same_as = names.get(&id).filter(|_| inode.kind == Kind::File).cloned();
                names.entry(id).or_insert_with(|| path.clone());
                image.insert(
                    (index, path),
                    Entry { kind: inode.kind, content: inode.body.content.clone(), details, same_as },
                );
            }
        }
        Self(image)
    }

    /// Creates these files in roots that do not exist yet.
    pub(super) fn write(&self, disk: &mut Disk, roots: &[String]) -> io::Result<()> {
        for ((root, path), entry) in self.0.iter().filter(|(_, entry)| entry.same_as.is_none()) {
            let id = disk.create(&roots[*root], path, entry.kind, b"")?;
            disk.edit(id).body.content.clone_from(&entry.content);
        }
        for ((root, path), entry) in &self.0 {
            if let Some(first) = &entry.same_as {
                disk.link(&roots[*root], first, path)?;
            }
        }
        // Restore the metadata last, because creating entries changed the directories' timestamps.
        for ((root, path), entry) in &self.0 {
            let id = disk.find(&roots[*root], path)?;
            disk.edit(id).body.details.clone_from(&entry.details);
        }
        Ok(())
    }

    /// The sizes that a host reports with a backup of these files.
    pub(super) fn sizes(&self, roots: &[DataRoot]) -> Vec<RootSize> {
        let mut sizes: Vec<RootSize> = roots.iter().cloned().map(RootSize::empty).collect();
        for ((root, path), entry) in self.0.iter().filter(|(_, entry)| entry.kind != Kind::Directory) {
            sizes[*root].add_file(&String::from_utf8_lossy(path), entry.content.size);
        }
        sizes
    }

    /// Whether it has nothing but empty roots.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|((_, path), entry)| path.is_empty() && entry.content.size == 0)
    }

    fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Path> {
        let changed = self.0.iter().filter(|(path, entry)| other.0.get(*path) != Some(*entry)).map(|(path, _)| path);
        changed.chain(other.0.keys().filter(|path| !self.0.contains_key(*path)))
    }

    /// Describes the first few paths that differ from `expected`.
    #[must_use]
    pub fn difference(&self, expected: &Self) -> String {
        let line = |path: &Path| {
            let has = self.0.get(path);
            let wanted = expected.0.get(path);
            format!("{}:{} is {has:?}, not {wanted:?}", path.0, path.1.escape_ascii())
        };
        self.differing(expected).take(3).map(line).collect::<Vec<_>>().join("; ")
    }
}

impl RecordedState {
    fn shows(&self, image: &Image) -> bool {
        let is_same = |((path, entry), (own_path, own)): ((&Path, &Entry), (&Path, &Entry))| {
            let has_completed =
                || self.in_flight_contents.get(path) == Some(&entry.content) && entry.details == own.details;
            path == own_path && (entry == own || has_completed())
        };
        image.0.len() == self.image.0.len() && image.0.iter().zip(&self.image.0).all(is_same)
    }
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, image: Image, in_flight_contents: BTreeMap<Path, Content>) {
        if let Some(last) = self.0.last_mut() {
            last.ended = Some(Instant::now());
        }
        self.0.push(RecordedState { image, in_flight_contents, ended: None });
    }

    /// Returns when the files last matched `image`, or else how it differs from the closest state.
    pub(super) fn find(&self, image: &Image) -> Result<Instant, String> {
        if let Some(moment) = self.0.iter().rev().find(|moment| moment.shows(image)) {
            return Ok(moment.ended.unwrap_or_else(Instant::now));
        }
        let nearest = self.0.iter().rev().min_by_key(|moment| image.differing(&moment.image).count());
        Err(nearest.map_or_else(|| "there was no data".to_owned(), |moment| image.difference(&moment.image)))
    }
}
