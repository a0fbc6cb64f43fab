//! Runs this release's commands against recorded responses from nodes of earlier releases, and against responses that
//! later releases might send. `tests/release/commands.rs` records the responses.

use std::{
    fs,
    io::{BufReader, Write as _},
    os::unix::net::{UnixListener, UnixStream},
    process::Output,
    thread,
};

use postroad_test_support::tour::{
    Program,
    http::{Exchange, Message, Recorded},
    script,
};
use serde_json::{Value, json};

use super::shape::is_field;

fn recorded(release: &str) -> Vec<Recorded> {
    let text = fs::read_to_string(script::path("answers").join(release)).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs a command against a mock node that only has these responses. Returns the command's output and the requests that
/// it sent.
fn run(line: &str, exchanges: &[Exchange]) -> (Output, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("api.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    thread::scope(|scope| {
        let node = scope.spawn(|| {
            let mut requests = Vec::new();
            for mut client in listener.incoming().flatten() {
                let Ok(request) = Message::read(&mut BufReader::new(&client)) else { break };
                // Earlier releases ignore unknown query parameters.
                let asked = format!("{} {}", request.word(0), request.word(1).trim_end_matches("?reports=settled"));
                let known = exchanges.iter().find(|exchange| format!("{} {}", exchange.method, exchange.path) == asked);
                let unknown = json!({ "error": { "code": "USAGE", "message": format!("the API has no {asked}") } });
                let (status, body) =
                    known.map_or((400, unknown.to_string()), |exchange| (exchange.status, exchange.answer.to_string()));
                write!(client, "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
                requests.push(asked);
            }
            requests
        });
        let output = Program::own().command(&line.split(' ').collect::<Vec<_>>()).arg("--node").arg(&socket).output();
        // A connection without a request stops the node.
        drop(UnixStream::connect(&socket));
        (output.unwrap(), node.join().unwrap())
    })
}

fn printed(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn commands_parse_responses_from_every_earlier_release() {
    let mut releases = 0;
    let mut too_old = 0;
    for file in fs::read_dir(script::path("answers")).unwrap() {
        let release = file.unwrap().file_name().into_string().unwrap();
        for Recorded { line, exit, error, exchanges } in recorded(&release) {
            let (output, _) = run(&format!("{line} --json"), &exchanges);
            let found = (output.status.code(), printed(&output)["error"]["code"].as_str().map(str::to_owned));
            too_old += usize::from(error.as_deref() == Some("NODE_TOO_OLD"));
            assert_eq!(found, (exit, error), "{line} against {release}: {}", printed(&output));
        }
        releases += 1;
    }
    assert!(releases >= 6 && too_old > 0, "{releases} releases, {too_old} features that they lack");
}

/// Adds a field that this release does not know to every object, except maps and enum variants.
fn add_unknown_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_unknown_fields),
        Value::Object(fields) => {
            let is_secret = fields.contains_key("version");
            let inner = fields.iter_mut().filter(|(key, _)| !(is_secret && *key == "target"));
            // The keys of this map are enum values, not field names.
            let inner = inner.filter(|(key, _)| *key != "by_state");
            inner.for_each(|(_, value)| add_unknown_fields(value));
            // Reuse another field's value, so that the result is also valid if the object is a map whose keys look like
            // field names.
            if let Some(other) = fields.values().next().cloned().filter(|_| fields.keys().all(|key| is_field(key))) {
                fields.insert("of_a_later_release".to_owned(), other);
            }
        }
        _ => {}
    }
}

#[test]
fn commands_ignore_unknown_fields() {
    for Recorded { line, exit, mut exchanges, .. } in
        ["ce361c7.jsonl", "28d9111.jsonl", "982b678.jsonl", "154e8255.jsonl", "af87fb28.jsonl"]
            .into_iter()
            .flat_map(recorded)
    {
        for exchange in &mut exchanges {
            add_unknown_fields(&mut exchange.answer["data"]);
        }
        let (output, _) = run(&line, &exchanges);
        assert!(output.status.code() == exit && !output.stdout.is_empty(), "{line}: {output:?}");
    }
}

/// Returns the recorded responses for a command, after applying `change` to the data of the first one.
fn changed(line: &str, change: impl FnOnce(&mut Value)) -> Vec<Exchange> {
    let mut exchanges = recorded("ce361c7.jsonl").into_iter().find(|exchange| exchange.line == line).unwrap().exchanges;
    change(&mut exchanges[0].answer["data"]);
    exchanges
}

#[test]
fn unknown_value_is_omitted_with_warning_or_fails_with_raw_response() {
    let newer = changed("node list", |data| data["nodes"][0]["roles"] = json!(["control", "oracle"]));
    let list = printed(&run("node list --json", &newer).0);
    assert_eq!(list["data"]["nodes"][0]["roles"][1], "oracle");
    assert_eq!(list["warnings"], json!(["the node is newer than this command, so the output omits: oracle"]));
    let newer = changed("status", |data| data["severity"] = json!("burning"));
    let error = printed(&run("status --json", &newer).0)["error"].take();
    assert_eq!(
        (&error["code"], &error["details"]["answer"]["severity"]),
        (&json!("ANSWER_MALFORMED"), &json!("burning"))
    );
}

#[test]
fn rejects_change_that_would_drop_spec_fields_of_newer_node() {
    for (show, change) in [
        ("workload show many-1", "workload set many-1 --copies 3"),
        ("workload show strict-1", "workload disable strict-1 --yes"),
        ("health server show up-1", "health server set up-1 --route web"),
    ] {
        let newer = changed(show, |data| data["spec"]["image"] = json!("api:2"));
        let (output, requests) = run(&format!("{change} --json"), &newer);
        assert_eq!(printed(&output)["error"]["code"], "COMMAND_TOO_OLD", "{change}");
        assert!(requests.iter().all(|request| request.starts_with("GET ")), "{change}: {requests:?}");
    }
}
