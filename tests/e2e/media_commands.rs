//! What operators do with media balancers, on real processes: the agent's commands, status, the console, metrics.

mod table;

use std::{
    fs::{self, File, Permissions},
    io::{Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    os::unix::fs::PermissionsExt as _,
};

use data_encoding::BASE64;
use postroad_test_support::{
    hosts::{self, Hosts, PATIENCE},
    ports,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const CONTROL: usize = 0;
const FOLLOWER: usize = 1;
const WEB: usize = 2;
/// A balancer without a cluster. It accepts sessions, which makes it a relay that is up.
const ALONE: usize = 3;

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

/// What a command prints for people, warnings last.
fn printed(hosts: &Hosts, host: usize, line: &str) -> String {
    let output = hosts.command(host, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Writes a file that is closed to others, and returns its path.
fn file(hosts: &Hosts, name: &str, text: &str) -> String {
    let path = hosts.path(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// Makes a certificate and starts [`ALONE`] with it. Returns the fingerprint as openssl prints it.
fn start_alone(hosts: &mut Hosts, admin: &str) -> String {
    let made = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
    let pem = |of: &str, bytes: &[u8]| format!("-----BEGIN {of}-----\n{}\n-----END {of}-----\n", BASE64.encode(bytes));
    let certificate = file(hosts, "media.pem", &pem("CERTIFICATE", made.cert.der()));
    let key = file(hosts, "media.key", &pem("PRIVATE KEY", &made.signing_key.serialize_der()));
    let table = file(hosts, "alone.toml", "max_age_seconds = 90\n[relays.a]\naddress = '127.0.0.1:1'\n");
    let mut command = hosts.command(ALONE, &["balancer", "media", "--table", &table, "--admin", admin]);
    command.args(["--listen", &hosts.address(ALONE), "--certificate", &certificate, "--key", &key]);
    command.stderr(File::create(hosts.path(&format!("log-{ALONE}"))).unwrap());
    hosts.nodes[ALONE] = Some(command.spawn().unwrap());
    hosts.until(ALONE, &format!("balancer status --admin {admin}"), |report| report["version"] == 1);
    format!("sha256 Fingerprint={}", postroad_trust::sha256(&[made.cert.der()]).map(|it| format!("{it:02X}")).join(":"))
}

#[test]
fn a_balancer_alone_keeps_its_last_good_table() {
    let (mut hosts, admin) = (Hosts::new(4), ports::free_address().to_string());
    start_alone(&mut hosts, &admin);
    let status = format!("balancer status --admin {admin}");
    let reload = |text| {
        let path = file(&hosts, "alone.toml", text);
        kill_process(Pid::from_child(hosts.nodes[ALONE].as_ref().unwrap()), Signal::HUP).unwrap();
        hosts.say(ALONE, &format!("balancer check {path}"))
    };
    assert_has(&reload("[relays.a]\naddress = 'nowhere'\n").failed(1, "CONFIG_INVALID"), &["alone.toml:2:11"]);
    hosts.until(ALONE, &status, |report| report["refused_snapshot"].is_string());
    assert_has(&printed(&hosts, ALONE, &status), &["table v1", "has refused an update", "alone.toml:2:11"]);
    assert_has(&get(&admin, "/metrics"), &["\npostroad_media_table_version 1\n", "\npostroad_media_table_refused 1\n"]);
    reload("[relays.b]\naddress = '127.0.0.1:2'\n").done();
    hosts.until(ALONE, &status, |report| report["version"] == 2 && report["refused_snapshot"].is_null());
    assert_eq!(hosts.signal(ALONE, Signal::TERM), Some(0));
    assert_has(&hosts.log(ALONE), &["max_age_seconds has no effect"]);
}

/// Starts a cluster whose balancer listens at that address, and returns a table for it.
fn start_cluster(hosts: &mut Hosts, listen: &str, console: &str) -> String {
    let fingerprint = start_alone(hosts, &ports::free_address().to_string());
    hosts.init_cluster();
    hosts.join_control(FOLLOWER, "ams-2");
    hosts.promote(FOLLOWER, "ams-2").done();
    let config = format!("[console]\nserve = 'on'\nlisten = '{console}'\n[media]\nlisten = '{listen}'\n");
    hosts.configure(WEB, &config);
    hosts.say(WEB, "config check").failed(3, "MEDIA_CERTIFICATE");
    let files = hosts.path("media");
    hosts.configure(WEB, &format!("{config}certificate = '{0}.pem'\nkey = '{0}.key'\n", files.display()));
    hosts.join_as(WEB, "web-1", "node");
    format!(
        "balancers = ['web-1']\n[relays.fra]\naddress = '{}'\nfingerprint = '{fingerprint}'\n",
        hosts.address(ALONE)
    )
}

fn publish(hosts: &Hosts, table: &str, flags: &str) -> hosts::CommandOutput {
    hosts.say(FOLLOWER, &format!("media publish {} {flags}", file(hosts, "media.toml", table)))
}

/// Whether the balancer serves by the newest version, with its relay up.
fn is_in_force(status: &Value) -> bool {
    let (report, newest) = (&status["balancers"][0]["report"], &status["versions"][0]);
    let is_serving = report["age_ms"].is_u64() && report["unavailable"].is_null();
    is_serving && newest["used_by"] == json!(["web-1"]) && status["relays"][0]["state"] == "up"
}

// CA-3, CA-4, CA-5
#[test]
fn a_table_is_published_compared_and_restored() {
    let (mut hosts, console) = (Hosts::new(4), ports::free_address().to_string());
    let taken = UdpSocket::bind(ports::free_address()).unwrap();
    let table = start_cluster(&mut hosts, &taken.local_addr().unwrap().to_string(), &console);
    // A port in use does not stop the node, and is tried again.
    hosts.until(WEB, "status", |status| status["media"]["unavailable"].to_string().contains("could not listen"));
    drop(taken);
    hosts.say(CONTROL, "media show").failed(3, "MEDIA_VERSION_UNKNOWN");
    let first = publish(&hosts, &table, "").done()["version"].as_u64().unwrap();

    let shown = printed(&hosts, CONTROL, "media show");
    let pinned = format!("{shown}[pins]\n'live/final' = 'fra'\n");
    let pin = json!("the pin of live/final is fra, was not set");
    assert_eq!(publish(&hosts, &pinned, "--dry-run").done()["changes"], json!([pin]));
    publish(&hosts, &pinned.replace("'fra'", "'par'"), "").failed(1, "CONFIG_INVALID");
    for flags in ["--dry-run", ""] {
        publish(&hosts, &pinned.replace("web-1", "web-2"), flags).failed(3, "NODE_UNKNOWN");
    }
    assert_eq!(publish(&hosts, &shown, "").done()["changed"], false, "none of these has changed the table");

    let second = publish(&hosts, &pinned, "--reason final").done()["version"].as_u64().unwrap();
    assert_eq!(hosts.say(CONTROL, &format!("media diff {first} v{second}")).done()["changes"][0], pin);
    let unknown = hosts.say(CONTROL, "media restore 1 --reason oops").failed(3, "MEDIA_VERSION_UNKNOWN");
    assert_has(&unknown, &["postroad media history"]);
    assert_has(&printed(&hosts, WEB, "media history"), &[&format!("v{first} "), "published: final"]);
    let third = hosts.say(CONTROL, &format!("media restore v{first} --reason oops")).done()["version"].as_u64();
    assert!(first < second && Some(second) < third);
    assert_eq!(publish(&hosts, &table, "").done()["changed"], false);
    assert_has(&hosts.say(CONTROL, "audit").text, &[&format!("media table restored from v{first}: oops")]);

    for host in [CONTROL, FOLLOWER, WEB] {
        assert!(hosts.until(host, "media status", is_in_force)["balancers"][0]["report"]["version"].as_u64() >= third);
    }
    assert_has(&printed(&hosts, WEB, "media status"), &["maximum age 30 s", "to the slowest balancer, web-1"]);
    // Such a node has no admin port, so the command asks the node itself.
    assert_eq!(hosts.say(WEB, "balancer status").done()["relays"][0]["name"], "fra");
    assert_has(&printed(&hosts, WEB, "status"), &["media     table v"]);
    assert_has(&get(&console, "/media"), &["<svg class=\"versions\"", &hosts.address(ALONE), "published: final"]);
    assert_has(&get(&console, "/metrics"), &["\npostroad_media_table_age_seconds ", "{relay=\"fra\",state=\"up\"}"]);

    let mistyped = publish(&hosts, &format!("{table}[relays.par]\naddress = '{}'\n", hosts.address(CONTROL)), "");
    assert_has(&mistyped.text, &["web-1 does not reach media relay par"]);

    hosts.signal(CONTROL, Signal::KILL);
    assert_has(&printed(&hosts, WEB, "media status"), &["only what the balancer on web-1 knows", "\nweb-1 ", "\nfra "]);
    assert_eq!(hosts.signal(WEB, Signal::TERM), Some(0));
}
