//! Tests the balancer between a scripted client and scripted relays. The test itself writes and reads every message.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use postroad::{
    media::{
        dial::{self, Dial, Dialer},
        server,
        session::{Receiver, RequestStream, Sender, Session, StreamError},
        wire::{GoAway, Message, Request, Setup, Writer, close, error, kind},
    },
    system::certificate::{CertificateFiles, ServerCertificate},
};
use postroad_cluster::media::{placement::RelayState, table::RelaySpec};
use postroad_test_support::hosts::WAIT_TIMEOUT;
use rustix::process::Signal;
use tokio::{sync::mpsc, time::timeout};

use super::support::{MediaSite, Process};

const DRAFT: u8 = 18;

/// A request as a relay receives it.
struct RelayRequest {
    session: Arc<Session>,
    setup: Setup,
    message: Message,
    stream: RequestStream,
}

impl RelayRequest {
    async fn send(&mut self, message: Message) {
        self.stream.sender.send(&message).await.unwrap();
    }

    async fn accept(mut self, alias: u64) -> Self {
        self.send(Writer::default().integer(alias).integer(0).message(kind::SUBSCRIBE_OK)).await;
        self
    }
}

/// Starts a relay that passes its requests to the test.
fn relay(site: &MediaSite, port: u16) -> mpsc::Receiver<RelayRequest> {
    let [certificate, key] = ["certificate", "key"].map(|name| site.hosts.path(name));
    let files = CertificateFiles { section: "media", unusable: "UNUSABLE", exposed: "EXPOSED", certificate, key };
    let config = server::config(&Arc::new(ServerCertificate::read(files).unwrap()), &[DRAFT]).unwrap();
    let endpoint = dial::endpoint(([127, 0, 0, 1], port).into(), Some(config)).unwrap();
    let (requests, asked) = mpsc::channel(8);
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            let requests = requests.clone();
            tokio::spawn(async move {
                let session = Session::accept(incoming.await.ok()?, &[DRAFT]).await.ok()?;
                let mut control = session.accept_uni().await.ok()?;
                let setup = Setup::read(&control.message().await.ok()??.body)?;
                while let Ok(mut stream) = session.accept_request().await {
                    let Ok(Some(message)) = stream.receiver.message().await else { continue };
                    requests
                        .send(RelayRequest { session: Arc::clone(&session), setup: setup.clone(), message, stream })
                        .await
                        .ok()?;
                }
                Some(())
            });
        }
    });
    asked
}

struct ScriptedEnv {
    balancer: Process,
    site: MediaSite,
    relays: [mpsc::Receiver<RelayRequest>; 2],
    client: Arc<Session>,
}

/// Opens a client session with the balancer.
async fn connect(site: &MediaSite) -> Result<Arc<Session>, String> {
    let address = format!("127.0.0.1:{}", site.port);
    let fingerprint = Some(site.fingerprint.clone());
    let relay = &RelaySpec { address, fingerprint, ..RelaySpec::default() };
    let ping_interval = Duration::from_secs(1);
    let setup = &Setup { path: b"/room?jwt=secret".to_vec(), tokens: vec![b"token".to_vec()], solicits: false };
    Dialer::default().dial(Dial { relay, known_address: None, draft: DRAFT, setup, ping_interval }).await
}

/// Runs a test with a connected client.
fn with_env(test: impl AsyncFnOnce(&mut ScriptedEnv)) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let site = MediaSite::new();
        let relays = site.relay_ports.map(|port| relay(&site, port));
        let balancer = site.balancer("drafts = [18]");
        let client = connect(&site).await.unwrap();
        let _control = client.accept_uni().await.unwrap();
        let mut env = ScriptedEnv { balancer, site, relays, client };
        timeout(WAIT_TIMEOUT, test(&mut env)).await.expect("the test timed out");
    });
}

impl ScriptedEnv {
    async fn request(&self, message: Message) -> RequestStream {
        let mut stream = self.client.open_request().await.unwrap();
        stream.sender.send(&message).await.unwrap();
        stream
    }

    async fn asked(&mut self, relay: usize) -> RelayRequest {
        self.relays[relay].recv().await.unwrap()
    }

    /// Creates a subscription whose alias is 7 at the first relay and 1 at the client.
    async fn subscribe(&mut self) -> (RequestStream, RelayRequest) {
        let mut viewer = self.request(track().integer(0).message(kind::SUBSCRIBE)).await;
        let asked = self.asked(0).await.accept(7).await;
        assert_eq!(next(&mut viewer).await.number(), Some(1));
        (viewer, asked)
    }

    fn pin_to(&self, relay: usize) {
        self.site.write_table("drafts = [18]", relay);
        self.balancer.signal(Signal::HUP);
    }

    async fn stream(&self) -> Receiver {
        self.client.accept_uni().await.unwrap()
    }
}

/// Returns the start of a request for a track.
fn track() -> Writer {
    Writer::default().integer(0).integer(2).bytes("live").bytes("final").bytes("video")
}

async fn next(stream: &mut RequestStream) -> Message {
    stream.receiver.message().await.unwrap().unwrap()
}

/// Returns a subgroup header followed by some bytes, which do not have to be valid objects.
fn subgroup(alias: u64, group: u64, rest: &str) -> Vec<u8> {
    Writer::default().integer(0x30).integer(alias).integer(group).raw(rest.as_bytes()).0
}

async fn begin(session: &Session, bytes: Vec<u8>) -> Sender {
    let mut sender = session.open_uni(0).await.unwrap();
    sender.write(&mut [bytes.into()]).await.unwrap();
    sender
}

async fn read_all(mut stream: Receiver) -> Result<Vec<u8>, StreamError> {
    let mut all = Vec::new();
    let mut chunk = [Bytes::new()];
    while stream.chunks(&mut chunk).await?.is_some() {
        all.extend_from_slice(&chunk[0]);
    }
    Ok(all)
}

#[test]
fn restarted_balancer_sends_stateless_resets_for_old_sessions() {
    with_env(async |env| {
        let _subscription = env.subscribe().await;
        env.balancer.kill();
        // Simulate a client whose address has changed. Only the secret is kept, so the reset is sent in response to the
        // client's next ping.
        let files = std::fs::read_dir(env.site.file("")).unwrap().map(|entry| entry.unwrap().path());
        for file in files.filter(|path| path.to_string_lossy().contains("postroad-media-")) {
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(file, text.lines().next().unwrap()).unwrap();
        }
        env.balancer = env.site.start_balancer();
        assert_eq!(env.client.connection.closed().await, quinn::ConnectionError::Reset);
    });
}

#[test]
fn forwards_streams_datagrams_and_closes_with_rewritten_alias() {
    with_env(async |env| {
        let (mut viewer, mut asked) = env.subscribe().await;
        asked.session.send_datagram(&[0, 7, 3, 4, 5]);
        assert_eq!(env.client.datagram().await.unwrap(), [0, 1, 3, 4, 5][..]);
        let mut late = begin(&asked.session, subgroup(7, 0, "too late")).await;
        let cut = env.stream().await;
        late.cancel(2);
        assert_eq!(read_all(cut).await, Err(StreamError::Cancelled(2)));

        let done = Writer::default().integer(2).integer(2).bytes("over").message(kind::PUBLISH_DONE);
        asked.stream.end_with(&done).await;
        assert_eq!(next(&mut viewer).await, done);
        begin(&asked.session, subgroup(7, 1, "behind the end")).await.finish();
        assert_eq!(read_all(env.stream().await).await, Ok(subgroup(1, 1, "behind the end")));
    });
}

#[test]
fn stalled_viewer_applies_backpressure_to_relay() {
    with_env(async |env| {
        let (_viewer, asked) = env.subscribe().await;
        let mut sender = begin(&asked.session, subgroup(7, 0, "")).await;
        let mut writing = Box::pin(async {
            sender.write(&mut [vec![9; 4 << 20].into()]).await.unwrap();
            sender.finish();
        });
        assert!(timeout(Duration::from_secs(1), &mut writing).await.is_err());
        let ((), read) = tokio::join!(writing, read_all(env.stream().await));
        assert_eq!(read.unwrap().len(), 3 + (4 << 20));
    });
}

/// Sends an object in its own packet.
async fn write_packet(connection: &quinn::Connection, sender: &mut Sender, object: Vec<u8>) {
    let frames = connection.stats().frame_tx.stream;
    let written = sender.write(&mut [object.into()]).await;
    assert_eq!(written, Ok(()), "{:?}", connection.close_reason());
    while connection.stats().frame_tx.stream == frames && connection.close_reason().is_none() {
        tokio::task::yield_now().await;
    }
}

#[test]
fn small_objects_are_read_ahead_only_within_the_window_of_their_session() {
    with_env(async |env| {
        let (_viewer, asked) = env.subscribe().await;
        let connection = &asked.session.connection;
        let mut sender = begin(&asked.session, subgroup(7, 0, "")).await;
        let mut sent = 0;
        while timeout(Duration::from_secs(1), write_packet(connection, &mut sender, vec![9; 450])).await.is_ok() {
            sent += 450;
            assert!(sent < 3 << 20, "there is no backpressure on the relay");
        }
        let writing = async {
            sender.write(&mut [vec![9; 4 << 20].into()]).await.unwrap();
            sender.finish();
        };
        let ((), read) = tokio::join!(writing, read_all(env.stream().await));
        assert!(read.unwrap().len() > sent + (4 << 20));
    });
}

#[test]
fn small_objects_wait_for_a_viewer_that_pauses() {
    with_env(async |env| {
        let (_viewer, asked) = env.subscribe().await;
        let connection = &asked.session.connection;
        let mut sender = begin(&asked.session, subgroup(7, 0, "")).await;
        let mut expected = subgroup(1, 0, "");
        // Large objects fill most of the viewer's window, because the viewer's own quinn could not handle that many
        // small ones.
        let lengths = [vec![1_024; 400], [600, 10, 10].repeat(960)].concat();
        for (index, length) in lengths.into_iter().enumerate() {
            let object = vec![index as u8; length];
            expected.extend_from_slice(&object);
            write_packet(connection, &mut sender, object).await;
        }
        sender.finish();
        let read = read_all(env.stream().await).await;
        assert!(read == Ok(expected), "{:?}", connection.close_reason());
    });
}

#[test]
fn a_move_keeps_updates_and_lets_the_old_relay_finish_its_group() {
    with_env(async |env| {
        let (mut viewer, mut old) = env.subscribe().await;
        let priority = [1, 0x20, 5];
        viewer.sender.send(&Writer::default().integer(2).raw(&priority).message(kind::REQUEST_UPDATE)).await.unwrap();
        assert_eq!(next(&mut old.stream).await.kind, kind::REQUEST_UPDATE);
        let mut running = begin(&old.session, subgroup(7, 4, "old")).await;
        let fourth = env.stream().await;

        env.pin_to(1);
        let refusal = Message::error(error::DOES_NOT_EXIST, None, "no publisher yet");
        env.asked(1).await.stream.end_with(&refusal).await;
        let new = env.asked(1).await.accept(9).await;
        assert_eq!(new.message.with_number(0), Some(track().raw(&priority).message(kind::SUBSCRIBE)));
        assert_eq!(next(&mut viewer).await, Message::ok(), "the old relay never responded to the update");
        begin(&new.session, subgroup(9, 4, "new")).await.finish();
        begin(&new.session, subgroup(9, 5, "new")).await.finish();
        assert_eq!(read_all(env.stream().await).await, Ok(subgroup(1, 5, "new")));
        begin(&old.session, subgroup(7, 6, "old")).await.finish();
        running.finish();
        assert_eq!(read_all(fourth).await, Ok(subgroup(1, 4, "old")));
        old.stream.cancelled().await;
        begin(&new.session, subgroup(9, 6, "new")).await.finish();
        assert_eq!(read_all(env.stream().await).await, Ok(subgroup(1, 6, "new")));
    });
}

// CA-11: the number of moves is limited, and an address that does not belong to a relay is not followed.
#[test]
fn limits_moves_when_relay_repeatedly_sends_goaway() {
    with_env(async |env| {
        let (_viewer, mut asked) = env.subscribe().await;
        let go_away = GoAway { url: b"moqt://elsewhere.example".to_vec(), timeout: WAIT_TIMEOUT }.message(DRAFT, 0);
        for _ in 0..6 {
            asked.session.send_control(&go_away).await.unwrap();
            let next = env.asked(0).await.accept(7).await;
            tokio::spawn(async move { asked.stream.cancelled().await });
            asked = next;
        }
        asked.session.send_control(&go_away).await.unwrap();
        assert!(timeout(Duration::from_secs(1), env.asked(0)).await.is_err());
        env.site.until(|report| {
            report.totals.moves == 6 && report.relays.values().all(|relay| relay.state == RelayState::Up)
        });
    });
}

// CA-13
#[test]
fn relay_authorizes_client_and_rejection_is_reported() {
    with_env(async |env| {
        let mut viewer = env.request(track().integer(0).message(kind::SUBSCRIBE)).await;
        let asked = env.asked(0).await;
        assert_eq!((&asked.setup.path[..], &asked.setup.tokens[0][..]), (&b"/room?jwt=secret"[..], &b"token"[..]));
        asked.session.close(close::UNAUTHORIZED, "the ticket has expired");
        let refusal = next(&mut viewer).await;
        assert_eq!(refusal.error_code(), Some(error::UNAUTHORIZED));
        assert!(refusal.reason().contains("the ticket has expired"), "{}", refusal.reason());
        assert!(!env.balancer.has_printed("secret") && !env.balancer.has_printed("is down"));

        let _nonsense = env.request(Writer::default().integer(2).integer(99).message(kind::SUBSCRIBE)).await;
        env.client.connection.closed().await;
        assert_eq!(env.client.close_code(), Some(close::PROTOCOL_VIOLATION));
    });
}

// CA-13
#[test]
fn relays_with_wrong_certificate_or_draft_get_no_clients() {
    with_env(async |env| {
        let (mut viewer, asked) = env.subscribe().await;
        env.site.fingerprint = "0".repeat(64);
        env.pin_to(0);
        env.balancer.wait_for("certificate fingerprint mismatch");
        env.site.write_table("drafts = [18, 22]", 0);
        env.balancer.signal(Signal::HUP);
        env.site.until(|report| report.unavailable.is_some());
        env.balancer.wait_for("it does not support draft 22");
        let mut refused = env.request(track().integer(0).message(kind::TRACK_STATUS)).await;
        assert_eq!(next(&mut refused).await.reason(), "no relay: all relays are down");
        asked.session.close(close::NO_ERROR, "");
        assert_eq!(next(&mut viewer).await, Message::done(0, "no relay: all relays are down"));
    });
}

#[test]
fn the_namespaces_of_all_relays_are_merged() {
    with_env(async |env| {
        let name = |name, kind| Writer::default().integer(1).bytes(name).message(kind);
        let mut viewer = env.request(Writer::default().raw(&[0, 0, 0]).message(kind::SUBSCRIBE_NAMESPACE)).await;
        let mut relays = [env.asked(0).await, env.asked(1).await];
        let added = name("both", kind::NAMESPACE);
        let removed = name("both", kind::NAMESPACE_DONE);
        let [first, second] = ["first", "second"].map(|label| name(label, kind::NAMESPACE));
        let ok = Message::ok();
        let steps = [
            (0, vec![&ok, &added], vec![&ok, &added]),
            (1, vec![&ok, &added, &second], vec![&second]),
            (0, vec![&removed, &first], vec![&first]),
            (1, vec![&removed], vec![&removed]),
        ];
        for (relay, sent, expected) in steps {
            for message in sent {
                relays[relay].send(message.clone()).await;
            }
            for message in expected {
                assert_eq!(next(&mut viewer).await, *message);
            }
        }
        drop(viewer);
        relays[1].stream.cancelled().await;
    });
}

// CA-10
#[test]
fn a_track_that_is_pushed_reaches_its_relay() {
    with_env(async |env| {
        let mut publisher = env.request(track().integer(300).integer(0).message(kind::PUBLISH)).await;
        let mut asked = env.asked(0).await;
        let alias = Request::read(&asked.message, DRAFT).unwrap().reference.unwrap();
        asked.send(Message::ok()).await;
        assert_eq!(next(&mut publisher).await, Message::ok());
        begin(&env.client, subgroup(300, 0, "pushed")).await.finish();
        assert_eq!(read_all(asked.session.accept_uni().await.unwrap()).await, Ok(subgroup(alias, 0, "pushed")));
    });
}

#[test]
fn messages_from_old_relay_do_not_cancel_viewer_move() {
    with_env(async |env| {
        let (_viewer, mut old) = env.subscribe().await;
        env.pin_to(1);
        let new = env.asked(1).await;
        old.send(GoAway::default().message(22, 0)).await;
        assert!(timeout(Duration::from_millis(300), new.stream.sender.stopped()).await.is_err());
        let new = new.accept(9).await;
        begin(&new.session, subgroup(9, 0, "new")).await.finish();
        assert_eq!(read_all(env.stream().await).await, Ok(subgroup(1, 0, "new")));
    });
}

#[test]
fn incomplete_messages_are_not_buffered_indefinitely() {
    with_env(async |env| {
        let endless = |kind| Writer::default().integer(kind).raw(&[0xff; 2]).raw(&vec![0; 60_000]).0;
        let mut request = env.client.open_request().await.unwrap();
        request.sender.write(&mut [endless(kind::SUBSCRIBE).into()]).await.unwrap();
        timeout(Duration::from_secs(8), request.cancelled())
            .await
            .expect("the request should be cancelled before the idle timeout");
        let _second = begin(&env.client, endless(kind::SETUP)[..10].to_vec()).await;
        env.client.connection.closed().await;
        assert_eq!(env.client.close_code(), Some(close::PROTOCOL_VIOLATION));
    });
}

#[test]
fn reload_sends_goaway_and_new_worker_serves_client() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut site = MediaSite::new();
    let mut relays = runtime.block_on(async { site.relay_ports.map(|port| relay(&site, port)) });
    let port = site.port;
    let certificate = site.file("certificate");
    let key = site.file("key");
    site.hosts
        .configure(0, &format!("[media]\nlisten = '127.0.0.1:{port}'\ncertificate = '{certificate}'\nkey = '{key}'\n"));
    site.hosts.init_cluster();
    let address = format!("127.0.0.1:{}", site.relay_ports[0]);
    let fingerprint = &site.fingerprint;
    let table = format!(
        "balancers = ['ams-1']\ndrafts = [18]\n[relays.ams]\naddress = '{address}'\nfingerprint = '{fingerprint}'\n"
    );
    std::fs::write(site.hosts.path("table.toml"), table).unwrap();
    site.hosts.until(0, &format!("media publish {}", site.file("table.toml")), |_| true);
    site.hosts.until(0, "media status", |status| {
        status["balancers"][0]["report"]["age_ms"].is_u64() && status["relays"][0]["state"] == "up"
    });
    let mut subscribe = async || {
        let client = loop {
            if let Ok(client) = connect(&site).await {
                break client;
            }
        };
        let mut viewer = client.open_request().await.unwrap();
        viewer.sender.send(&track().integer(0).message(kind::SUBSCRIBE)).await.unwrap();
        let asked = tokio::select! {
            biased;
            asked = relays[0].recv() => asked.unwrap().accept(7).await,
            refusal = next(&mut viewer) => panic!("{}\n{}", refusal.reason(), site.hosts.log(0)),
        };
        assert_eq!(next(&mut viewer).await.kind, kind::SUBSCRIBE_OK);
        (client, viewer, asked)
    };
    let test = async {
        let (client, _viewer, asked) = subscribe().await;
        let mut control = client.accept_uni().await.unwrap();
        control.message().await.unwrap();
        let reloading = site.hosts.begin(0, "node reload");
        let message = control.message().await.unwrap().unwrap();
        assert_eq!(message, GoAway { url: Vec::new(), timeout: Duration::from_millis(300) }.message(DRAFT, 0));
        // Reconnect immediately, as a player does, while the old worker still holds the port.
        client.close(close::NO_ERROR, "");
        subscribe().await;
        asked.session.connection.closed().await;
        reloading.end().done();
    };
    runtime.block_on(async { timeout(WAIT_TIMEOUT, test).await.expect("the test timed out") });
}
