//! Tests real programs on a network with an MTU of 1,280 that drops ICMP.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::{Child, Stdio},
};

use postroad_test_support::{
    narrow::{DB, NarrowFleet, Path, WEB},
    postgres::PostgresCluster,
    process::Process,
    programs,
    servers::until,
};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

const PATH: Path = Path { is_ipv6: false, has_icmp: false };
const REDIS: u16 = 6_379;
const RSYNC: u16 = 873;

/// About 11 MB, which is more than a subscriber's sockets buffer and less than the 32 MB at which Redis disconnects it.
const MESSAGES: usize = 30_000;

/// One row is inserted into PostgreSQL for this many messages.
const MESSAGES_PER_ROW: usize = 100;

/// rsync is limited to 4 MB per second, which is enough for a lane, so the transfer takes several seconds.
const FILE_BYTES: usize = 40 << 20;

#[test]
fn redis_postgres_and_rsync_survive_paused_subscriber_and_killed_relay() {
    let Some(_) = programs::find(&["redis-server", "rsync"]) else { return };
    let Some(mut fleet) = NarrowFleet::new(PATH) else { return };
    let Some(postgres) = fleet.hosts.networks().on(DB, || PostgresCluster::start(0, false)) else { return };
    let mut file = vec![0; FILE_BYTES];
    StdRng::seed_from_u64(1).fill_bytes(&mut file);
    fs::write(fleet.hosts.path("original"), &file).unwrap();
    let module = format!("[files]\npath = {}\nuid = root\n", fleet.hosts.path("").display());
    fs::write(fleet.hosts.path("rsyncd.conf"), module).unwrap();
    let _redis = start_server(&fleet, REDIS, "redis-server", &["--save", ""]);
    let _rsyncd = start_server(&fleet, RSYNC, "rsync", &["--daemon", "--no-detach", "--config=rsyncd.conf"]);
    fleet.start();
    for port in [REDIS, RSYNC, postgres.port(0)] {
        fleet.link(port);
    }

    let mut subscriber = fleet.connect(REDIS);
    subscriber.write_all(b"SUBSCRIBE news\r\n").unwrap();
    expect(&mut subscriber, "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    let mut publisher = fleet.connect(REDIS);
    let address = format!("postgres://admin@127.0.0.1:{}/postgres", postgres.port(0));
    let mut psql = start_client(&fleet, "psql", &["-XAtq", "-v", "ON_ERROR_STOP=1", &address]);
    let mut statements = psql.stdin.take().unwrap();
    // A temporary table proves that the same connection is used throughout.
    writeln!(statements, "BEGIN; CREATE TEMPORARY TABLE notes (note text);").unwrap();
    let mut rows = String::new();
    let mut publish = |number: usize| {
        publisher.write_all(format!("PUBLISH news {}\r\n", message(number)).as_bytes()).unwrap();
        expect(&mut publisher, ":1\r\n");
        if number.is_multiple_of(MESSAGES_PER_ROW) {
            let row = format!("{number:02000}");
            writeln!(statements, "INSERT INTO notes VALUES ('{row}');").unwrap();
            rows.extend([row.as_str(), "\n"]);
        }
    };

    (0..MESSAGES / 2).for_each(&mut publish);
    let arguments = ["--bwlimit=4m", "--timeout=60", "--inplace", "rsync://127.0.0.1/files/original", "copy"];
    let rsync = start_client(&fleet, "rsync", &arguments);
    let copy = fleet.hosts.path("copy");
    until("the transfer starts", || fs::metadata(&copy).ok().filter(|copy| copy.len() > 4 << 20));
    fleet.kill_busiest_relay();
    (MESSAGES / 2..MESSAGES).for_each(&mut publish);

    // The other clients finish before the subscriber has read anything.
    writeln!(statements, "COMMIT; SELECT note FROM notes ORDER BY note;").unwrap();
    drop(statements);
    assert!(finish(psql) == rows, "the rows in PostgreSQL differ");
    finish(rsync);
    assert!(fs::read(copy).unwrap() == file, "the copy differs");
    for text in (0..MESSAGES).map(message) {
        expect(&mut subscriber, &format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${}\r\n{text}\r\n", text.len()));
    }
    fleet.assert_every_packet_has_fitted();
}

/// Every third message is 1 kB long.
fn message(number: usize) -> String {
    if number.is_multiple_of(3) { format!("{number:01000}") } else { number.to_string() }
}

#[track_caller]
fn expect(redis: &mut TcpStream, wanted: &str) {
    let mut response = vec![0; wanted.len()];
    redis.read_exact(&mut response).unwrap();
    assert_eq!(String::from_utf8_lossy(&response), wanted);
}

fn start_server(fleet: &NarrowFleet, port: u16, program: &str, arguments: &[&str]) -> Process {
    let networks = fleet.hosts.networks();
    let mut command = networks.command(DB, program);
    command.args(arguments).current_dir(fleet.hosts.path(""));
    let server = Process::start(program, &mut command, &fleet.hosts.path(&format!("{program}.log"))).unwrap();
    networks.on(DB, move || until("the server has started", || TcpStream::connect(("127.0.0.1", port)).ok()));
    server
}

/// If the test fails, the client exits when its input or its connection closes.
fn start_client(fleet: &NarrowFleet, program: &str, arguments: &[&str]) -> Child {
    let mut command = fleet.hosts.networks().command(WEB, program);
    command.args(arguments).current_dir(fleet.hosts.path(""));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

#[track_caller]
fn finish(client: Child) -> String {
    let output = client.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", output.status);
    String::from_utf8(output.stdout).unwrap()
}
