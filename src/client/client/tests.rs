//! Tests the client against a mock node that serves canned responses on a Unix socket.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    os::unix::net::UnixListener,
    thread::{self, JoinHandle},
};

use postroad_api::types::LinkTest;
use serde_json::json;

use super::*;

/// Serves one request for each result, then returns the request line and body of every request.
fn node(socket: &Path, results: Vec<Result<Output, Failure>>) -> JoinHandle<Vec<String>> {
    let listener = UnixListener::bind(socket).unwrap();
    thread::spawn(move || {
        let mut requests = Vec::new();
        for result in results {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let head: Vec<String> =
                stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            requests.push(head[0].replace("HTTP/1.1", str::from_utf8(&body).unwrap()).trim_end().to_owned());
            let (status, response) = match result {
                Ok(output) => (200, output.envelope().to_string()),
                Err(failure) => (failure.kind.http_status(), failure.envelope().to_string()),
            };
            write!(stream.get_mut(), "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{response}", response.len())
                .unwrap();
        }
        requests
    })
}

fn client(socket: &Path) -> Client {
    Client::new(socket.to_owned(), "postroad node".to_owned())
}

#[test]
fn parses_response_and_records_trace_of_a_change() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("api.sock");
    let trace = Some(TraceId::unsampled(7));
    let changed = Output { trace, ..Output::new(json!({ "before": "fra", "leader": "par", "later": 1 }), "") };
    let node = node(&socket, vec![Ok(changed), Ok(Output::new(json!({ "links": 3 }), ""))]);
    let last_change = LastChange::default();
    let client = client(&socket).noting(last_change.clone());

    let (stepped_down, _) = client.call(endpoint::CONTROL_STEP_DOWN.request()).unwrap();
    assert_eq!(stepped_down.leader.as_deref(), Some("par"));
    assert_eq!(client.call(endpoint::LINK_LIST.request()).unwrap_err().code, "ANSWER_MALFORMED");
    assert_eq!(last_change.trace(), trace);
    assert_eq!(node.join().unwrap(), ["POST /api/control/step-down {}", "GET /api/links"]);
}

#[test]
fn falls_back_to_old_endpoint_or_reports_node_too_old() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("api.sock");
    let unknown = || Err(Failure::usage(format!("{} such route", compat::NO_ROUTE)));
    let node = node(&socket, vec![unknown(), Ok(Output::new(json!({ "beat_us": 5 }), "")), unknown()]);

    let test = LinkTest { kind: "relay-loss".to_owned(), seconds: 1 };
    assert_eq!(client(&socket).send(endpoint::LINK_TEST.with("db", &test)).unwrap().data["interval_us"], 5);
    assert_eq!(client(&socket).send(endpoint::SECRET_LIST.request()).unwrap_err().code, "NODE_TOO_OLD");
    let expected = [
        r#"POST /api/links/db/test {"kind":"relay-loss","seconds":1}"#,
        r#"POST /api/links/db/trial {"kind":"death","seconds":1}"#,
        "GET /api/secrets",
    ];
    assert_eq!(node.join().unwrap(), expected);
}

#[test]
#[cfg(target_os = "linux")]
fn connects_to_socket_whose_path_exceeds_the_address_limit() {
    let directory = tempfile::tempdir().unwrap();
    let short = directory.path().join("api.sock");
    let long = directory.path().join("long".repeat(40)).join("api.sock");
    std::fs::create_dir(long.parent().unwrap()).unwrap();
    let absent = client(&long).send(endpoint::STATUS_SHOW.request()).unwrap_err();
    assert_eq!(absent.message, format!("no node is running here: {} does not exist", long.display()));
    assert_eq!(absent.hint.as_deref(), Some("Start it: postroad node"));

    let node = node(&short, vec![Ok(Output::new(json!(1), ""))]);
    std::fs::rename(&short, &long).unwrap();
    assert_eq!(client(&long).send(endpoint::STATUS_SHOW.request()).unwrap().data, 1);
    assert_eq!(node.join().unwrap(), ["GET /api/status"]);
}
