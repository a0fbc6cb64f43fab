//! Tests the client against mock engines on temporary sockets.

use serde_json::json;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixListener,
};

use super::*;

/// Starts a mock engine that maps each request line, such as `GET /version`, to a status and a body.
fn scripted(reply: impl Fn(&str) -> (u16, String) + Send + 'static) -> (TempDir, Client) {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            let (status, body) = reply(head.split(" HTTP/").next().unwrap());
            let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (directory, Client::new(socket))
}

fn about(oldest: &str, newest: &str) -> (u16, String) {
    (200, json!({ "Version": "0.1", "MinAPIVersion": oldest, "ApiVersion": newest }).to_string())
}

#[tokio::test]
async fn renegotiates_api_version_after_engine_upgrade() {
    let is_upgraded = Arc::new(Mutex::new(false));
    let seen = Arc::clone(&is_upgraded);
    let (_directory, client) = scripted(move |request| match (request, *lock(&seen)) {
        ("GET /version", false) => about("1.12", "1.41"),
        ("GET /version", true) => about("1.44", "1.52"),
        ("GET /v1.41/info", true) => (
            400,
            json!({ "message": "client version 1.41 is too old. Minimum supported API version is 1.44" }).to_string(),
        ),
        _ => (200, json!(request).to_string()),
    });
    assert_eq!(client.get("/info").await.unwrap(), "GET /v1.41/info");
    *lock(&is_upgraded) = true;
    assert_eq!(client.get("/info").await.unwrap(), "GET /v1.51/info");
}

#[test]
fn chooses_newest_known_api_version_the_engine_supports() {
    let chosen = |oldest, newest| {
        ApiVersion::choose(&serde_json::from_str(&about(oldest, newest).1).unwrap()).map(|version| version.to_string())
    };
    assert_eq!(chosen("1.24", "1.45").unwrap(), "1.45");
    assert_eq!(chosen("1.60", "1.70").unwrap(), "1.60");
    assert!(matches!(chosen("1.12", "1.40"), Err(super::version::EngineTooOld { .. })));
}

#[tokio::test]
async fn missing_dead_or_hung_engine_gives_a_clear_transient_error() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("engine.sock");
    let client = Client::new(socket.clone());
    let expect = async |kind: EngineErrorKind, words: &str| {
        let error = client.call(Request::get("/info").timeout(Duration::from_millis(50))).await.unwrap_err();
        assert!(error.kind == kind && error.is_transient() && error.message.contains(words), "{error:?}");
        assert!(error.message.contains(&*socket.to_string_lossy()), "{error}");
    };
    expect(EngineErrorKind::Unavailable, "does not exist").await;
    let listener = UnixListener::bind(&socket).unwrap();
    expect(EngineErrorKind::Unanswered, "did not respond within 0.05 s").await;
    drop(listener);
    let dead = client.unreachable(&io::ErrorKind::ConnectionRefused.into());
    assert!(dead.is_transient() && dead.message.contains("Start the engine"), "{dead}");
    let denied = client.unreachable(&io::ErrorKind::PermissionDenied.into());
    assert!(denied.is_transient() && denied.message.contains("as root"), "{denied}");
}

#[tokio::test]
async fn reports_when_socket_is_not_a_container_engine() {
    let (_directory, client) = scripted(|_| (404, "no such page".to_owned()));
    let error = client.get("/containers/json").await.unwrap_err();
    assert!(error.is_transient() && error.message.contains("does not appear to be a Docker"), "{error:?}");
}

#[tokio::test]
async fn an_engine_whose_containers_cannot_be_fenced_is_not_used() {
    for (info, is_used) in [
        (json!({ "CgroupDriver": "systemd", "SecurityOptions": ["name=cgroupns"] }), true),
        (json!({ "CgroupDriver": "systemd", "SecurityOptions": ["name=cgroupns", "name=rootless"] }), false),
        (json!({ "CgroupDriver": "none" }), false),
    ] {
        let (_directory, client) =
            scripted(
                move |request| {
                    if request == "GET /version" { about("1.12", "1.41") } else { (200, info.to_string()) }
                },
            );
        match client.info().await {
            Ok(info) => assert!(is_used && info.cgroup_driver == CgroupDriver::Systemd, "{info:?}"),
            Err(error) => assert!(!is_used && error.is_transient() && error.message.contains("rootless"), "{error}"),
        }
    }
}

#[test]
fn start_failure_omits_runtime_boilerplate() {
    let text = "failed to create task for container: failed to create shim task: OCI runtime create failed: runc \
                create failed: unable to start container process: exec: \"/app\": permission denied";
    let message = refusal(StatusCode::BAD_REQUEST, text).message;
    assert_eq!(message, "the container engine reported: exec: \"/app\": permission denied");
}

#[tokio::test]
async fn distinguishes_rejections_from_an_unavailable_runtime() {
    let (_directory, client) = scripted(|request| match request.trim_start_matches("GET /v1.41") {
        "GET /version" => about("1.12", "1.41"),
        "/gone" => (404, json!({ "message": "No such container: a" }).to_string()),
        "/away" => (500, json!({ "message": "transport is closing: unavailable" }).to_string()),
        "/lines" => (200, "{\"a\":1}\r\n\n{\"a\":2}".to_owned()),
        _ => (500, "plain words\n".to_owned()),
    });
    assert_eq!(client.get("/gone").await.unwrap_err().kind, EngineErrorKind::Missing);
    assert_eq!(client.get("/away").await.unwrap_err().kind, EngineErrorKind::Unanswered);
    assert_eq!(
        client.get("/no").await.unwrap_err(),
        EngineError::refused("the container engine reported: plain words")
    );
    let mut lines = client.stream(Request::get("/lines")).await.unwrap();
    for expected in [Some(json!({ "a": 1 })), Some(json!({ "a": 2 })), None] {
        assert_eq!(lines.line().await.unwrap(), expected);
    }
}
