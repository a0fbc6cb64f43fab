//! Parses and rewrites the first message of a request, including its parameters and the priority that they give its
//! objects.

use std::time::Duration;

use postroad_cluster::media::namespace::Namespace;
use postroad_core::collect::StableSort;

use super::{Message, REQUEST_BYTES_MAX, Reader, Writer, kind};

/// The keys of parameters and track properties.
const RENDEZVOUS_TIMEOUT: u64 = 0x04;
const PUBLISHER_PRIORITY: u64 = 0x0e;
const SUBSCRIBER_PRIORITY: u64 = 0x20;
const GROUP_ORDER: u64 = 0x22;

/// The group order in which the newest comes first.
const DESCENDING: u8 = 2;

/// The draft 18 FETCH type that names its own track.
const STANDALONE: u64 = 1;

/// The protocol's limit on the combined size of the namespace and the track name.
const NAME_BYTES_MAX: usize = 4_096;

/// Keys with their encoded values.
type Parameters<'a> = Vec<(u64, &'a [u8])>;

/// Parses the parameters. Each key has its own value encoding, so nothing after an unknown key can be parsed.
fn parameters<'a>(reader: &mut Reader<'a>, draft: u8) -> Option<Parameters<'a>> {
    let mut key = 0u64;
    let all = (0..reader.integer()?).map(|_| {
        key = key.checked_add(reader.integer()?)?;
        Some((key, reader.spanned(|reader| skip_value(reader, key, draft))?))
    });
    all.collect()
}

fn skip_value(reader: &mut Reader<'_>, key: u64, draft: u8) -> Option<()> {
    let integers = match key {
        // Timeouts, and the request for a new group.
        0x02 | RENDEZVOUS_TIMEOUT | 0x06 | 0x08 | 0x0a | 0x32 => 1,
        // The largest object.
        0x09 => 2,
        // The location filter, whose length depends on its type.
        0x21 if draft > 18 => *[0, 1, 2, 3, 4, 0].get(reader.integer()? as usize)?,
        // Whether to forward objects, and whether to include properties.
        0x10 | SUBSCRIBER_PRIORITY | GROUP_ORDER | 0x35 => return reader.take(1).map(drop),
        // A token, and filters.
        0x03 | 0x21 | 0x23 | 0x25..=0x29 => return reader.bytes().map(drop),
        _ => return None,
    };
    (0..integers).try_for_each(|_| reader.integer().map(drop))
}

/// A request. It may contain a token, so it is never printed.
#[derive(Clone)]
pub struct Request {
    /// One of [`kind`].
    pub kind: u64,
    /// Its id in the session that it arrived on.
    pub id: u64,
    /// Its namespace, or the prefix.
    pub namespace: Namespace,
    /// The name of its track, if it has one.
    pub track: Vec<u8>,
    /// A second id from that session: the alias in a PUBLISH, or the subscription that a FETCH joins.
    pub reference: Option<u64>,
    draft: u8,
    /// The bytes between the id and the reference.
    head: Vec<u8>,
    /// The range of a FETCH in draft 18.
    range: Vec<u8>,
    /// The parameters and everything after them.
    tail: Vec<u8>,
}

impl Request {
    /// Parses a request. Returns `None` if the message is not a valid request.
    pub fn read(message: &Message, draft: u8) -> Option<Self> {
        let kind = message.kind;
        let has_track = match kind {
            _ if message.body.len() > REQUEST_BYTES_MAX => return None,
            kind::SUBSCRIBE | kind::FETCH | kind::TRACK_STATUS | kind::PUBLISH => true,
            kind::PUBLISH_NAMESPACE | kind::SUBSCRIBE_NAMESPACE | kind::SUBSCRIBE_TRACKS => false,
            _ => return None,
        };
        let mut reader = Reader(&message.body);
        let id = reader.integer()?;
        let behind_id = reader.0;
        let has_range = kind == kind::FETCH && draft == 18;
        let joins = has_range && reader.integer()? != STANDALONE;
        let fields = if joins { Vec::new() } else { reader.fields()? };
        let track = if has_track && !joins { reader.bytes()?.to_vec() } else { Vec::new() };
        let is_short = fields.iter().map(|field| field.len()).sum::<usize>() + track.len() <= NAME_BYTES_MAX;
        let namespace = Namespace::from_fields(&fields).ok()?;
        if !is_short {
            return None;
        }
        let head = behind_id[..behind_id.len() - reader.0.len()].to_vec();
        let reference = if joins || kind == kind::PUBLISH { Some(reader.integer()?) } else { None };
        let range_integers = if joins { 1 } else { 4 * usize::from(has_range) };
        let range = reader.spanned(|reader| (0..range_integers).try_for_each(|_| reader.integer().map(drop)))?.to_vec();
        Some(Self { kind, id, namespace, track, reference, draft, head, range, tail: reader.0.to_vec() })
    }

    /// Encodes the request with the ids of another session.
    pub fn message(&self, id: u64, reference: Option<u64>) -> Message {
        let body = reference.into_iter().fold(Writer::default().integer(id).raw(&self.head), Writer::integer);
        body.raw(&self.range).raw(&self.tail).message(self.kind)
    }

    /// Returns the subscription that the request joins, if it is a joining FETCH.
    pub fn joins(&self) -> Option<u64> {
        if self.kind == kind::FETCH { self.reference } else { None }
    }

    /// Merges the parameters of a `REQUEST_UPDATE` into the request, for use at the next relay. Returns `None` if they
    /// cannot be parsed.
    pub fn update(&mut self, update: &Message) -> Option<()> {
        let mut own = Reader(&self.tail);
        let mut update = Reader(&update.body);
        update.integer()?;
        let mut all = parameters(&mut own, self.draft)?;
        let newer = parameters(&mut update, self.draft)?;
        all.retain(|(key, _)| newer.binary_search_by_key(key, |(key, _)| *key).is_err());
        all.extend(newer);
        all.stable_sort_by_key(|(key, _)| *key);
        let mut tail = Writer::default().integer(all.len() as u64);
        let mut last = 0;
        for (key, value) in all {
            tail = tail.integer(key - last).raw(value);
            last = key;
        }
        self.tail = Some(tail.raw(own.0).0).filter(|tail| tail.len() <= REQUEST_BYTES_MAX)?;
        Some(())
    }

    /// Returns how long the subscriber is willing to wait for a publisher to appear, capped at one hour.
    pub fn rendezvous_timeout(&self) -> Duration {
        let all = parameters(&mut Reader(&self.tail), self.draft).unwrap_or_default();
        let ms = all.iter().find(|(key, _)| *key == RENDEZVOUS_TIMEOUT).and_then(|(_, value)| Reader(value).integer());
        Duration::from_millis(ms.unwrap_or(0)).min(Duration::from_hours(1))
    }

    /// Returns the requested priority.
    pub fn priority(&self) -> Priority {
        let mut priority = Priority { subscriber: 128, publisher: 128, order: None };
        priority.read(Reader(&self.tail), self.draft);
        priority
    }
}

/// The values that determine the order in which streams are sent. Lower numbers come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    subscriber: u8,
    publisher: u8,
    order: Option<u8>,
}

impl Priority {
    /// Applies the priority fields of a later message of the request.
    pub fn update(&mut self, message: &Message, draft: u8) {
        let mut reader = Reader(&message.body);
        let has_number = matches!(message.kind, kind::SUBSCRIBE_OK | kind::REQUEST_UPDATE);
        if message.kind == kind::REQUEST_OK || (has_number && reader.integer().is_some()) {
            self.read(reader, draft);
        }
    }

    /// Reads the parameters and the track properties after them, as far as they are understood.
    fn read(&mut self, mut reader: Reader<'_>, draft: u8) -> Option<()> {
        for parameter in parameters(&mut reader, draft)? {
            match parameter {
                (SUBSCRIBER_PRIORITY, &[priority]) => self.subscriber = priority,
                (GROUP_ORDER, &[order]) => self.order = Some(order),
                _ => {}
            }
        }
        for (key, value) in reader.pairs()? {
            match key {
                PUBLISHER_PRIORITY => self.publisher = Reader(value).integer()?.try_into().ok()?,
                GROUP_ORDER => self.order = self.order.or(value.first().copied()),
                _ => {}
            }
        }
        Some(())
    }

    /// Computes a stream's QUIC priority, in which higher values come first. It orders by subscriber priority, then
    /// publisher priority, then group order. The result is negative, so that control messages precede all objects.
    pub fn of_stream(self, publisher: Option<u8>, group: u64) -> i32 {
        let group = if self.order == Some(DESCENDING) { !group } else { group };
        let publisher = publisher.unwrap_or(self.publisher);
        !(i32::from(self.subscriber) << 23 | i32::from(publisher) << 15 | i32::from(group as u16 & 0x7fff))
    }
}
