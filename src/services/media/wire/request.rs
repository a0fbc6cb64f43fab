//! The first message of a request, its parameters, and the priority that they give its objects.

use std::time::Duration;

use postroad_cluster::media::namespace::Namespace;
use postroad_core::collect::StableSort;

use super::{Message, REQUEST_BYTES_MAX, Reader, Writer, kind};

/// Keys of parameters and of a track's properties.
const RENDEZVOUS_TIMEOUT: u64 = 0x04;
const PUBLISHER_PRIORITY: u64 = 0x0e;
const SUBSCRIBER_PRIORITY: u64 = 0x20;
const GROUP_ORDER: u64 = 0x22;

/// The group order in which the newest comes first.
const DESCENDING: u8 = 2;

/// The type of a FETCH in draft 18 that names its track itself.
const STANDALONE: u64 = 1;

/// Namespace and name together, as the protocol has it.
const NAME_BYTES_MAX: usize = 4_096;

/// Keys with their values as they are encoded.
type Parameters<'a> = Vec<(u64, &'a [u8])>;

/// Each key has an encoding of its own, so that an unknown one hides all behind it.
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
        // The filter of locations, by its type.
        0x21 if draft > 18 => *[0, 1, 2, 3, 4, 0].get(reader.integer()? as usize)?,
        // Whether to forward, and whether with properties.
        0x10 | SUBSCRIBER_PRIORITY | GROUP_ORDER | 0x35 => return reader.take(1).map(drop),
        // A token, and filters.
        0x03 | 0x21 | 0x23 | 0x25..=0x29 => return reader.bytes().map(drop),
        _ => return None,
    };
    (0..integers).try_for_each(|_| reader.integer().map(drop))
}

/// A request. It may hold a token, so it is never printed.
#[derive(Clone)]
pub struct Request {
    /// One of [`kind`].
    pub kind: u64,
    /// Its id in the session that it came by.
    pub id: u64,
    /// Its namespace, or the prefix.
    pub namespace: Namespace,
    /// The name of its track, if it has one.
    pub track: Vec<u8>,
    /// Another number of that session: the alias in a PUBLISH, or the subscription that a FETCH joins.
    pub reference: Option<u64>,
    draft: u8,
    /// What is between the id and the reference.
    head: Vec<u8>,
    /// The range of a FETCH in draft 18.
    range: Vec<u8>,
    /// The parameters, and all behind them.
    tail: Vec<u8>,
}

impl Request {
    /// Nothing if the message is no valid request.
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

    /// The message with the numbers of another session.
    pub fn message(&self, id: u64, reference: Option<u64>) -> Message {
        let body = reference.into_iter().fold(Writer::default().integer(id).raw(&self.head), Writer::integer);
        body.raw(&self.range).raw(&self.tail).message(self.kind)
    }

    /// The subscription that it joins, if it is such a FETCH.
    pub fn joins(&self) -> Option<u64> {
        if self.kind == kind::FETCH { self.reference } else { None }
    }

    /// Takes over the parameters of a `REQUEST_UPDATE`, for the next relay. Nothing if they cannot be read.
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

    /// How long the subscriber wants to wait for a publisher that is not there yet; an hour at most.
    pub fn rendezvous_timeout(&self) -> Duration {
        let all = parameters(&mut Reader(&self.tail), self.draft).unwrap_or_default();
        let ms = all.iter().find(|(key, _)| *key == RENDEZVOUS_TIMEOUT).and_then(|(_, value)| Reader(value).integer());
        Duration::from_millis(ms.unwrap_or(0)).min(Duration::from_hours(1))
    }

    /// The priority that it asks for.
    pub fn priority(&self) -> Priority {
        let mut priority = Priority { subscriber: 128, publisher: 128, order: None };
        priority.read(Reader(&self.tail), self.draft);
        priority
    }
}

/// What decides the order in which streams are sent. Lower numbers come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    subscriber: u8,
    publisher: u8,
    order: Option<u8>,
}

impl Priority {
    /// Takes over what a later message of the request says.
    pub fn update(&mut self, message: &Message, draft: u8) {
        let mut reader = Reader(&message.body);
        let has_number = matches!(message.kind, kind::SUBSCRIBE_OK | kind::REQUEST_UPDATE);
        if message.kind == kind::REQUEST_OK || (has_number && reader.integer().is_some()) {
            self.read(reader, draft);
        }
    }

    /// Reads parameters, and the track's properties behind them, as far as they are understood.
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

    /// QUIC's priority of a stream, where higher comes first: the subscriber's, then the publisher's, then the order of
    /// groups. It is negative, so that control messages precede all objects.
    pub fn of_stream(self, publisher: Option<u8>, group: u64) -> i32 {
        let group = if self.order == Some(DESCENDING) { !group } else { group };
        let publisher = publisher.unwrap_or(self.publisher);
        !(i32::from(self.subscriber) << 23 | i32::from(publisher) << 15 | i32::from(group as u16 & 0x7fff))
    }
}
