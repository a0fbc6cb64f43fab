//! Tests the wire format against bytes written by another implementation, aiomoqt 0.13.

use data_encoding::HEXLOWER;

use super::*;

const SUBSCRIBE_18: &str = "03001f 02 N T 050485dc0c01100701030305010102";
const SUBSCRIBE_22: &str = "03001e 02 N T 050485dc0c011007010205010102";
const SUBSCRIBE_PLAIN: &str = "030011 02 N T 00";

/// A delivery timeout of 200 ms, and the priority 9.
const UPDATE: &str = "020007 06 020280c81e09";

/// `N` is the namespace `live/final`, and `T` the track `hd`.
fn bytes(hex: &str) -> Vec<u8> {
    let hex = hex.replace('N', "02046c6976650566696e616c").replace('T', "026864").replace(' ', "");
    HEXLOWER.decode(hex.as_bytes()).unwrap()
}

/// Parses `bytes` with `read`, and checks that every shorter prefix is reported as incomplete.
fn read_whole<T>(bytes: &[u8], read: impl Fn(&mut Reader<'_>) -> Option<T>) -> T {
    assert!((0..bytes.len()).all(|length| read(&mut Reader(&bytes[..length])).is_none()), "{bytes:02x?}");
    read(&mut Reader(bytes)).unwrap()
}

fn message(hex: &str) -> Message {
    read_whole(&bytes(hex), Message::read)
}

fn request(hex: &str, draft: u8) -> Request {
    Request::read(&message(hex), draft).unwrap()
}

#[test]
fn varint_grows_one_byte_per_seven_bits() {
    let boundaries = (1..=8).flat_map(|length| [((1 << (7 * length)) - 1, length), (1 << (7 * length), length + 1)]);
    for (value, length) in boundaries.chain([(0, 1), (1 << 63, 9), (u64::MAX, 9)]) {
        let written = Writer::default().integer(value).0;
        assert_eq!((Reader(&written).integer(), written.len()), (Some(value), length));
        assert_eq!(Reader(&written[..length - 1]).integer(), None);
    }
    for (value, hex) in
        [(128, "8080"), (1 << 14, "c04000"), ((1 << 56) - 1, "feffffffffffffff"), (1 << 56, "ff0100000000000000")]
    {
        assert_eq!(Writer::default().integer(value).0, bytes(hex));
    }
    assert_eq!(Reader(&bytes("c00025")).integer(), Some(37), "a non-minimal encoding should be accepted");
}

#[test]
fn forwarding_a_request_rewrites_only_its_ids() {
    for (drafts, came, goes) in [
        (&[18][..], SUBSCRIBE_18, "030020 812c N T 050485dc0c01100701030305010102"),
        (&[22], SUBSCRIBE_22, "03001f 812c N T 050485dc0c011007010205010102"),
        (&[18], "16001b 02 01 N T 0102812c040220070201", "16001c 812c 01 N T 0102812c040220070201"),
        (&[18], "160009 02 02 04 010220070201", "16000c 812c 02 c04e20 010220070201"),
        (&[22], "16001c 02 N T 03200701040102812b030101", "16001d 812c N T 03200701040102812b030101"),
        (&[18, 22], "0d0011 02 N T 00", "0d0012 812c N T 00"),
        (&[18, 22], "1d0014 02 N T 04 000e09", "1d0017 812c N T c04e20 000e09"),
        (&[18, 22], "06000e 02 N 00", "06000f 812c N 00"),
        (&[18, 22], "50000e 02 N 00", "50000f 812c N 00"),
        (&[18, 22], "51000e 02 N 00", "51000f 812c N 00"),
    ] {
        for request in drafts.iter().map(|draft| request(came, *draft)) {
            let expected = if came.contains('N') { ("live/final", None) } else { ("", Some(4)) };
            assert_eq!((request.namespace.as_str(), request.joins()), expected, "{came}");
            assert_eq!(request.track == b"hd", came.contains('T'), "{came}");
            assert_eq!(request.message(request.id, request.reference), message(came));
            assert_eq!(request.message(300, request.reference.and(Some(20_000))).encode(), Some(bytes(goes)));
        }
    }
}

#[test]
fn rejects_requests_that_exceed_limits() {
    let is_read = |fields, field_bytes, tail_bytes| {
        let start = Writer::default().integer(0).integer(fields);
        let body = (0..fields).fold(start, |body, _| body.bytes("n".repeat(field_bytes)));
        Request::read(&body.bytes("t").raw(&vec![0; tail_bytes]).message(kind::SUBSCRIBE), 22).is_some()
    };
    assert!(is_read(32, 1, 1) && !is_read(33, 1, 1));
    assert!(is_read(1, 4_095, 1) && !is_read(1, 4_096, 1));
    assert!(!is_read(1, 0, 1) && !is_read(1, 1, REQUEST_BYTES_MAX));
    assert_eq!(Writer(vec![0; 1 << 16]).message(kind::SUBSCRIBE).encode(), None);
}

// The next relay must receive the viewer's current parameters.
#[test]
fn updates_are_merged_into_their_request() {
    for (draft, first, merged) in [
        (18, SUBSCRIBE_18, "030022 02 N T 060280c80285dc0c01100901030305010102"),
        (22, SUBSCRIBE_22, "030021 02 N T 060280c80285dc0c011009010205010102"),
    ] {
        let mut request = request(first, draft);
        let unknown = Writer(vec![8, 1, 0x7e, 0]).message(kind::REQUEST_UPDATE);
        let taken = [message(UPDATE), message(UPDATE), unknown].map(|update| request.update(&update).is_some());
        assert_eq!((taken, request.message(2, None)), ([true, true, false], message(merged)));
        assert_eq!(request.rendezvous_timeout(), Duration::from_millis(1_500));
    }
}

#[test]
fn streams_are_prioritized_by_subscriber_then_publisher_then_group() {
    for (draft, urgent) in [(18, SUBSCRIBE_18), (22, SUBSCRIBE_22)] {
        let [urgent, plain] = [urgent, SUBSCRIBE_PLAIN].map(|hex| request(hex, draft).priority());
        let mut updated = plain;
        let mut relay_response = plain;
        updated.update(&message(UPDATE), draft);
        // The track has the priority 9, and its newest group comes first.
        relay_response.update(&message("04000c 04 02080001812c01 0e091402"), draft);
        let order = [
            0,
            urgent.of_stream(Some(255), 2),
            urgent.of_stream(Some(255), 1),
            updated.of_stream(Some(0), 0),
            plain.of_stream(Some(8), 900),
            relay_response.of_stream(None, 2),
            relay_response.of_stream(None, 1),
            relay_response.of_stream(Some(10), 3),
            plain.of_stream(None, 1),
            plain.of_stream(None, 2),
        ];
        assert!(order.is_sorted_by(|one, next| one > next), "{order:?}");
    }
}

#[test]
fn generated_messages_match_reference_encoding() {
    let late = Message::error(error::TIMEOUT, Some(Duration::from_secs(1)), "late");
    assert_eq!((late.error_code(), late.reason().as_str()), (Some(error::TIMEOUT), "late"));
    let away = GoAway::read(&message("10000d 0a6d6f71743a2f2f612f78 87d0").body).unwrap();
    let setup = Setup::read(&message("af000010 01022f78 0363 010161 02056f74686572").body).unwrap();
    for (own, hex) in [
        (Message::ok(), "070001 00"),
        (late, "050008 02 83e9 046c617465"),
        (Message::redirect(b"moqt://a", "go"), "050010 34 01 02676f 086d6f71743a2f2f61 0000"),
        (Message::done(DONE_GOING_AWAY, "bye"), "0b000e 04 ff3fffffffffffffff 03627965"),
        (away.message(18, 6), "10000e 0a6d6f71743a2f2f612f78 87d0 06"),
        (away.message(22, 6), "10000d 0a6d6f71743a2f2f612f78 87d0"),
        (setup.message("b"), "af000011 01022f78 040162 0208706f7374726f6164"),
    ] {
        assert_eq!(own, message(hex));
    }
}

#[test]
fn goaway_yields_server_address_without_secrets() {
    for (url, server) in [
        ("moqt://a.example:4443/secret", Some("a.example:4443")),
        ("https://a.example?jwt=secret", Some("a.example:443")),
        ("https://[2001:db8::1]/", Some("[2001:db8::1]:443")),
        ("https://me:secret@a.example/", None),
        ("", None),
    ] {
        assert_eq!(GoAway { url: url.into(), ..GoAway::default() }.server().as_deref(), server, "{url}");
    }
}

#[test]
fn forwarding_streams_and_datagrams_rewrites_only_the_owner() {
    let track_header = |id, priority| StreamHeader::Objects {
        owner: Owner::Track(4),
        subgroup: Some(Subgroup { group: 300, id }),
        priority,
    };
    for (hex, header) in [
        ("10 04 812c 09", track_header(0, Some(9))),
        ("70 04 812c", track_header(0, None)),
        ("12 04 812c 09 07", track_header(7, Some(9))),
        ("72 04 812c 07", track_header(7, None)),
        ("14 04 812c 03 09", track_header(3, Some(9))),
        ("74 04 812c 03", track_header(3, None)),
        ("05 04", StreamHeader::Objects { owner: Owner::Fetch(4), subgroup: None, priority: None }),
    ] {
        assert_eq!(read_whole(&bytes(hex), StreamHeader::read), header);
        assert_eq!(with_owner(&bytes(hex), 20_000), Some(bytes(&hex.replace(" 04", " c04e20"))));
    }
    assert_eq!(read_whole(&bytes("af00"), StreamHeader::read), StreamHeader::Control);
    assert_eq!(datagram_header(&bytes("00 04 812c 010978")), Some((Owner::Track(4), 300)));
    // Padding.
    assert_eq!(read_whole(&bytes("f0132b3e28"), StreamHeader::read), StreamHeader::Other);
    assert_eq!(datagram_header(&bytes("f0132b3e29 0000")), None);
}
