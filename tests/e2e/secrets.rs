//! Uses secrets as an operator would, and searches for their values in everything that the cluster stores or shows.

use std::{fmt::Write as _, fs, io::Write as _, path::Path, process::Stdio};

use postroad_cluster::workload::secret::limits::{OVERHEAD_BYTES, VALUE_BYTES_MAX};
use postroad_test_support::{
    advised,
    console::{reader_url, request},
    hosts::{CommandOutput, Hosts},
    ports::free_address,
    wait::eventually,
    workloads::{NAMES, cluster, join_relays},
};
use postroad_trust::{SecretValue, sha256};
use serde_json::{Value, json};

/// A program that copies its secrets to a file for the test, and rejects any password that starts with `wrong`.
const PROGRAM: &str = "#!/bin/sh
case $PASSWORD in wrong*) echo the database has refused the password; exit 1;; esac
{ printf %s \"$PASSWORD\"; cat \"$CREDENTIALS_DIRECTORY/tls.key\"; } >OUT.new && mv OUT.new OUT
while :; do sleep 0.2; done
";

/// The size of the binary value. No other data on a node has this length, so the length identifies its ciphertext.
const KEY_BYTES: usize = 3_001;

/// The host that may run the workload, and a host that only votes on its lease.
const RUNS: usize = 1;
const VOTES: usize = 2;

/// Runs `secret set` on the control node, with the value on standard input.
fn set(hosts: &Hosts, name: &str, value: &[u8]) -> CommandOutput {
    let mut command = hosts.command(0, &["--json", "secret", "set", name]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(value).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
}

fn hex(bytes: &[u8]) -> Vec<u8> {
    let digits = bytes.iter().fold(String::new(), |mut digits, byte| {
        write!(digits, "{byte:02x}").unwrap();
        digits
    });
    digits.into_bytes()
}

/// Returns the bytes in raw form, and as they would appear in hex, JSON, `Debug` and Base64 at each alignment.
fn forms(bytes: &[u8]) -> Vec<Vec<u8>> {
    let numbers = |between: &str| bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(between).into_bytes();
    let base64 = (0..3).map(|at| SecretValue::new(bytes[at..at + 18].to_vec()).to_base64().into_bytes());
    [bytes.to_vec(), hex(bytes), numbers(","), numbers(", ")].into_iter().chain(base64).collect()
}

fn holds(content: &[u8], part: &[u8]) -> bool {
    content.windows(part.len()).any(|window| window[0] == part[0] && window == part)
}

/// Returns every regular file under a directory, with its content.
fn files(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(files(&entry.path())),
            Ok(kind) if kind.is_file() => {
                found.extend(fs::read(entry.path()).map(|content| (entry.path().display().to_string(), content)));
            }
            _ => {}
        }
    }
    found
}

/// Returns the command lines of this cluster's nodes and of all their descendants.
fn argument_lists(hosts: &Hosts) -> Vec<(String, Vec<u8>)> {
    let directory = hosts.path("").display().to_string();
    let read = |pid: &str| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let all = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut pids: Vec<String> = all.filter(|pid| holds(&read(pid), directory.as_bytes())).collect();
    // The keeper and the replica's init process are between a node and the program in the process tree.
    let mut next = 0;
    while let Some(pid) = pids.get(next).cloned() {
        next += 1;
        for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            for child in fs::read_to_string(task.path().join("children")).unwrap_or_default().split_whitespace() {
                if !pids.iter().any(|known| known == child) {
                    pids.push(child.to_owned());
                }
            }
        }
    }
    pids.iter().map(|pid| (format!("the arguments of process {pid}"), read(pid))).collect()
}

/// Returns all pages, API responses and recordings that the nodes serve.
fn shown(hosts: &Hosts, console: &str, traces: &[&str]) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    // Another node may be too slow to deliver a page, so required pages are requested until they succeed.
    let mut page = |path: String, is_required: bool| {
        let mut body = String::new();
        eventually(&format!("{path} is shown"), || {
            let (status, _, response) = request(console, "GET", &path, "");
            body = response;
            status == 200 || !is_required
        });
        found.push((path, body.clone().into_bytes()));
        body
    };
    for path in ["/", "/workloads", "/control", "/tree", "/metrics", "/api/console/audit", "/api/console/alerts"] {
        page(path.to_owned(), true);
    }
    for trace in traces {
        page(format!("/api/console/trace/{trace}"), true);
    }
    for node in NAMES {
        let actors = page(format!("/api/console/actors?limit=100&node={node}"), true);
        let actors: Value = serde_json::from_str(&actors).unwrap();
        let rows = actors["data"]["rows"].as_array().unwrap_or_else(|| panic!("{actors}"));
        assert!(rows.iter().any(|row| row["path"] == "node/self"), "{actors}");
        for path in rows.iter().filter_map(|row| row["path"].as_str()) {
            // `node/self` holds the node's snapshot. Other actors may have stopped in the meantime.
            page(format!("/api/console/actor/{path}?node={node}"), path == "node/self");
            page(format!("/api/console/recording/{path}?node={node}"), path == "node/self");
        }
    }
    for line in
        ["status", "diagnose", "audit", "secret list", "workload show api", "workload history api", "workload logs api"]
    {
        let output = hosts.cli(0, line);
        assert!(!output.json["data"].is_null(), "{line}: {}", output.text);
        found.push((line.to_owned(), output.text.into_bytes()));
    }
    found
}

/// Returns the start of the binary value's ciphertext in these files. It is located by its length prefix.
fn ciphertext(files: &[(String, Vec<u8>)]) -> Option<Vec<u8>> {
    let [low, high] = u16::try_from(KEY_BYTES + OVERHEAD_BYTES).unwrap().to_le_bytes();
    // The key number comes first. It is random, so it is encoded as a marker and eight bytes.
    let mut windows = files.iter().flat_map(|(_, content)| content.windows(12 + 32));
    windows.find(|window| window[0] == 253 && window[9..12] == [251, low, high]).map(|window| window[12..].to_vec())
}

#[test]
fn a_secret_reaches_its_replica_and_nothing_else() {
    let mut hosts = cluster("");
    let address = free_address();
    // `cluster` would mistake part of the variable's name for its own placeholder.
    fs::write(hosts.path("api"), PROGRAM.replace("OUT", &hosts.path("got").display().to_string())).unwrap();
    let verbose = "[workload]\nrun = \"on\"\n[log]\nlevel = \"debug\"\n";
    hosts.signal(0, rustix::process::Signal::TERM);
    hosts.configure(0, &format!("{verbose}[console]\nserve = \"on\"\nlisten = \"{address}\"\n"));
    hosts.start(0);
    for host in [RUNS, VOTES] {
        hosts.configure(host, verbose);
    }
    join_relays(&mut hosts);

    // Every value contains this marker, which appears nowhere else on this machine.
    let marker = hex(&sha256(&[hosts.path("marker").as_os_str().as_encoded_bytes()])[..12]);
    let password = |prefix: &str| [prefix.as_bytes(), &marker].concat();
    let key: Vec<u8> = marker.iter().copied().chain((0..=255).cycle()).take(KEY_BYTES).collect();
    let got = |prefix: &str| {
        let expected = [password(prefix), key.clone()].concat();
        eventually(&format!("the replica has the {prefix} password"), || {
            fs::read(hosts.path("got")).is_ok_and(|got| got == expected)
        });
    };

    let program = hosts.path("api").display().to_string();
    let add = format!(
        "workload add api --run {program} --on fra-1 --prove-after 1 --secret-env PASSWORD=db --secret-file tls=tls.key"
    );
    fs::write(hosts.path("tls.key"), &key).unwrap();
    let from_file = format!("secret set tls --file {}", hosts.path("tls.key").display());
    let hint = hosts.cli(0, &add).failed(3, "SECRET_UNKNOWN");
    assert!(advised::commands(&hint).iter().any(|command| command.starts_with("secret set")), "{hint}");
    let as_argument = hosts.cli(0, "secret set db hunter2");
    assert!(as_argument.exit == 2 && !as_argument.text.contains("hunter2"), "{}", as_argument.text);
    for bad in [&b""[..], b"\n", &vec![b'x'; VALUE_BYTES_MAX + 1]] {
        set(&hosts, "db", bad).failed(3, "SECRET_INVALID");
    }
    set(&hosts, "largest", &vec![0xff; VALUE_BYTES_MAX]).done();
    hosts.cli(0, "secret remove largest --yes").done();
    hosts.cli(VOTES, &from_file).failed(3, "NOT_CONTROL");
    hosts.cli(0, &from_file).done();
    set(&hosts, "db", &[password("first"), b"\r\n".to_vec()].concat()).done();
    hosts.cli(0, &add).done();
    got("first");
    hosts.cli(0, "workload wait api").done();

    let rotated = set(&hosts, "db", &password("second"));
    assert_eq!((rotated.exit, &rotated.json["data"]["rollouts"][0]["workload"]), (0, &json!("api")), "{rotated:?}");
    got("second");
    let same = set(&hosts, "db", &password("second")).done();
    assert_eq!((&same["changed"], &same["rollouts"]), (&json!(false), &json!([])), "{same}");
    set(&hosts, "db", &key).failed(3, "SECRET_INVALID");

    // Use a longer trial period, so that the failure comes first regardless of how slowly the program starts.
    hosts.cli(0, "workload set api --prove-after 600").done();
    fs::remove_file(hosts.path("got")).unwrap();
    let failed = set(&hosts, "db", &password("wrong"));
    assert!(failed.exit == 1 && failed.text.contains("has refused the password"), "{failed:?}");
    got("second");
    let listed = hosts.cli(0, "secret list").done();
    assert_eq!(
        (&listed["secrets"][0]["used_by"], &listed["secrets"][0]["outdated"]),
        (&json!(["api"]), &json!(["api"]))
    );

    let data = |host: usize| files(&hosts.path(&format!("data-{host}")));
    eventually("the workload's node has stored its snapshot", || ciphertext(&data(RUNS)).is_some());
    let ciphertext = ciphertext(&data(RUNS)).unwrap();
    let is_in = |places: &[(String, Vec<u8>)]| places.iter().any(|(_, content)| holds(content, &ciphertext));
    assert!(is_in(&data(0)), "the ciphertext should be in the control node's log");
    assert!(!is_in(&data(VOTES)), "a node that cannot run the workload has its ciphertext");

    let token = hosts.token("node")["token"].as_str().unwrap().to_owned();
    let traces = [&rotated, &failed].map(|printed| printed.json["trace"].as_str().unwrap());
    let mut places = shown(&hosts, &reader_url(&hosts, 0, address), &traces);
    for (place, content) in &places {
        assert!(!forms(&ciphertext).iter().any(|form| holds(content, form)), "{place} shows the ciphertext");
        assert!(!holds(content, &token.as_bytes()[token.len() - 16..]), "{place} shows a token");
    }
    // A program may print passwords that the cluster does not know about, and plain nodes can read these pages.
    let is_for_operators = |place: &str| ["workload history api", "workload logs api"].contains(&place);
    let output = forms(b"the database has refused");
    let has_output = |(_, content): &&(String, Vec<u8>)| output.iter().any(|form| holds(content, form));
    let found: Vec<_> = places.iter().filter(has_output).map(|(place, _)| place).collect();
    assert!(!found.is_empty() && found.iter().all(|place| is_for_operators(place)), "output found in {found:?}");
    let arguments = argument_lists(&hosts);
    assert!(arguments.iter().any(|(_, line)| holds(line, program.as_bytes())), "the replica's process is missing");
    places.extend(arguments);
    places.extend([&rotated, &failed].map(|printed| ("secret set".to_owned(), printed.text.clone().into_bytes())));
    for host in 0..NAMES.len() {
        places.extend(data(host));
        places.push((format!("the log of host {host}"), hosts.log(host).into_bytes()));
    }
    let hashes = [password("second"), key.clone()].map(|value| sha256(&[&value]));
    let wanted: Vec<Vec<u8>> = forms(&marker).into_iter().chain(hashes.iter().flat_map(|hash| forms(hash))).collect();
    let received = fs::read(hosts.path("got")).unwrap();
    assert!(wanted.iter().any(|form| holds(&received, form)), "the search missed a known value");
    for (place, content) in &places {
        let found = wanted.iter().find(|form| holds(content, form));
        assert_eq!(found.map(|form| form.escape_ascii().to_string()), None, "{place} contains a value or its hash");
    }
    println!("searched {} places, {} bytes", places.len(), places.iter().map(|(_, bytes)| bytes.len()).sum::<usize>());

    let hint = hosts.cli(0, "secret remove db --yes").failed(3, "SECRET_IN_USE");
    let advice = advised::commands(&hint).into_iter().find(|command| command.starts_with("workload set")).unwrap();
    hosts.cli(0, &format!("{advice} --prove-after 1")).done();
    hosts.cli(0, "secret remove db --yes").done();
    hosts.cli(0, "secret remove db --yes").failed(3, "SECRET_UNKNOWN");
    hosts.cli(0, "workload stop api").done();
}
