//! The demo's only track, and the wire format of its objects, with one stream per group.

use std::sync::Mutex;

use bytes::Bytes;
use postroad_runtime::locks::lock;
use postroad_services::media::{
    session::{Receiver, Sender, Session, StreamError},
    wire::{Reader, StreamHeader, Writer},
};
use tokio::sync::broadcast;

/// The fields of its namespace.
pub(super) const NAMESPACE: [&str; 2] = ["demo", "test-card"];
pub(super) const NAME: &str = "video";

/// The maximum number of objects in a group, and how many objects a subscriber may lag behind.
const OBJECTS_MAX: usize = 256;
/// The type of a stream with a whole group, from its first object to its last, at the track's priority.
const WHOLE_GROUP: u64 = 0x78;
/// The bit of that type which says that objects have properties.
const HAS_PROPERTIES: u64 = 0x01;

/// The position of an object in its track.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub group: u64,
    /// The object's number within its group.
    pub object: u64,
}

impl Location {
    /// Returns the location of a frame, given the number of frames per group.
    pub const fn of_frame(frame: u64, per_group: u64) -> Self {
        Self { group: frame / per_group, object: frame % per_group }
    }

    fn follows(self, last: Option<Self>) -> bool {
        match last {
            Some(last) if self.group <= last.group => self == Self { object: last.object + 1, ..last },
            _ => self.object == 0,
        }
    }
}

/// A live track. A new subscriber gets the current group from its start, as a decoder would require.
#[derive(Debug)]
pub struct Track {
    group: Mutex<Vec<(Location, Bytes)>>,
    live: broadcast::Sender<(Location, Bytes)>,
}

impl Default for Track {
    fn default() -> Self {
        Self { group: Mutex::default(), live: broadcast::Sender::new(OBJECTS_MAX) }
    }
}

impl Track {
    /// Adds an object if it continues the current group or starts a later group.
    pub fn push(&self, location: Location, payload: Bytes) {
        let mut group = lock(&self.group);
        if location.follows(group.last().map(|(last, _)| *last)) && location.object < OBJECTS_MAX as u64 {
            group.truncate(location.object as usize);
            group.push((location, payload.clone()));
            let _ = self.live.send((location, payload));
        }
    }

    /// Returns the newest object, or `None` while the track has no publisher.
    pub fn newest(&self) -> Option<Location> {
        lock(&self.group).last().map(|(location, _)| *location)
    }

    /// Clears the track after its publisher has left.
    pub(super) fn clear(&self) {
        lock(&self.group).clear();
    }

    /// Sends the track to a subscriber until the session ends.
    pub(super) async fn send(&self, session: &Session, alias: u64) {
        let (mut present, mut live) = {
            let group = lock(&self.group);
            (group.clone().into_iter(), self.live.subscribe())
        };
        let mut stream = None;
        while !session.is_closed() {
            let next = if let Some(object) = present.next() { Ok(object) } else { live.recv().await };
            // A subscriber that is too slow, or has cancelled a group, continues with the next group.
            stream = match next {
                Ok((location, payload)) => send_object(session, alias, stream, location, payload).await,
                Err(_) => None,
            };
        }
    }
}

/// Returns the stream for the rest of the object's group.
async fn send_object(
    session: &Session,
    alias: u64,
    mut stream: Option<Sender>,
    location: Location,
    payload: Bytes,
) -> Option<Sender> {
    let mut header = Writer::default();
    if location.object == 0 {
        if let Some(previous) = &mut stream {
            previous.finish();
        }
        stream = session.open_uni(0).await.ok();
        header = header.integer(WHOLE_GROUP).integer(alias).integer(location.group);
    }
    let header = header.integer(0).integer(payload.len() as u64);
    stream.as_mut()?.write(&mut [header.0.into(), payload]).await.ok()?;
    stream
}

/// Reads a unidirectional stream to its end, and passes any objects to `on_object`.
pub(super) async fn receive(mut stream: Receiver, on_object: impl Fn(Location, Bytes)) -> Result<(), StreamError> {
    let header = stream.read(|reader| Reader(reader.0).integer().zip(StreamHeader::read(reader))).await?;
    let Some((flags, StreamHeader::Objects { subgroup: Some(subgroup), .. })) = header else {
        stream.ignore().await;
        return Ok(());
    };
    let mut next = 0u64;
    while let Some((skipped, payload)) = stream.read(|reader| read_object(reader, flags)).await? {
        let object = next.saturating_add(skipped);
        next = object.saturating_add(1);
        if !payload.is_empty() {
            on_object(Location { group: subgroup.group, object }, payload);
        }
    }
    Ok(())
}

/// Reads an object. Returns how many object numbers were skipped before it, and its payload.
fn read_object(reader: &mut Reader<'_>, flags: u64) -> Option<(u64, Bytes)> {
    let skipped = reader.integer()?;
    if flags & HAS_PROPERTIES != 0 {
        reader.bytes()?;
    }
    let payload = reader.bytes()?;
    if payload.is_empty() {
        let _status = reader.integer()?;
    }
    Some((skipped, Bytes::copy_from_slice(payload)))
}
