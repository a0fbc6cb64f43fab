//! Fuzzes Media over QUIC messages, which anyone can send. A forwarded message must keep its meaning, apart from the
//! numbers that the balancer rewrites.

use postroad_cluster::media::limits::DRAFTS;

use super::services::media::wire::{
    GoAway, Message, Owner, Reader, Request, Setup, StreamHeader, Writer, datagram_header, kind, with_owner,
};

/// The body of a SUBSCRIBE with a token and a priority.
const SUBSCRIBE: &[u8] = b"\x02\x02\x04live\x05final\x02hd\x02\x03\x03\x03\x00t\x1d\x07";

/// Valid message bodies, a complete message, and the start of a stream.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 8] = [
        SUBSCRIBE,
        b"\x02\x01\x01\x04live\x02hd\x01\x02\x81\x2c\x04\x01\x20\x07",
        b"\x06\x03\x02\x80\xc8\x1e\x09\x01\x02\x05\x01",
        b"\x04\x02\x08\x00\x01\x81\x2c\x01\x0e\x09\x14\x02",
        b"\x01\x02/x\x02\x03\x03\x00t\x01\x63",
        b"\x0amoqt://a/x\x87\xd0",
        b"\x05\x00\x08\x02\x83\xe9\x04late",
        b"\x14\x04\x81\x2c\x03\x09\x00\x01x",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

/// Parses the data as everything that a peer can send. Parsing it as a body avoids the length field, which few
/// mutations would leave valid.
pub fn run(data: &[u8]) {
    if let Some(message) = Message::read(&mut Reader(data)) {
        assert!(!message.reason().contains(char::is_control));
        assert_eq!(
            Message::read(&mut Reader(&message.encode().expect("a decoded message should fit when re-encoded"))),
            Some(message)
        );
    }
    if let Some(setup) = Setup::read(data) {
        assert!(setup.message("relay.example:443").encode().is_some());
    }
    for draft in DRAFTS {
        for kind in [kind::SUBSCRIBE, kind::FETCH, kind::PUBLISH, kind::PUBLISH_NAMESPACE] {
            request(&Writer(data.to_vec()).message(kind), draft);
        }
        update(&Writer(data.to_vec()).message(kind::REQUEST_UPDATE), draft);
        if let Some(away) = GoAway::read(data) {
            assert!(away.server().is_none_or(|server| !server.contains(['/', '?', '@'])));
            assert_eq!(GoAway::read(&away.message(draft, 0).body), Some(away));
        }
    }
    objects(data);
}

fn request(message: &Message, draft: u8) {
    let Some(came) = Request::read(message, draft) else { return };
    assert!(came.message(u64::MAX, came.reference.and(Some(u64::MAX))).encode().is_some());
    let reference = came.reference.and(Some(9));
    let goes = Request::read(&came.message(8, reference), draft).expect("the value should round-trip");
    assert_eq!((goes.id, goes.reference, &goes.namespace, &goes.track), (8, reference, &came.namespace, &came.track));
    assert_eq!((goes.priority(), goes.rendezvous_timeout()), (came.priority(), came.rendezvous_timeout()));
}

fn update(message: &Message, draft: u8) {
    let first = Writer(SUBSCRIBE.to_vec()).message(kind::SUBSCRIBE);
    let mut request = Request::read(&first, draft).expect("the request should be valid");
    let mut priority = request.priority();
    priority.update(message, draft);
    assert!(priority.of_stream(None, message.number().unwrap_or(0)) < 0, "control messages should come first");
    let taken = request.update(message);
    let merged = request.message(2, None);
    assert!(taken.is_some() || merged == first, "an update should be atomic");
    assert_eq!((request.update(message), request.message(2, None)), (taken, merged), "an update should be idempotent");
}

fn objects(data: &[u8]) {
    let passed = with_owner(data, 300).unwrap_or_default();
    let mut came = Reader(data);
    let mut goes = Reader(&passed);
    if let Some(StreamHeader::Objects { subgroup, priority, .. }) = StreamHeader::read(&mut came) {
        let owner = if subgroup.is_some() { Owner::Track(300) } else { Owner::Fetch(300) };
        assert_eq!(StreamHeader::read(&mut goes), Some(StreamHeader::Objects { owner, subgroup, priority }));
        assert_eq!(goes.0, came.0);
    }
    assert_eq!(datagram_header(&passed), datagram_header(data).map(|(_, group)| (Owner::Track(300), group)));
}
