//! Tests the client side of the HTTP ingress: different ways of writing a request, protocols and limits.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    process::Command,
    thread,
    time::Duration,
};

use postroad_test_support::{
    programs,
    site::{CurlResponse, IngressSite, curl},
    wait::eventually,
};

/// Reads until the node closes the connection.
fn rest(mut tcp: TcpStream) -> CurlResponse {
    let mut text = String::new();
    tcp.read_to_string(&mut text).unwrap();
    CurlResponse(text)
}

#[test]
fn all_request_forms_reach_their_workload() {
    let long_timeouts = "idle_timeout_seconds = 600\nclient_timeout_seconds = 600\nredirect_port = 443";
    let Some(mut site) = programs::find(&["nghttp"]).and_then(|_| IngressSite::start(long_timeouts)) else { return };
    let other = site.add("other", &["http://*", "http://www.b.test"]);
    let shop = site.add("shop", &["http://a.test/shop", "http://*.b.test", "https://c.test"]);

    // These two connections stay idle long enough for the node to release their buffers. One of them pauses in the
    // middle of a request head.
    let mut idle = site.send(1, "GET /1 HTTP/1.1\r\nHost: a\r\n\r\n");
    let mut halfway = site.send(1, "GET /1 HTTP/1.1\r\nHost: a\r\n\r\nGET /2 HTTP/1.1\r\nHo");
    assert_eq!((CurlResponse::read(&mut idle).status(), CurlResponse::read(&mut halfway).status()), (200, 200));
    let pause = thread::spawn(|| thread::sleep(Duration::from_millis(2_300)));

    let plain = format!("http://127.0.0.1:{}", site.plain);
    let secure = format!("https://127.0.0.1:{}", site.secure);
    for (host, path, replica, passed_host, passed_path) in [
        ("a.test", "/%73hop?q=%73", shop, "a.test", "/shop?q=%73"),
        ("a.test", "//shop/a%2Fb//c", shop, "a.test", "/shop/a%2Fb//c"),
        ("a.test", "/./shop", shop, "a.test", "/shop"),
        ("A.test.:80", "/x/../shop", shop, "a.test:80", "/shop"),
        ("a.test", "/shop/../x", other, "a.test", "/x"),
        ("kim.b.test", "/", shop, "kim.b.test", "/"),
        ("www.b.test", "/", other, "www.b.test", "/"),
        ("a.kim.b.test", "/", other, "a.kim.b.test", "/"),
    ] {
        for (protocol, base) in [("--http1.1", &plain), ("--http2-prior-knowledge", &plain), ("--http2", &secure)] {
            let response = curl(&[protocol, "--header", &format!("Host: {host}"), &format!("{base}{path}")]);
            let output = response.json();
            let is_right = output["port"] == replica && output["path"] == passed_path;
            let headers = &output["headers"];
            assert!(
                is_right && headers["host"] == passed_host && headers["via"].is_null(),
                "{host}{path}: {response:?}"
            );
        }
    }

    for (request, status) in [
        ("GET / HTTP/1.1\r\n\r\n", 400),
        ("GET /a/..%2fshop HTTP/1.1\r\nHost: a.test\r\n\r\n", 400),
        ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
    ] {
        assert_eq!(CurlResponse::read(&mut site.send(1, request)).status(), status, "{request}");
    }
    let response = rest(site.send(1, "GET / HTTP/1.0\r\n\r\n"));
    assert_eq!(response.json()["headers"]["host"], "localhost", "{response:?}");
    assert_eq!(curl(&["--http1.0", &secure]).status(), 200);
    let response = curl(&["--header", "Host: c.test", &format!("{plain}/x?y")]);
    assert!(response.status() == 308 && response.0.contains("location: https://c.test/x?y\r\n"), "{response:?}");
    let response = rest(site.send(1, "GET /café?é HTTP/1.1\r\nHost: c.test\r\nConnection: close\r\n\r\n"));
    assert!(response.0.contains("location: https://c.test/café?é\r\n"), "{response:?}");
    let response = curl(&[&secure.replace("https", "http")]);
    assert!(response.status() == 400 && response.0.ends_with("this port needs https://\n"), "{response:?}");
    // The node only waits a few seconds for such a client, and an overloaded machine may take that long for one
    // response.
    eventually("a half-closed client gets its response", || {
        let tcp = site.send(1, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi");
        tcp.shutdown(Shutdown::Write).unwrap();
        rest(tcp).json()["bytes"] == 2
    });

    let with_trailers = "POST /trailers HTTP/1.1\r\nHost: a\r\nConnection: close, TE\r\nTE: trailers\r\n\
                         Trailer: X-Sum, X-Real-IP\r\nTransfer-Encoding: chunked\r\n\r\n\
                         2\r\nhi\r\n0\r\nX-Sum: 5\r\nX-Real-IP: 6.6.6.6\r\n\r\n";
    let response = rest(site.send(1, with_trailers));
    assert!(response.json()["trailers"] == "x-sum: 5" && response.0.ends_with("x-sum: 7\r\n\r\n"), "{response:?}");
    for base in [&plain, &secure] {
        let mut nghttp = Command::new("nghttp");
        nghttp.args(["--verbose", "--header", "te: trailers", &format!("{base}/trailers")]);
        let frames = String::from_utf8(nghttp.output().unwrap().stdout).unwrap();
        assert!(frames.contains(r#""te": "trailers""#) && frames.contains("x-sum: 7"), "{frames}");
    }

    pause.join().unwrap();
    for (tcp, more) in [(&mut idle, "GET /2 HTTP/1.1\r\nHost: a\r\n\r\n"), (&mut halfway, "st: a\r\n\r\n")] {
        tcp.write_all(more.as_bytes()).unwrap();
        assert_eq!(CurlResponse::read(tcp).json()["path"], "/2");
    }

    let set = site.hosts.cli(0, "workload set shop --from ams-1=http://a.test/shop/*");
    assert!(set.text.contains("no longer serves http://a.test/shop, http://*.b.test"), "{}", set.text);
    assert!(set.text.contains("* is not a wildcard in a path"), "{}", set.text);

    // Like libcurl between two requests, this client does not read, so it never acknowledges the GOAWAY.
    let _not_reading = site.get_over_http2("/");
    site.hosts.signal(0, rustix::process::Signal::TERM);
    assert!(!site.hosts.log(0).contains("aborting HTTP requests"), "{}", site.hosts.log(0));
}

#[test]
fn request_over_limit_gets_matching_status_code() {
    let limits = "trusted_proxies = \"127.0.0.1\"\nbody_bytes_max = 100\nheader_bytes_max = 2048\n\
                  client_requests_max = 2\nclient_timeout_seconds = 2";
    let Some(site) = IngressSite::start(limits) else { return };
    site.add("site", &["http://*"]);
    let request = |path: &str, more: &str| format!("POST {path} HTTP/1.1\r\nHost: a\r\n{more}\r\n");
    let ask = |source, request: String| CurlResponse::read(&mut site.send(source, request));

    let late_head = site.send(1, "GET / HTTP/1.1\r\nHo");
    let late_body = site.send(1, request("/", "Content-Length: 9\r\n") + "half");

    let full = "x".repeat(100);
    let chunked = "Transfer-Encoding: chunked\r\n";
    for (sent, status) in [
        (request("/", "Content-Length: 100\r\n") + &full, 200),
        (request("/", "Content-Length: 101\r\nExpect: 100-continue\r\n"), 413),
        (request("/", chunked) + &format!("64\r\n{full}\r\n0\r\n\r\n"), 200),
        (request("/", chunked) + &format!("64\r\n{full}\r\n1\r\nx\r\n0\r\n\r\n"), 413),
        (request("/", &format!("Cookie: {}\r\n", "x".repeat(1_900))), 200),
        (request("/", &format!("Cookie: {}\r\n", "x".repeat(2_100))), 431),
    ] {
        assert_eq!(ask(1, sent.clone()).status(), status, "{sent}");
    }
    let secure = format!("https://127.0.0.1:{}/", site.secure);
    // curl is still sending when the response arrives, and would discard the response if its stream were reset.
    let large = site.hosts.path("large");
    fs::write(&large, vec![0; 3 << 20]).unwrap();
    assert_eq!(curl(&["--http2", "--data-binary", &format!("@{}", large.display()), &secure]).status(), 413);
    assert_eq!(curl(&["--http2", "--cookie", &format!("a={}", "x".repeat(2_100)), &secure]).status(), 431);

    // 127.0.0.2 is a client, and 127.0.0.1 is a proxy that forwards its clients' addresses.
    let named = |client: &str| format!("X-Forwarded-For: {client}\r\n");
    let held = [(2, "192.0.2.1"), (2, "192.0.2.2"), (1, "192.0.2.3"), (1, "192.0.2.3:5000")];
    let held = held.iter().enumerate().map(|(number, (source, client))| {
        let tcp = site.send(*source, request(&format!("/hold-{number}"), &named(client)));
        let mark = site.hosts.path(&format!("hold-{number}"));
        eventually("the replica holds the request", || mark.exists());
        (tcp, mark)
    });
    let held: Vec<_> = held.collect();
    for (source, client, status) in [(2, "192.0.2.4", 429), (1, "192.0.2.3", 429), (1, "192.0.2.1", 200), (3, "", 200)]
    {
        let response = ask(source, request("/", &named(client)));
        assert_eq!((response.status(), response.0.contains("retry-after")), (status, status == 429), "{response:?}");
    }
    for (mut tcp, mark) in held {
        fs::remove_file(mark).unwrap();
        assert_eq!(CurlResponse::read(&mut tcp).status(), 200);
    }
    eventually("the client is below its limit again", || ask(2, request("/", "")).status() == 200);

    let _open: Vec<TcpStream> = (0..4).map(|_| site.send(4, "")).collect();
    assert_eq!(rest(site.send(4, request("/", ""))).status(), 429, "the fifth connection should be rejected");

    assert_eq!((rest(late_head).status(), rest(late_body).status()), (408, 408));
    eventually("the log shows the limit for each rejected request head", || {
        let log = site.hosts.log(0);
        log.contains("exceeds http.header_bytes_max")
            && log.contains("did not arrive within http.client_timeout_seconds")
    });
}
