//! Tests health-checked servers from an operator's perspective. Commands add, change and explain the servers, and
//! programs that know nothing about Postroad follow the route while one server fails.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    process::Stdio,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
};

/// Sends a request to the console and returns the status, the entity tag and the body.
fn get(console: SocketAddr, path: &str, known: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(console).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {console}\r\nIf-None-Match: {known}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default().to_owned();
    (head[9..12].parse().unwrap(), tag, body.to_owned())
}

/// Waits until a file contains exactly this text.
#[track_caller]
fn until_written(hosts: &Hosts, file: &str, expected: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let text = fs::read_to_string(hosts.path(file)).unwrap_or_default();
        if text == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{file} contains {text:?}, expected {expected:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn health_commands_configure_explain_and_track_servers_during_failure() {
    let mut hosts = Hosts::new(1);
    let console = ports::free_address();
    hosts.configure(0, &format!("[console]\nlisten = \"{console}\"\n"));
    hosts.init_cluster();
    let one = TcpListener::bind(ports::free_address()).unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let first = one.local_addr().unwrap();
    let second = other.local_addr().unwrap();

    // Nothing is configured yet, and wrong names and invalid settings are reported.
    assert_eq!(hosts.cli(0, "health").done()["servers"].as_array().map(Vec::len), Some(0));
    hosts.cli(0, "health explain web-1").failed(3, "SERVER_UNKNOWN");
    hosts.until(0, "health route list", |_| true);
    hosts.cli(0, "health route watch web --once").failed(3, "ROUTE_UNKNOWN");
    hosts.cli(0, "health server add web-1").failed(3, "SERVER_INVALID");
    hosts.cli(0, &format!("health server add web-1 --address {first} --path /x")).failed(3, "SERVER_INVALID");
    hosts.cli(0, "setting set health_probe_seconds 10").done();
    for name in ["health_probe_seconds", "health_knock_seconds"] {
        let shown = hosts.cli(0, &format!("setting show {name}")).done();
        assert!(shown["name"] == "health_knock_seconds" && shown["value"] == 10, "{shown}");
    }

    let added = hosts.cli(0, &format!("health server add web-1 --address {first} --on ams-1 --route web")).done();
    assert_eq!(added["spec"]["local"], first.to_string(), "the node should check its own service: {added}");
    hosts.cli(0, &format!("health server add web-1 --address {second}")).failed(3, "NAME_TAKEN");
    hosts.until(0, "health route show web", |route| route["servers"][0]["name"] == "web-1");
    let near = hosts.cli(0, "health route show wep").failed(3, "ROUTE_UNKNOWN");
    assert!(near.contains("did you mean web"), "{near}");

    // Any client can read the route over HTTP, and is notified of a change while it is long polling.
    let (status, tag, body) = get(console, "/api/health/routes/web", "");
    assert!(status == 200 && body.contains(&first.to_string()), "{status} {body}");
    assert_eq!(get(console, "/api/health/routes/web", &tag).0, 304);
    assert_eq!(get(console, "/api/health/servers", "").0, 403, "only routes should be exposed to clients");
    let waiting = std::thread::spawn(move || {
        let began = Instant::now();
        (get(console, "/api/health/routes/web?wait=30", &tag), began.elapsed())
    });

    // A program can receive the list as a file and through its own command.
    let line = [
        "health",
        "route",
        "watch",
        "web",
        "--file",
        &hosts.path("list").display().to_string(),
        "--template",
        "server {address};",
        "--exec",
        &format!("cat > {}", hosts.path("seen").display()),
    ];
    let watch = hosts.command(0, &line).stdout(Stdio::piped()).spawn().unwrap();
    hosts.nodes.push(Some(watch));
    until_written(&hosts, "seen", &format!("server {first};\n"));
    hosts.cli(0, &format!("health server add web-2 --address {second} --route web")).done();
    until_written(&hosts, "seen", &format!("server {first};\nserver {second};\n"));
    until_written(&hosts, "list", &format!("server {first};\nserver {second};\n"));
    let ((status, _, body), took) = waiting.join().unwrap();
    assert!(status == 200 && body.contains(&second.to_string()), "{status} {body}");
    assert!(took < Duration::from_secs(25), "the request should return on the change, before its timeout: {took:?}");

    // The service stops, and its own node reports that.
    hosts.until(0, "health explain web-1", |shown| shown["server"]["witnesses"]["ams-1"]["took_ms"].is_u64());
    hosts.until(0, "health explain web-1", |shown| {
        shown["server"]["host"]["figures"]["memory_bytes"].as_u64() > Some(0)
    });
    drop(one);
    hosts.until(0, "health explain web-1", |shown| shown["server"]["witnesses"]["ams-1"]["error"].is_string());
    hosts.until(0, "health", |page| page["servers"][0]["state"] == "unavailable");
    until_written(&hosts, "seen", &format!("server {second};\n"));
    let events = hosts.cli(0, "health events").done();
    assert_eq!(
        (&events["events"][0]["server"], &events["events"][0]["verdict"]),
        (&"web-1".into(), &"unavailable".into())
    );
    hosts.until(0, "status", |status| status["health"]["by_verdict"]["unavailable"] == 1);

    // Clients get the best available server and never an empty list, even after the route is removed.
    hosts.cli(0, "health server remove web-2").failed(3, "NOT_CONFIRMED");
    hosts.cli(0, "health server remove web-2 --yes").done();
    until_written(&hosts, "seen", &format!("server {first};\n"));
    let message = "route web has no working server: web-1 is unavailable";
    hosts.until(0, "status", |status| status["severity"] == "failing" && status["problems"][0]["message"] == message);
    hosts.cli(0, "health server set web-1 --no-route web").done();
    hosts.until(0, "health route list", |routes| routes["routes"].as_object().is_some_and(serde_json::Map::is_empty));
    std::thread::sleep(Duration::from_secs(1));
    until_written(&hosts, "list", &format!("server {first};\n"));
    // The server now refers to a different service and node, so its old verdict is cleared.
    hosts.cli(0, &format!("health server set web-1 --address {second} --on=")).done();
    hosts.until(0, "health", |page| page["servers"][0]["state"] == "ok");
}
