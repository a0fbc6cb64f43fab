//! Tests serving routes over DNS. The zone's responses are checked against a table, and the server is queried with
//! `dig`.

use std::{
    net::{IpAddr, SocketAddr},
    process::Command,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Edns, Message, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RecordType},
};
use postroad::health::dns::{
    DnsServer, Routes,
    zone::{Room, Server, Zone},
};
use postroad_cluster::health::route::RouteServer;
use postroad_test_support::{hosts, ports, programs, wait::eventually};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream, UdpSocket},
};

fn zone() -> Zone {
    let mut zone = Zone::new("fleet.example").unwrap();
    let server = |addresses: &[&str], port, marked| Server {
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        port,
        marked,
    };
    zone.own = vec!["192.0.2.53".parse().unwrap()];
    zone.servers = [
        ("web-1".parse().unwrap(), server(&["192.0.2.1"], 443, false)),
        ("web-2".parse().unwrap(), server(&["192.0.2.2", "2001:db8::2"], 8443, true)),
        ("new".parse().unwrap(), server(&[], 443, false)),
    ]
    .into();
    let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect::<Vec<_>>();
    zone.routes =
        [("shop".parse().unwrap(), names(&["web-1", "web-2"])), ("soon".parse().unwrap(), names(&["new"]))].into();
    zone
}

fn request(name: &str, wanted: RecordType) -> Message {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), wanted));
    request
}

fn answered(zone: &Zone, request: &Message, size_limit: Room) -> Message {
    Message::from_vec(&zone.answer(&request.to_vec().unwrap(), size_limit).unwrap()).unwrap()
}

#[test]
fn zone_serves_records_for_routes_and_servers() {
    use RecordType::{A, AAAA, ANY, NS, SOA, SRV, TXT};
    use ResponseCode::{NXDomain, NoError, Refused, ServFail};
    const AUTHORITY: &str = "fleet.example. hostmaster.fleet.example. 1 3600 600 86400 5";
    let cases: &[(&str, RecordType, ResponseCode, &[&str])] = &[
        ("shop.fleet.example.", A, NoError, &["192.0.2.1", "192.0.2.2"]),
        ("SHOP.Fleet.Example.", A, NoError, &["192.0.2.1", "192.0.2.2"]),
        ("shop.fleet.example.", AAAA, NoError, &["2001:db8::2"]),
        ("shop.fleet.example.", ANY, NoError, &["192.0.2.1", "192.0.2.2", "2001:db8::2"]),
        ("shop.fleet.example.", TXT, NoError, &[]),
        ("web-2.fleet.example.", A, NoError, &["192.0.2.2"]),
        ("web-1.fleet.example.", AAAA, NoError, &[]),
        (
            "_shop._tcp.fleet.example.",
            SRV,
            NoError,
            &["0 10 443 web-1.fleet.example.", "0 1 8443 web-2.fleet.example."],
        ),
        ("_shop._tcp.fleet.example.", A, NoError, &[]),
        ("_tcp.fleet.example.", SRV, NoError, &[]),
        ("fleet.example.", SOA, NoError, &[AUTHORITY]),
        ("fleet.example.", NS, NoError, &["fleet.example."]),
        ("fleet.example.", A, NoError, &["192.0.2.53"]),
        ("none.fleet.example.", A, NXDomain, &[]),
        ("_none._tcp.fleet.example.", SRV, NXDomain, &[]),
        ("shop._tcp.fleet.example.", SRV, NXDomain, &[]),
        ("a.shop.fleet.example.", A, NXDomain, &[]),
        // The name of this route's server has not been resolved yet, and resolvers must not cache a negative response.
        ("soon.fleet.example.", A, ServFail, &[]),
        ("example.", SOA, Refused, &[]),
        ("shop.fleet.example.org.", A, Refused, &[]),
    ];
    let zone = zone();
    for (name, wanted, code, records) in cases {
        let request = request(name, *wanted);
        let response = answered(&zone, &request, Room::Udp);
        let mut found: Vec<String> = response.answers.iter().map(|record| record.data.to_string()).collect();
        if *wanted == ANY {
            found.sort();
        }
        assert_eq!(found, *records, "{name} {wanted}");
        assert_eq!(response.metadata.response_code, *code, "{name} {wanted}");
        assert!(
            response.answers.iter().all(|record| record.ttl == 5 && record.name.eq_case(request.queries[0].name()))
        );
        assert_eq!((response.metadata.id, &response.queries), (request.metadata.id, &request.queries));
        let authorities: Vec<String> = response.authorities.iter().map(|record| record.data.to_string()).collect();
        let negative = records.is_empty() && matches!(code, NoError | NXDomain);
        assert_eq!(authorities, if negative { vec![AUTHORITY.to_owned()] } else { Vec::new() }, "{name} {wanted}");
    }
}

#[test]
fn address_records_omit_duplicate_and_unreachable_addresses() {
    let records = |zone: &Zone, name: &str| {
        let response = answered(zone, &request(&format!("{name}.fleet.example."), RecordType::A), Room::Udp);
        response.answers.iter().map(|record| record.data.to_string()).collect::<Vec<_>>()
    };
    let mut zone = zone();
    zone.unreached.insert("web-2".parse().unwrap());
    assert_eq!(records(&zone, "shop"), ["192.0.2.1"]);
    assert_eq!(records(&zone, "web-2"), ["192.0.2.2"]);
    zone.unreached.insert("web-1".parse().unwrap());
    assert_eq!(
        records(&zone, "shop"),
        ["192.0.2.1", "192.0.2.2"],
        "both servers should be returned when neither is reachable"
    );
    zone.servers.values_mut().for_each(|server| server.addresses = vec![[192, 0, 2, 1].into()]);
    assert_eq!(records(&zone, "shop"), ["192.0.2.1"]);

    for dnssec_ok in [false, true] {
        let mut asked = request("shop.fleet.example.", RecordType::A);
        let mut edns = Edns::new();
        edns.set_dnssec_ok(dnssec_ok);
        asked.set_edns(edns);
        assert_eq!(answered(&zone, &asked, Room::Udp).edns.unwrap().flags().dnssec_ok, dnssec_ok);
    }
}

#[tokio::test]
async fn closes_idle_connections_and_keeps_busy_ones() {
    let dns = DnsServer::start(ports::free_address(), "fleet.example", Vec::new).await.unwrap();
    let question = request("fleet.example.", RecordType::NS).to_vec().unwrap();
    let mut idle = TcpStream::connect(dns.address()).await.unwrap();
    let mut busy = TcpStream::connect(dns.address()).await.unwrap();
    let began = Instant::now();
    let mut responses_since = 0;
    while responses_since < 3 {
        busy.write_all(&[&(question.len() as u16).to_be_bytes()[..], &question].concat()).await.unwrap();
        let mut response = vec![0; busy.read_u16().await.unwrap().into()];
        busy.read_exact(&mut response).await.unwrap();
        let is_closed = tokio::time::timeout(Duration::from_millis(200), idle.read_u8()).await.is_ok();
        if is_closed {
            responses_since += 1;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(began.elapsed() < hosts::WAIT_TIMEOUT, "the idle connection was not closed");
    }
}

#[test]
fn rejects_messages_that_are_not_queries_for_zone() {
    let zone = zone();
    let good = request("shop.fleet.example.", RecordType::A);
    let changed = |change: fn(&mut Message)| {
        let mut request = good.clone();
        change(&mut request);
        answered(&zone, &request, Room::Udp).metadata.response_code
    };
    assert_eq!(changed(|_| {}), ResponseCode::NoError);
    assert_eq!(changed(|request| request.metadata.op_code = OpCode::Notify), ResponseCode::NotImp);
    assert_eq!(changed(|request| request.queries.clear()), ResponseCode::FormErr);
    assert_eq!(changed(|request| request.queries.push(request.queries[0].clone())), ResponseCode::FormErr);
    assert_eq!(
        changed(|request| {
            request.queries[0].set_query_type(RecordType::AXFR);
        }),
        ResponseCode::Refused
    );
    assert_eq!(
        changed(|request| {
            request.queries[0].set_query_class(DNSClass::CH);
        }),
        ResponseCode::Refused
    );
    let newer = changed(|request| {
        let mut edns = Edns::new();
        edns.set_version(1);
        request.set_edns(edns);
    });
    // Both codes have the same numeric value.
    assert!(matches!(newer, ResponseCode::BADVERS | ResponseCode::BADSIG), "{newer:?}");

    let bytes = good.to_vec().unwrap();
    let cut = Message::from_vec(&zone.answer(&bytes[..20], Room::Udp).unwrap()).unwrap();
    assert_eq!((cut.metadata.id, cut.metadata.response_code), (good.metadata.id, ResponseCode::FormErr));
    assert_eq!(zone.answer(&bytes[..11], Room::Udp), None);
    assert_eq!(zone.answer(&good.clone().into_response().to_vec().unwrap(), Room::Udp), None);
}

#[test]
fn responses_fit_client_buffer_or_are_truncated() {
    let mut zone = zone();
    let addresses: Vec<IpAddr> = (0..200).map(|number| [10, 0, 0, number].into()).collect();
    zone.servers.insert("web-1".parse().unwrap(), Server { addresses, port: 443, marked: false });
    let plain = request("web-1.fleet.example.", RecordType::A);
    let mut large = plain.clone();
    let mut edns = Edns::new();
    edns.set_max_payload(4_096);
    large.set_edns(edns);
    for (request, size_limit, bytes_max, complete) in [
        (&plain, Room::Udp, 512, false),
        (&large, Room::Udp, 1_232, false),
        (&plain, Room::Question, 60, false),
        (&plain, Room::Tcp, 65_535, true),
    ] {
        let bytes = zone.answer(&request.to_vec().unwrap(), size_limit).unwrap();
        let response = Message::from_vec(&bytes).unwrap();
        assert!(bytes.len() <= bytes_max, "{} bytes for {size_limit:?}", bytes.len());
        assert_eq!(
            (response.metadata.truncation, response.answers.len() == 200),
            (!complete, complete),
            "{size_limit:?}"
        );
        assert_eq!(response.edns.is_some(), request.edns.is_some());
    }
}

/// Queries the server with `dig` and returns its output.
fn dig(server: SocketAddr, arguments: &[&str]) -> Vec<String> {
    let mut dig = Command::new("dig");
    dig.args(["+short", "+tries=2", "+time=5", &format!("@{}", server.ip()), "-p", &server.port().to_string()]);
    let output = dig.args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

// A server that is removed from its routes no longer appears in responses.
#[tokio::test(flavor = "multi_thread")]
async fn responses_follow_route_changes() {
    if programs::find(&["dig"]).is_none() {
        return;
    }
    let server = |name: &str, address: &str| RouteServer {
        name: name.parse().unwrap(),
        address: address.to_owned(),
        marked: false,
        verdict: None,
        unreached: false,
        bad_addresses: Vec::new(),
    };
    let both = vec![server("web-1", "192.0.2.1:443"), server("web-2", "localhost:444")];
    let routes: Arc<Mutex<Routes>> = Arc::new(Mutex::new(vec![("shop".parse().unwrap(), both)]));
    let known = Arc::clone(&routes);
    let dns = DnsServer::start(ports::free_address(), "fleet.example", move || known.lock().unwrap().clone());
    let dns = dns.await.unwrap();
    let until = |arguments: &[&str], wanted: &[&str]| {
        let began = Instant::now();
        loop {
            let found = dig(dns.address(), arguments);
            if found == wanted {
                return;
            }
            assert!(began.elapsed() < Duration::from_secs(20), "{arguments:?}: {found:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    until(&["shop.fleet.example", "A"], &["192.0.2.1", "127.0.0.1"]);
    until(&["+tcp", "shop.fleet.example", "A"], &["192.0.2.1", "127.0.0.1"]);
    until(&["web-2.fleet.example", "A"], &["127.0.0.1"]);
    until(&["fleet.example", "A"], &["127.0.0.1"]);
    let services = ["0 10 443 web-1.fleet.example.", "0 10 444 web-2.fleet.example."];
    until(&["_shop._tcp.fleet.example", "SRV"], &services);
    routes.lock().unwrap()[0].1.remove(0);
    until(&["shop.fleet.example", "A"], &["127.0.0.1"]);
    until(&["web-1.fleet.example", "A"], &[]);
}

#[tokio::test]
async fn flood_from_one_network_does_not_starve_others() {
    let dns = DnsServer::start(ports::free_address(), "fleet.example", Vec::new).await.unwrap();
    let question = request("fleet.example.", RecordType::NS).to_vec().unwrap();
    // Sends `count` queries from one client, and counts the responses that are not truncated.
    let complete = async |from: &str, count: usize| {
        let socket = UdpSocket::bind((from, 0)).await.unwrap();
        let mut bytes = [0; 512];
        let mut complete = 0;
        for _ in 0..count {
            socket.send_to(&question, dns.address()).await.unwrap();
            let length = socket.recv(&mut bytes).await.unwrap();
            complete += usize::from(!Message::from_vec(&bytes[..length]).unwrap().metadata.truncation);
        }
        complete
    };
    let mut flood = 0;
    for _ in 0..10 {
        flood += complete("127.0.0.1", 200).await;
    }
    assert!((200..2_000).contains(&flood), "{flood} of 2000 queries were answered");
    assert_eq!(complete("127.0.1.1", 10).await, 10);

    let connect = async |from: [u8; 4]| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        let mut stream = socket.connect(dns.address()).await.unwrap();
        let length = (question.len() as u16).to_be_bytes();
        let _ = stream.write_all(&[&length[..], &question].concat()).await;
        let answered = stream.read_u16().await.is_ok();
        (stream, answered)
    };
    let mut clients = Vec::new();
    for index in 0..17 {
        let (client, answered) = connect([127, 0, 0, 1]).await;
        assert_eq!(answered, index < 16, "client {index}");
        clients.push(client);
    }
    assert!(connect([127, 0, 1, 1]).await.1);
}

#[test]
fn node_serves_its_zone() {
    if programs::find(&["dig"]).is_none() {
        return;
    }
    let mut hosts = hosts::Hosts::new(1);
    let unused = ports::free_address();
    let served_by = |names| {
        format!("[health]\ndns_listen = \"{unused}\"\ndns_zone = \"fleet.example\"\ndns_name_servers = \"{names}\"\n")
    };
    for wrong in ["ns1.fleet.example", "192.0.2.1", "a b"] {
        hosts.configure(0, &served_by(wrong));
        assert!(hosts.cli(0, "config check").failed(3, "HEALTH_DNS_INCOMPLETE").contains(wrong));
    }
    hosts.configure(0, &served_by("ns1.example., ns2.example"));
    hosts.init_cluster();
    // A node responds to `status` before it opens its other ports.
    eventually("the node listens for DNS", || std::net::TcpStream::connect(unused).is_ok());
    assert_eq!(dig(unused, &["fleet.example", "NS"]), ["ns1.example.", "ns2.example."]);
    assert!(dig(unused, &["+tcp", "fleet.example", "SOA"])[0].starts_with("ns1.example. "));
    let web = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    hosts
        .cli(
            0,
            &format!("health server add web-1 --address localhost:{} --route web", web.local_addr().unwrap().port()),
        )
        .done();
    eventually("the zone follows the routes", || dig(unused, &["web.fleet.example", "A"]) == ["127.0.0.1"]);
    hosts.until(0, "top --limit 100", |actors| actors.to_string().contains("\"node/dns\""));

    hosts.signal(0, rustix::process::Signal::TERM);
    hosts.configure(0, "[health]\ndns_zone = \"fleet.example\"\n");
    let output = hosts.command(0, &["node"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("HEALTH_DNS_INCOMPLETE"), "{text}");
}

#[test]
fn responder_that_cannot_listen_is_reported_to_the_cluster_and_retries() {
    let mut hosts = hosts::Hosts::new(2);
    let address = ports::free_address();
    let busy = std::net::UdpSocket::bind(address).unwrap();
    hosts.configure(1, &format!("[health]\ndns_listen = \"{address}\"\ndns_zone = \"fleet.example\"\n"));
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let is_reported = |status: &serde_json::Value| {
        let problems = status["problems"].to_string();
        problems.contains("web-1 does not answer DNS queries") && problems.contains("in use")
    };
    hosts.until(0, "status", is_reported);
    hosts.until(1, "status", is_reported);

    drop(busy);
    eventually("the node listens for DNS", || std::net::TcpStream::connect(address).is_ok());
    hosts.until(0, "status", |status| !is_reported(status));
    hosts.until(1, "status", |status| !is_reported(status) && status["process"]["warnings"][0].is_null());
}
