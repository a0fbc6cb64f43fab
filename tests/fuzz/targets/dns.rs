//! Fuzzes DNS requests, which anyone can send. Each must get either no response, or one that is valid and fits the size
//! limit.

use hickory_proto::{
    op::{Edns, Message, MessageType, Query},
    rr::{Name, RecordType},
};

use super::services::health::dns::zone::{Room, Server, UDP_BYTES_MAX, Zone};

/// A zone with a route whose addresses do not fit in one packet.
fn zone() -> Zone {
    let mut zone = Zone::new("fleet.example").expect("the name should be valid");
    let names = (0..90_u8).map(|number| (number, format!("web-{number}").parse().expect("the name should be valid")));
    let server = |number| Server { addresses: vec![[192, 0, 2, number].into()], port: 443, marked: number > 80 };
    zone.servers = names.map(|(number, name)| (name, server(number))).collect();
    zone.routes.insert("shop".parse().expect("the name should be valid"), zone.servers.keys().cloned().collect());
    zone
}

/// Valid requests, some of them with options.
pub fn requests() -> Vec<Vec<u8>> {
    let names = ["shop.fleet.example.", "_shop._tcp.fleet.example.", "web-7.fleet.example.", "fleet.example.", "a.b."];
    let types = [RecordType::A, RecordType::AAAA, RecordType::SRV, RecordType::SOA, RecordType::ANY];
    let each = names.iter().flat_map(|name| types.iter().map(move |wanted| (name, *wanted)));
    let request = |(number, (name, wanted)): (usize, (&&str, RecordType))| {
        let mut request = Message::query();
        request.metadata.id = number as u16;
        request.add_query(Query::query(Name::from_ascii(name).expect("the name should be valid"), wanted));
        if number % 2 == 0 {
            let mut edns = Edns::new();
            edns.set_max_payload(4_096);
            request.set_edns(edns);
        }
        request.to_vec().expect("the message should be short")
    };
    each.enumerate().map(request).collect()
}

/// Responds to the data under each size limit.
pub fn run(data: &[u8]) {
    thread_local!(static ZONE: Zone = zone());
    for (size_limit, bytes_max) in [(Room::Udp, UDP_BYTES_MAX), (Room::Question, UDP_BYTES_MAX), (Room::Tcp, u16::MAX)]
    {
        let Some(response) = ZONE.with(|zone| zone.answer(data, size_limit)) else { continue };
        assert!(response.len() <= usize::from(bytes_max), "{} bytes for {size_limit:?}", response.len());
        assert_eq!(response[..2], data[..2], "the response should have the request's id");
        let read = Message::from_vec(&response).expect("the response should parse");
        assert_eq!(read.metadata.message_type, MessageType::Response);
        assert!(size_limit != Room::Question || read.answers.is_empty() && response.len() <= data.len() + 23);
    }
}
