//! Tests the HTTP ingress compared with nginx, in front of nginx, and behind HAProxy.

use std::{
    ffi::OsStr,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::ffi::OsStrExt as _,
    process::Command,
    thread,
    time::Duration,
};

use postroad_test_support::{
    acme::Process,
    hosts::WAIT_TIMEOUT,
    ports::free_port,
    programs,
    site::{CurlResponse, IngressSite, curl},
    wait::eventually,
};

/// Starts a server, passing a file with this configuration as its last argument, and waits until it listens.
fn start_server(site: &IngressSite, command: &[&str], config: &str, port: u16) -> Option<Process> {
    let program = programs::find(&command[..1])?.remove(0);
    let file = site.hosts.path("server.conf");
    fs::write(&file, config).unwrap();
    let process = Process(Command::new(program).args(&command[1..]).arg(file).spawn().unwrap());
    eventually("the server listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    Some(process)
}

/// Sends the bytes in chunks of size `step`.
fn send(port: u16, bytes: &[u8], step: usize) -> TcpStream {
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    tcp.set_nodelay(true).unwrap();
    for piece in bytes.chunks(step) {
        tcp.write_all(piece).unwrap();
        thread::sleep(Duration::from_millis(1));
    }
    tcp
}

fn get(target: &[u8]) -> Vec<u8> {
    [b"GET ", target, b" HTTP/1.1\r\nHost: a\r\n\r\n"].concat()
}

/// Decodes bytes in the same way as the replica does.
fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

#[test]
fn a_program_gets_the_same_requests_as_behind_nginx() {
    let Some(site) = IngressSite::start("") else { return };
    let replica = site.add("site", &["http://*"]);
    let nginx = free_port();
    let nginx_http2 = free_port();
    let folder = site.hosts.path("").display().to_string();
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {folder};"));
    let config = format!(
        "daemon off; master_process off; pid {folder}/nginx.pid; events {{}} http {{ access_log off; {} \
         gzip on; gzip_types text/plain; server {{ listen 127.0.0.1:{nginx}; listen 127.0.0.1:{nginx_http2} http2; \
         location / {{ proxy_pass http://127.0.0.1:{replica}; }} }} }}",
        temporary.concat()
    );
    let Some(_nginx) = start_server(&site, &["nginx", "-e", "stderr", "-c"], &config, nginx) else { return };

    for (port, http2_port) in [(nginx, nginx_http2), (site.plain, site.plain)] {
        every_visible_byte_passes(port, http2_port);
        bodies_between_pipelined_requests_stay_bodies(port);
        paths_pass_however_http2_encodes_them(http2_port);
    }
    let secure = format!("https://127.0.0.1:{}/<?f={{\"a\":1}}", site.secure);
    for protocol in ["--http1.1", "--http2"] {
        assert_eq!(curl(&[protocol, "--globoff", &secure]).json()["path"], "/<?f={\"a\":1}");
    }
    for (target, passed) in [("/a/../<?>", "/%3C?>"), ("/<#/../b", "/<"), ("http://a/<?>", "/<?>")] {
        assert_eq!(CurlResponse::read(&mut site.send(1, get(target.as_bytes()))).json()["path"], passed);
    }
    for target in ["/<\tb", "/< b", "/?<#\rb", "/<\0", "/</../..", "http://a<b/"] {
        assert_eq!(CurlResponse::read(&mut site.send(1, get(target.as_bytes()))).status(), 400, "{target:?}");
    }

    site.hosts.cli(0, &format!("link add inner --from ams-1=http://inner.test --to ams-1=127.0.0.1:{nginx}")).done();
    let address = format!("http://127.0.0.1:{}/", site.plain);
    eventually("the application's own nginx compresses responses", || {
        curl(&["--compressed", "--header", "Host: inner.test", &address]).header("content-encoding") == ["gzip"]
    });
}

fn every_visible_byte_passes(port: u16, http2_port: u16) {
    // Python treats 0x85 and 0xa0 as whitespace.
    let visible: Vec<u8> = (b'!'..=0xff).filter(|byte| !b"#%?\x7f\x85\xa0".contains(byte)).collect();
    let all = [b"/", &visible[..], b"?%?", &visible, b"#x"].concat();
    let mut kept = send(port, b"", 1);
    for target in [&b"/?f={\"a\":1}"[..], b"/?a=x>1", b"/%3C<?%22\"", "/é?é".as_bytes(), b"/?", &all] {
        kept.write_all(&get(target)).unwrap();
        assert_eq!(CurlResponse::read(&mut kept).json()["path"], latin1(target), "port {port}");
        let mut command = Command::new("curl");
        command.args(["--silent", "--noproxy", "*", "--http2-prior-knowledge", "--request-target"]);
        let output = command.arg(OsStr::from_bytes(target)).arg(format!("127.0.0.1:{http2_port}")).output().unwrap();
        assert_eq!(CurlResponse(latin1(&output.stdout)).json()["path"], latin1(target), "port {http2_port}");
    }
    kept.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n").unwrap();
    assert_eq!(CurlResponse::read(&mut kept).status(), 200);
    kept.write_all(&get(b"/<")).unwrap();
    assert_eq!(CurlResponse::read(&mut kept).json()["path"], "/<", "after a declined upgrade");
}

fn bodies_between_pipelined_requests_stay_bodies(port: u16) {
    let body = "0\r\n\r\nGET /<inner> HTTP/1.1\r\nHost: a\r\n\r\n";
    let length = body.len();
    let requests = format!(
        "POST /<1 HTTP/1.1\r\nHost: a\r\ncontent-LENGTH:  0{length} \r\n\r\n{body}\r\n\
         POST /<2 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{length:x};a=\"b\"\r\n{body}\r\n0\r\nA: <\r\n\r\n\
         GET /<3 HTTP/1.1\nHost: a\n\n"
    );
    for step in [1, 7, requests.len()] {
        let mut tcp = send(port, requests.as_bytes(), step);
        for (path, body) in [("/<1", body), ("/<2", body), ("/<3", "")] {
            let output = CurlResponse::read(&mut tcp).json();
            assert!(output["path"] == path && output["beginning"] == body, "port {port}, step {step}: {output}");
        }
    }
}

fn paths_pass_however_http2_encodes_them(port: u16) {
    let mut tcp = send(port, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0", 5);
    let cases: [(&[u8], Option<&str>); 9] = [
        // The path and another field are added to the HPACK dynamic table. The path is then referenced as a whole
        // entry, and by name only.
        (b"\x44\x03/<1\x40\x01x\x01y", Some("/<1")),
        (b"\xbf\xbe", Some("/<1")),
        (b"\x7f\x00\x03/<2", Some("/<2")),
        (b"\xc0\xbf", Some("/<1")),
        (b"\x10\x05:path\x03/<3", Some("/<3")),
        (b"\x00\x84\xb9\x58\xd3\x3f\x03/<4", Some("/<4")),
        (b"\x85\x00\x0dpostroad-path\x02/x", Some("/index.html")),
        (b"\x04\x06/?<# x", None),
        (b"\x04\x07/?<#\r\nx", None),
    ];
    for ((fields, expected), stream) in cases.into_iter().zip((1..).step_by(2)) {
        // The first frame has padding, a priority, and the other pseudo-headers.
        let first = [0, 0, 13, 1, 0x29, 0, 0, 0, stream, 2, 0, 0, 0, 0, 9, 0x82, 0x86, 1, 1, b'a', 0, 0];
        let continuation = [0, 0, fields.len() as u8, 9, 4, 0, 0, 0, stream];
        tcp.write_all(&[&first[..], &continuation, fields].concat()).unwrap();
        let mut body = String::new();
        let mut head = [0; 9];
        while tcp.read_exact(&mut head).is_ok() {
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            tcp.read_exact(&mut payload).unwrap();
            let [_, _, _, kind, flags, _, _, _, answered] = head;
            if kind == 0 {
                body += &latin1(&payload);
            }
            if answered == stream && (kind == 3 || flags & 1 == 1) {
                break;
            }
        }
        assert_eq!(CurlResponse(body).json()["path"].as_str(), expected, "port {port}, stream {stream}");
    }
}

#[test]
fn entries_that_a_client_forged_before_a_trusted_proxy_are_removed() {
    let Some(site) = IngressSite::start("trusted_proxies = \"127.0.0.1\"") else { return };
    site.add("site", &["http://*"]);
    // This is what a proxy sends if it appends to the client's headers.
    let sent = "X-Forwarded-For: 6.6.6.6, 192.0.2.8\r\nForwarded: for=6.6.6.6, for=192.0.2.8\r\n\
                X-Forwarded-Proto: https, http\r\nTrue-Client-IP: 6.6.6.6\r\n";
    let response = CurlResponse::read(&mut site.send(1, format!("GET / HTTP/1.1\r\nHost: a\r\n{sent}\r\n")));
    let headers = &response.json()["headers"];
    assert!(!headers.to_string().contains("6.6.6.6"), "{headers}");
    assert!(
        headers["x-forwarded-for"] == "192.0.2.8, 127.0.0.1" && headers["x-forwarded-proto"] == "http",
        "{headers}"
    );
}

#[test]
fn only_trusted_proxies_can_set_client_address() {
    let Some(site) = IngressSite::start("proxy_protocol_from = \"127.0.0.9\"\nclient_requests_max = 2") else { return };
    site.add("site", &["http://*"]);
    for (version, client) in [("send-proxy", "127.0.0.21"), ("send-proxy-v2 proxy-v2-options crc32c", "127.0.0.22")] {
        for (scheme, ingress) in [("http", site.plain), ("https", site.secure)] {
            let port = free_port();
            let config = format!(
                "global\nmaxconn 20\nlisten front\nbind 127.0.0.1:{port}\ntimeout connect 1m\ntimeout client 1m\n\
                 timeout server 1m\nserver node 127.0.0.1:{ingress} source 127.0.0.9 {version}\n"
            );
            let Some(_haproxy) = start_server(&site, &["haproxy", "-db", "-f"], &config, port) else { return };
            let address = format!("{scheme}://127.0.0.1:{port}/");
            let response = curl(&["--interface", client, "--header", "X-Forwarded-For: 192.0.2.66", &address]);
            assert_eq!(response.json()["headers"]["x-forwarded-for"], client, "{version}: {response:?}");
        }
        eventually("the log shows the client's address", || site.hosts.log(0).contains(client));
    }

    let ask = |source, header: &str| site.send(source, [header.as_bytes(), &get(b"/")].concat());
    for (header, client) in [
        ("PROXY TCP6 2001:db8::1 ::1 5 80\r\n", "2001:db8::1"),
        ("PROXY UNKNOWN\r\n", "127.0.0.9"),
        ("\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "127.0.0.9"),
    ] {
        assert_eq!(CurlResponse::read(&mut ask(9, header)).json()["headers"]["x-real-ip"], client);
        assert_eq!(CurlResponse::read(&mut ask(2, header)).status(), 400, "an untrusted sender should be rejected");
    }
    for header in ["", "PROXY TCP4 192.0.2.1\r\n", &format!("PROXY UNKNOWN {}\r\n", "x".repeat(100))] {
        assert!(ask(9, header).read_exact(&mut [0]).is_err(), "{header}");
    }
    eventually("the reason is logged", || site.hosts.log(0).contains("did not start with a PROXY header"));

    // A client may have two connections per allowed request, regardless of the other clients behind the same load
    // balancer. Its fifth connection replaces its own oldest connection.
    let mut open = Vec::new();
    for client in [2, 1, 1, 1, 1, 1] {
        let mut tcp = ask(9, &format!("PROXY TCP4 192.0.2.{client} 127.0.0.1 5 80\r\n"));
        assert_eq!(CurlResponse::read(&mut tcp).status(), 200, "connection {}", open.len());
        open.push(tcp);
    }
    assert_eq!(open.remove(1).read(&mut [0]).unwrap(), 0, "the client's oldest connection should be closed");
    for tcp in &mut open {
        tcp.write_all(&get(b"/")).unwrap();
        assert_eq!(CurlResponse::read(tcp).status(), 200);
    }
}
