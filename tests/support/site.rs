//! One node on loopback whose HTTP ingress routes to its own replicas, and clients that send raw HTTP.

use std::{
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt as _,
    process::Command,
};

use data_encoding::BASE64;
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports, programs,
};

pub use crate::deprecated::in_site::*;

/// A web server that responds with its port and the request that it received, unless the path selects another behavior.
const SERVER: &str = r"#!/usr/bin/python3
import base64, hashlib, http.server, json, os, time
class Replica(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    disable_nagle_algorithm = True
    def content(self) -> tuple[bytes, str]:
        if self.headers.get('Transfer-Encoding') != 'chunked':
            return self.rfile.read(int(self.headers.get('Content-Length', 0))), ''
        body, trailers = b'', ''
        while length := int(self.rfile.readline(), 16):
            body += self.rfile.read(length + 2)[:-2]
        while line := self.rfile.readline().strip():
            trailers += line.decode().lower()
        return body, trailers
    def head(self, status: int, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
    def websocket(self) -> None:
        key = self.headers['Sec-WebSocket-Key'] + '258EAFA5-E914-47DA-95CA-C5AB0DC85B11'
        accept = base64.b64encode(hashlib.sha1(key.encode()).digest()).decode()
        self.head(101, ('Connection', 'upgrade'), ('Upgrade', 'websocket'), ('Sec-WebSocket-Accept', accept))
        length, mask = self.rfile.read(2)[1] & 127, self.rfile.read(4)
        text = bytes(byte ^ mask[at % 4] for at, byte in enumerate(self.rfile.read(length)))
        text += b' with ' + self.headers['Cookie'].encode()
        self.wfile.write(bytes([0x81, len(text)]) + text)
        self.rfile.read(2)
        self.close_connection = True
    def answer(self) -> None:
        body, trailers = self.content()
        if self.headers.get('Upgrade'):
            return self.websocket()
        if self.path == '/endless':
            self.head(200)
            while True:
                self.wfile.write(bytes(1 << 16))
        if self.path.startswith('/hold'):
            open('DIR' + self.path, 'w').close()
            while os.path.exists('DIR' + self.path):
                time.sleep(0.05)
        headers = {name.lower(): value for name, value in self.headers.items()}
        text = json.dumps({'port': self.server.server_port, 'path': self.requestline.split()[1], 'headers': headers,
                           'bytes': len(body), 'beginning': body[:64].decode('latin-1'), 'trailers': trailers}).encode()
        if self.path == '/trailers':
            self.head(200, ('Transfer-Encoding', 'chunked'), ('Trailer', 'X-Sum'))
            self.wfile.write(b'%x\r\n%s\r\n0\r\nX-Sum: 7\r\n\r\n' % (len(text), text))
            return
        cookies = [('Set-Cookie', 'csrftoken=1'), ('Set-Cookie', 'sessionid=2')] if self.path == '/login' else []
        cookies += [('Strict-Transport-Security', 'max-age=1')] * (self.path == '/hsts')
        self.head(200, ('Content-Type', 'text/plain'), ('Content-Length', str(len(text))), *cookies)
        self.wfile.write(text)
    do_GET = do_POST = answer
http.server.ThreadingHTTPServer.request_queue_size = 512
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Replica).serve_forever()
";

pub struct IngressSite {
    pub hosts: Hosts,
    pub plain: u16,
    pub secure: u16,
}

impl IngressSite {
    /// Starts a node with these additional lines in `[http]`.
    pub fn start(settings: &str) -> Option<Self> {
        Self::start_on(Hosts::new(1), settings)
    }

    /// Like [`Self::start`], on the first of these hosts.
    pub fn start_on(mut hosts: Hosts, settings: &str) -> Option<Self> {
        programs::find(&["python3", "curl"])?;
        let plain = ports::free_port();
        let secure = ports::free_port();
        let write = |name: &str, text: String, mode: u32| {
            fs::write(hosts.path(name), text).unwrap();
            fs::set_permissions(hosts.path(name), Permissions::from_mode(mode)).unwrap();
        };
        let certified_key = rcgen::generate_simple_self_signed(["*.localhost".to_owned()]).unwrap();
        for (name, label, bytes) in [
            ("http.pem", "CERTIFICATE", certified_key.cert.der().to_vec()),
            ("http.key", "PRIVATE KEY", certified_key.signing_key.serialize_der()),
        ] {
            write(name, format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(&bytes)), 0o600);
        }
        let folder = hosts.path("").display().to_string();
        write("server", SERVER.replace("DIR", &folder), 0o755);
        let config = format!(
            "[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:{plain}\"\nlisten_tls = \"127.0.0.1:{secure}\"\n\
             certificate = \"{folder}/http.pem\"\nkey = \"{folder}/http.key\"\n{settings}\n"
        );
        hosts.configure(0, &config);
        hosts.init_cluster();
        Some(Self { hosts, plain, secure })
    }

    /// Adds a workload at these addresses, and waits until both ingress ports route to it. Returns its replica's port.
    pub fn add(&self, name: &str, addresses: &[&str]) -> u16 {
        let port = ports::free_port();
        let server = self.hosts.path("server");
        let from = addresses.join(" --from ams-1=");
        let flags = format!("--port {port} --env PORT={port} --on ams-1 --mode available --from ams-1={from}");
        let add = format!("workload add {name} --run {} {flags} --detach", server.display());
        self.hosts.cli(0, &add).done();
        let rest = addresses[0].split_once("://").unwrap().1.replace('*', "any");
        let (host, path) = rest.split_once('/').unwrap_or((&rest, ""));
        let address = format!("https://127.0.0.1:{}/{path}", self.secure);
        self.hosts.until(0, "status", |status| {
            let is_open =
                status["links"].as_array().is_some_and(|all| all.iter().any(|link| link["listener"] == "open"));
            is_open && curl(&["--header", &format!("Host: {host}"), &address]).json()["port"] == port
        });
        port
    }

    /// Connects without TLS from 127.0.0.`source`, and sends these bytes.
    pub fn send(&self, source: u8, bytes: impl AsRef<[u8]>) -> TcpStream {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, source], 0)).into()).unwrap();
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, self.plain)).into()).unwrap();
        let mut tcp = TcpStream::from(socket);
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.write_all(bytes.as_ref()).unwrap();
        tcp
    }

    /// Opens an HTTP/2 connection without TLS, sends a GET request and reads the response headers.
    pub fn get_over_http2(&self, path: &str) -> TcpStream {
        const HEADERS: u8 = 1;
        // GET and http from the static table, then the host and the path as literals (RFC 7541).
        let fields = [&[0x82, 0x86, 0x01, 1, b'a', 0x04, path.len() as u8], path.as_bytes()].concat();
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let head = [0, 0, fields.len() as u8, HEADERS, 5, 0, 0, 0, 1];
        let mut tcp = self.send(1, [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &head, &fields].concat());
        let mut frame = [0; 9];
        while frame[3] != HEADERS {
            tcp.read_exact(&mut frame).unwrap();
            tcp.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([frame[1], frame[2]]))]).unwrap();
        }
        tcp
    }
}

/// An HTTP response, including its headers.
#[derive(Debug)]
pub struct CurlResponse(pub String);

impl CurlResponse {
    /// Reads a response that has a `Content-Length`.
    #[track_caller]
    pub fn read(tcp: &mut TcpStream) -> Self {
        let mut text = String::new();
        let mut byte = [0];
        while !text.ends_with("\r\n\r\n") {
            assert!(tcp.read_exact(&mut byte).is_ok(), "the response ends after {text:?}");
            text.push(byte[0].into());
        }
        let length = text.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        tcp.take(length.unwrap_or(0)).read_to_string(&mut text).unwrap();
        Self(text)
    }

    /// The values of a header.
    pub fn header(&self, name: &str) -> Vec<&str> {
        let fields = self.0.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(": "));
        fields.filter(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value).collect()
    }

    /// The status code, or 0 if there is none.
    pub fn status(&self) -> u16 {
        self.0.split_whitespace().nth(1).and_then(|status| status.parse().ok()).unwrap_or(0)
    }

    /// The request as the replica reports having received it.
    pub fn json(&self) -> Value {
        self.0.lines().find_map(|line| serde_json::from_str(line).ok().filter(Value::is_object)).unwrap_or_default()
    }
}

pub fn curl(arguments: &[&str]) -> CurlResponse {
    let mut command = Command::new("curl");
    command.args(["--silent", "--include", "--insecure", "--path-as-is", "--noproxy", "*", "--max-time", "30"]);
    CurlResponse(String::from_utf8(command.args(arguments).output().unwrap().stdout).unwrap())
}
