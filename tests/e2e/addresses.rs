//! Tests on real hosts that have a second address or no IPv6, and with a host name whose preferred address drops
//! packets.

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
    time::Duration,
};

use data_encoding::BASE64;
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RecordType},
};
use postroad_test_support::{echo, hosts::Hosts, wait::eventually};

const AMS: usize = 0;
const WEB: usize = 1;
const DB: usize = 2;

/// An additional address of ams-1 that the kernel never selects automatically.
const SECOND: &str = "10.97.0.101";

/// An address that drops packets from db-1. It is so close to db-1's own address that the resolver prefers it.
const SILENT: &str = "10.97.0.7";

fn shell(hosts: &Hosts, host: usize, line: &str) {
    assert!(hosts.networks().command(host, "sh").args(["-c", line]).status().unwrap().success(), "{line}");
}

/// Starts a program that is stopped when `hosts` is dropped.
fn start(hosts: &mut Hosts, host: usize, command: &mut Command) {
    hosts.nodes[host] = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
}

/// Waits until a port on the second address responds to web-1. The socket is connected, so it ignores responses from
/// other addresses.
fn ask(hosts: &Hosts, port: u16, request: &[u8]) {
    let socket = hosts.networks().on(WEB, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.connect((SECOND, port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    let is_answered = || socket.send(request).and_then(|_| socket.recv(&mut [0; 1_500])).is_ok();
    eventually(&format!("port {port} responds from {SECOND}"), is_answered);
}

fn connect(hosts: &Hosts, host: usize, address: &str) -> TcpStream {
    let address: SocketAddr = address.parse().unwrap();
    hosts.networks().on(host, move || TcpStream::connect(address).unwrap())
}

#[test]
fn links_and_dns_work_with_secondary_ip_multi_address_name_and_localhost() {
    let Some(mut hosts) = Hosts::in_namespaces(3) else { return };
    shell(&hosts, AMS, &format!("ip address add {SECOND}/24 dev eth0"));
    shell(&hosts, DB, &format!("ip neighbour add {SILENT} lladdr 02:00:00:00:00:01 dev eth0"));
    shell(&hosts, DB, "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6");
    hosts.configure(AMS, "[health]\ndns_listen = \"0.0.0.0:53\"\ndns_zone = \"fleet.example\"\n");
    let [authority, passphrase] = ["authority", "passphrase"].map(|name| hosts.path(name).display().to_string());
    let init = format!("init harbour --name ams-1 --advertise {SECOND}:9443 --authority {authority}");
    hosts.cli(AMS, &format!("{init} --passphrase-file {passphrase}")).done();
    let mut node = hosts.command(AMS, &["node"]);
    start(&mut hosts, AMS, node.env("POSTROAD_LISTEN_RELAY", "0.0.0.0:9443"));
    for (host, name) in [(WEB, "web-1"), (DB, "db-1")] {
        hosts.cli(host, &Hosts::join(&hosts.token("node"), name)).done();
    }
    hosts.start(WEB);
    // Replace `/etc/hosts` for this node only.
    fs::write(hosts.path("names"), format!("{SILENT} database\n{SECOND} database\n")).unwrap();
    let inner = hosts.command(DB, &["node"]);
    let mut node = Command::new("unshare");
    node.args(["--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""]).arg(hosts.path("names"));
    node.arg(inner.get_program()).args(inner.get_args()).env("RESOLV_MULTI", "on");
    start(&mut hosts, DB, node.envs(inner.get_envs().filter_map(|(key, value)| Some((key, value?)))));

    for host in [AMS, WEB] {
        echo::serve(hosts.networks().on(host, || TcpListener::bind("0.0.0.0:6432").unwrap()));
    }
    hosts.cli(AMS, "link add db --from web-1=localhost:5432 --to db-1=database:6432").done();
    hosts.cli(AMS, "link add back --from db-1=localhost:5433 --to web-1=127.0.0.1:6432").done();
    for (host, link) in [(WEB, 0), (DB, 1)] {
        hosts.until(host, "status", |status| status["links"][link]["listener"] == "open");
    }
    for (host, address) in [(WEB, "127.0.0.1:5432"), (WEB, "[::1]:5432"), (DB, "127.0.0.1:5433")] {
        assert!(echo::works(&connect(&hosts, host, address)), "{address}\n{}", hosts.log(WEB));
    }

    let mut question = Message::query();
    question.add_query(Query::query(Name::from_ascii("fleet.example.").unwrap(), RecordType::NS));
    ask(&hosts, 53, &question.to_vec().unwrap());
}

#[test]
fn media_balancer_replies_from_the_dialled_address() {
    let Some(mut hosts) = Hosts::in_namespaces(2) else { return };
    shell(&hosts, AMS, &format!("ip address add {SECOND}/24 dev eth0"));
    let certified_key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let pem =
        |label: &str, der: &[u8]| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der));
    let mut balancer = hosts.command(AMS, &["balancer", "media", "--listen", "0.0.0.0:4443"]);
    for (name, text) in [
        ("certificate", pem("CERTIFICATE", certified_key.cert.der())),
        ("key", pem("PRIVATE KEY", &certified_key.signing_key.serialize_der())),
        ("table", "[relays.ams]\naddress = \"127.0.0.1:4444\"\n".to_owned()),
    ] {
        fs::write(hosts.path(name), text).unwrap();
        fs::set_permissions(hosts.path(name), fs::Permissions::from_mode(0o600)).unwrap();
        balancer.arg(format!("--{name}")).arg(hosts.path(name));
    }
    start(&mut hosts, AMS, &mut balancer);
    // A QUIC server responds to a long header with a reserved version by listing its supported versions (RFC 9000,
    // 6.1).
    let mut probe = [8; 1_200];
    probe[..5].copy_from_slice(&[0xc0, 0x1a, 0x1a, 0x1a, 0x1a]);
    ask(&hosts, 4_443, &probe);
}

#[test]
fn init_rejects_unusable_address_and_reload_rejects_changed_data_directory() {
    let mut hosts = Hosts::new(1);
    let [authority, passphrase] = ["authority", "passphrase"].map(|name| hosts.path(name).display().to_string());
    let init = format!("init a --name b --advertise [::1]:9443 --authority {authority} --passphrase-file {passphrase}");
    assert!(hosts.cli(0, &init).failed(1, "CONFIG_INVALID").contains("[::]"));
    hosts.init_cluster();

    hosts.configure(0, &format!("[node]\ndata = '{}'\n", hosts.path("elsewhere").display()));
    let mut reload = Command::new(&hosts.programs[0]);
    reload.env_clear().env("POSTROAD_CONFIG", hosts.path("postroad-0.toml")).args(["node", "reload"]);
    let output = String::from_utf8(reload.output().unwrap().stderr).unwrap();
    assert!(output.contains("node.data") && !output.contains("no node is running here"), "{output}");
}
