//! A sender is gone long before its reader has read: a link beside a plain connection.

use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{SockRef, TcpKeepalive};

use crate::support::{
    hosts::{Hosts, PATIENCE},
    namespace, ports, turn,
};

/// How long a reader waits: the sender's socket expires after 1 s, and a keepalive follows within another. On a busy
/// machine the reader may come first, which proves less but does not fail.
const PAUSE: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Script {
    /// The sender closes.
    Closes,
    /// The sender closes, and the reader writes a byte before each read.
    ClosesAndIsAnswered,
    /// The sender resets the connection.
    Resets,
}

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

/// How many bytes the reader gets, and how they end.
fn play(script: Script, length: usize, [mut sender, mut reader]: [TcpStream; 2]) -> (usize, Result<(), ErrorKind>) {
    let sending = thread::spawn(move || {
        sender.set_write_timeout(Some(PATIENCE)).unwrap();
        // With pauses, so that a large transfer has the time to take a lane.
        for part in content(length).chunks(256 << 10) {
            sender.write_all(part).unwrap();
            thread::sleep(Duration::from_millis(20));
        }
        if script == Script::Resets {
            SockRef::from(&sender).set_linger(Some(Duration::ZERO)).unwrap();
        }
    });
    if script == Script::ClosesAndIsAnswered {
        // An answer that reaches the sender before its close makes that a reset.
        sending.join().unwrap();
    }
    thread::sleep(PAUSE);
    reader.set_read_timeout(Some(PATIENCE)).unwrap();
    let (mut got, mut buffer) = (Vec::new(), vec![0; 16 << 10]);
    let end = loop {
        if script == Script::ClosesAndIsAnswered {
            // It fails once everything has reached this socket.
            let _ = reader.write(b".");
            thread::sleep(Duration::from_millis(5));
        }
        match reader.read(&mut buffer) {
            Ok(0) => break Ok(()),
            Ok(count) => got.extend_from_slice(&buffer[..count]),
            Err(error) => break Err(error.kind()),
        }
    };
    assert!(got == content(got.len()), "other bytes have arrived");
    (got.len(), end)
}

/// A client's socket and the target's, once a byte has passed between them.
fn connect(address: SocketAddr, target: &TcpListener) -> [TcpStream; 2] {
    let mut client = TcpStream::connect(address).unwrap();
    let mut accepted = target.accept().unwrap().0;
    accepted.write_all(b"!").unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client.read_exact(&mut [0]).unwrap();
    [client, accepted]
}

/// A node sets the keepalives of each socket itself, so the namespace's settings cannot shorten them.
fn shorten_keepalives(worker: Pid) {
    let process = pidfd_open(worker, PidfdFlags::empty()).unwrap();
    let second = Duration::from_secs(1);
    for entry in fs::read_dir(format!("/proc/{}/fd", worker.as_raw_nonzero())).unwrap() {
        let number = entry.unwrap().file_name().to_str().unwrap().parse().unwrap();
        // The worker may have closed it meanwhile, and most are no TCP sockets.
        if let Ok(descriptor) = pidfd_getfd(&process, number, PidfdGetfdFlags::empty())
            && SockRef::from(&descriptor).keepalive().unwrap_or(false)
        {
            let keepalive = TcpKeepalive::new().with_time(second).with_interval(second);
            SockRef::from(&descriptor).set_tcp_keepalive(&keepalive).unwrap();
        }
    }
}

// RP-1
#[test]
fn a_slow_reader_gets_all_that_was_sent_before_a_close_as_on_a_plain_connection() {
    let _turn = turn::shared();
    if !namespace::enter() {
        return;
    }
    fs::write("/proc/sys/net/ipv4/tcp_fin_timeout", "1").unwrap();
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    for (host, name) in [(1, "web-1"), (2, "db-1")] {
        hosts.say(host, &Hosts::join(&hosts.token("node"), name)).done();
        hosts.start(host);
    }
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let (link, plain) = (ports::free_address(), target.local_addr().unwrap());
    hosts.say(0, &format!("link add backup --from web-1={link} --to db-1={plain}")).done();
    hosts.until(1, "status", |status| status["links"][0]["listener"] == "open");

    let mut cases = Vec::new();
    for (script, length) in [
        (Script::Closes, 500_000),
        (Script::Closes, 3_000_000),
        (Script::Closes, 8_000_000),
        (Script::ClosesAndIsAnswered, 3_000_000),
        (Script::Resets, 500_000),
    ] {
        let [client, accepted] = connect(link, &target);
        cases.push(("download", script, length, [accepted, client]));
        cases.push(("upload", script, length, connect(link, &target)));
        // There the first answer makes the sender's host drop what it has not sent.
        if script != Script::ClosesAndIsAnswered {
            cases.push(("plain", script, length, connect(plain, &target)));
        }
    }
    shorten_keepalives(hosts.worker(1));
    shorten_keepalives(hosts.worker(2));
    let mut playing = Vec::new();
    for (way, script, length, sockets) in cases {
        playing.push((way, script, length, thread::spawn(move || play(script, length, sockets))));
    }
    let mut wrong = Vec::new();
    for (way, script, length, playing) in playing {
        let (got, end) = playing.join().unwrap();
        let is_right = match script {
            Script::Closes | Script::ClosesAndIsAnswered => got == length && end.is_ok(),
            Script::Resets => end == Err(ErrorKind::ConnectionReset),
        };
        if !is_right {
            wrong.push(format!("{way}, {script:?}: {got} of {length} bytes, then {end:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
