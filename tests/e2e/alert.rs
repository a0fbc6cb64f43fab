//! Alert delivery. A real node notifies a web server, a program and a mail server when a problem starts and when it is
//! resolved.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_actors::ports::alert::{AlertSender as _, OutgoingAlert};
use postroad_cluster::alert::{
    message::{AlertMessage, Integration},
    notifier::Policy,
};
use postroad_core::time::WallTime;
use postroad_host::config::alert::{Alert, WebhookFormat};
use postroad_services::alert::SystemAlertSender;
use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports, programs,
};
use ring::hmac;
use rustix::process::Signal;
use serde_json::Value;

const SECRET: &str = "a secret of the test";

/// A request received by the test web server.
#[derive(Clone, Debug)]
struct Request {
    line: String,
    headers: BTreeMap<String, String>,
    body: String,
}

/// A server that records what it receives.
#[derive(Clone)]
struct Server<T> {
    port: u16,
    got: Arc<Mutex<Vec<T>>>,
}

impl<T: Clone + Send + 'static> Server<T> {
    fn start(serve: impl Fn(TcpStream) -> Option<T> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let got = Arc::default();
        let kept: Arc<Mutex<Vec<T>>> = Arc::clone(&got);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                kept.lock().unwrap().extend(serve(stream));
            }
        });
        Self { port, got }
    }

    fn got(&self) -> Vec<T> {
        self.got.lock().unwrap().clone()
    }
}

/// Reads one request and responds with the status that `status` returns for it. A body may follow the status after `|`.
fn answer(stream: TcpStream, status: impl Fn(&Request) -> &'static str) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        match line.trim_end() {
            "" => break,
            line => lines.push(line.to_owned()),
        }
    }
    let header = |line: &String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: BTreeMap<String, String> = lines.iter().skip(1).filter_map(header).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;
    let request = Request { line: lines.first()?.clone(), headers, body: String::from_utf8(body).unwrap() };
    let status = status(&request);
    let (status, body) = status.split_once('|').unwrap_or((status, ""));
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nlocation: /elsewhere\r\n\r\n{body}", body.len());
    reader.into_inner().write_all(response.as_bytes()).ok()?;
    Some(request)
}

fn receive_mail(stream: TcpStream) -> Option<String> {
    receive_mail_unless(stream, |_| None)
}

/// Accepts one message over SMTP. Returns the commands and their replies, followed by the message. `refusal` can
/// override the reply to any command.
fn receive_mail_unless(stream: TcpStream, refusal: impl Fn(&str) -> Option<&'static str>) -> Option<String> {
    let mut writer = stream.try_clone().ok()?;
    let mut respond = |text: &str| writer.write_all(format!("{text}\r\n").as_bytes()).ok();
    let mut reader = BufReader::new(stream);
    let mut mail = String::new();
    let mut is_data = false;
    respond("220 mail.example.com")?;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).ok()? == 0 {
            return (!mail.is_empty()).then_some(mail);
        }
        match line.trim_end() {
            "." if is_data => {
                is_data = false;
                respond("250 taken")?;
            }
            _ if is_data => mail.push_str(&line),
            "DATA" => {
                is_data = true;
                respond("354 start mail input")?;
            }
            "QUIT" => {
                respond("221 bye")?;
                return Some(mail);
            }
            command => {
                let usual = match command.split(' ').next() {
                    Some("EHLO") => "250-mail.example.com\r\n250 AUTH PLAIN",
                    Some("AUTH") => "235 welcome",
                    _ => "250 ok",
                };
                let reply = refusal(command).unwrap_or(usual);
                mail.extend([command, " ", &reply[..3], "\n"]);
                respond(reply)?;
            }
        }
    }
}

/// Verifies the request's signature and returns its message.
fn signed(request: &Request) -> Value {
    let signature = &request.headers["postroad-signature"];
    let (time, mac) = signature.strip_prefix("t=").unwrap().split_once(",v1=").unwrap();
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let bytes: Vec<u8> =
        (0..mac.len()).step_by(2).map(|at| u8::from_str_radix(&mac[at..at + 2], 16).unwrap()).collect();
    hmac::verify(&key, format!("{time}.{}", request.body).as_bytes(), &bytes).unwrap();
    serde_json::from_str(&request.body).unwrap()
}

/// Polls until `find` returns a value.
fn until<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn problem_and_resolution_are_sent_through_every_integration() {
    // The first delivery of an alert for a new problem fails.
    let attempts = AtomicUsize::new(0);
    let web = Server::start(move |stream| {
        answer(stream, |request| {
            let is_first = request.body.contains("\"begin\"") && attempts.fetch_add(1, Ordering::Relaxed) == 0;
            if is_first { "500 Internal Server Error" } else { "204 No Content" }
        })
    });
    let mail = Server::start(receive_mail);
    let mut hosts = Hosts::new(1);
    let secret = hosts.path("secret");
    let program = hosts.path("notify");
    let log = hosts.path("notified");
    fs::write(&secret, format!("{SECRET}\n")).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let script =
        format!("#!/bin/sh\nread -r json\necho \"$POSTROAD_EVENT $POSTROAD_TITLE $json\" >> {}\n", log.display());
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    let web_port = web.port;
    let mail_port = mail.port;
    let config = format!(
        "[alert]\nwebhook = \"http://127.0.0.1:{web_port}/hook?key=7\"\nsecret_file = \"{}\"\ncommand = \"{}\"\n\
         heartbeat = \"http://127.0.0.1:{web_port}/heartbeat\"\nmail_to = \"ops@example.com, kim@example.com\"\n\
         mail_from = \"Postroad <postroad@example.com>\"\nmail_server = \"smtp://127.0.0.1:{mail_port}\"\n\
         severity = \"degraded\"\nbegins_after_seconds = 1\nends_after_seconds = 1\n",
        secret.display(),
        program.display()
    );
    hosts.configure(0, &config);
    let shown = hosts.cli(0, "config show").done().to_string();
    assert!(!shown.contains("key=7") && shown.contains("(not shown)"), "addresses may hold secrets: {shown}");
    hosts.init_cluster();

    // A test alert reaches every integration.
    let tests = hosts.cli(0, "alert test").done();
    let integrations: Vec<&str> =
        tests.as_array().unwrap().iter().map(|test| test["integration"].as_str().unwrap()).collect();
    assert_eq!(integrations, ["webhook", "command", "mail", "heartbeat"], "{tests}");
    assert!(tests.as_array().unwrap().iter().all(|test| test["error"].is_null()), "{tests}");
    let test = web.got().into_iter().find(|request| request.line.starts_with("POST /hook?key=7 ")).unwrap();
    assert_eq!((&signed(&test)["event"], &signed(&test)["cluster"]), (&"test".into(), &"harbour".into()));
    until("the node sends heartbeats automatically", || {
        let heartbeats = web.got().iter().filter(|request| request.line.starts_with("GET /heartbeat ")).count();
        (heartbeats >= 2).then_some(())
    });

    // Cause a real problem: a balancer whose node has no configuration file for it.
    hosts.cli(0, "balancer add orders --to db-1=127.0.0.1:1 --on ams-1").done();
    let messages = |event: &str| {
        let posted = web.got().into_iter().filter(|request| request.line.starts_with("POST"));
        posted.map(|request| signed(&request)).filter(|message| message["event"] == event).collect::<Vec<_>>()
    };
    let begun = until("the alert is sent again after the failure", || {
        Some(messages("begin")).filter(|messages| messages.len() >= 2)
    });
    assert_eq!(begun[0]["id"], begun[1]["id"], "a retry should have the same id, so that receivers can deduplicate it");
    let problem = &begun[1]["problems"][0];
    assert_eq!((&begun[1]["count"], &problem["code"]), (&1.into(), &"BALANCER_NOT_CONFIGURED".into()), "{begun:?}");
    assert!(
        problem["hint"].as_str().unwrap().contains("postroad balancer example"),
        "the hint should suggest the next command: {problem}"
    );
    let list = hosts.until(0, "alert list", |list| !list["open"][0]["notified"].is_null());
    assert_eq!(
        (&list["open"][0]["by"], list["waiting"].as_array().map(Vec::len)),
        (&"ams-1".into(), Some(0)),
        "{list}"
    );

    // Resolve the problem.
    hosts.cli(0, "balancer remove orders --yes").done();
    let over = until("the resolution is sent", || messages("end").pop());
    assert_eq!((&over["problems"][0]["code"], messages("begin").len()), (&problem["code"], 2), "{over}");
    hosts.until(0, "alert list", |list| list["open"].as_array().is_some_and(Vec::is_empty));
    let written = until("the program and the mail server receive the resolution", || {
        let written = fs::read_to_string(&log).ok().filter(|text| text.contains("end harbour: resolved: "))?;
        (mail.got().len() >= 3).then_some(written)
    });
    let events = written.lines().filter(|line| line.contains(" harbour: ") && !line.starts_with(' '));
    assert_eq!(events.count(), 3, "expected test, begin and end events: {written}");
    let mails = mail.got();
    assert!(mails[1].contains("From: Postroad <postroad@example.com>"), "{}", mails[1]);
    assert!(mails[1].contains("Subject: harbour: degraded: ") && mails[1].contains("kim@example.com"), "{}", mails[1]);
}

#[test]
fn reports_undelivered_alerts() {
    let web = Server::start(|stream| answer(stream, |_| "302 Found"));
    let mut hosts = Hosts::new(1);
    hosts.configure(0, "[alert]\nmail_to = \"ops@example.com\"\n");
    let halves = hosts.cli(0, "config check").failed(3, "ALERT_INCOMPLETE");
    assert!(halves.contains("alert.mail_server"), "{halves}");
    hosts.configure(0, "");
    hosts.init_cluster();
    hosts.cli(0, "alert test").failed(3, "ALERT_NOT_CONFIGURED");
    hosts.signal(0, Signal::TERM);

    let config = format!(
        "[alert]\nwebhook = \"http://127.0.0.1:{}/secret\"\ncommand = \"/nowhere\"\nbegins_after_seconds = 1\n",
        web.port
    );
    hosts.configure(0, &config);
    hosts.start(0);
    let test = hosts.cli(0, "alert test");
    assert_eq!(test.exit, 1, "{}", test.text);
    let output = test.json["data"].to_string();
    assert!(output.contains("redirect") && output.contains("/nowhere") && !output.contains("/secret"), "{output}");
    assert!(
        web.got().iter().all(|request| request.line.starts_with("POST /secret ")),
        "redirects should not be followed"
    );
    // Having only one control node is a problem, and its alert cannot be delivered.
    let status = hosts.until(0, "status", |status| {
        status["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == "ALERT_UNDELIVERED")
    });
    assert_eq!(status["severity"], "degraded");
    // The command integration may have failed before the webhook.
    let list = hosts.until(0, "alert list", |list| list["failures"]["webhook"].is_string());
    assert!(list["failures"]["webhook"].as_str().unwrap().contains("redirect"), "{list}");
    assert!(list["open"][0]["notified"].is_null() && !list["waiting"].as_array().unwrap().is_empty(), "{list}");
}

#[tokio::test]
async fn each_recipient_gets_one_email_even_if_others_fail() {
    let greylisted = AtomicUsize::new(0);
    let mail = Server::start(move |stream| {
        receive_mail_unless(stream, |command| match command {
            "RCPT TO:<gone@example.com>" => Some("550 no such user"),
            "RCPT TO:<grey@example.com>" if greylisted.fetch_add(1, Ordering::Relaxed) == 0 => Some("450 come again"),
            _ => None,
        })
    });
    let sender = |to: &str, rest: &str| {
        SystemAlertSender::new(&Alert {
            webhook: None,
            format: WebhookFormat::Postroad,
            more_alertmanagers: None,
            secret_file: None,
            command: None,
            mail_to: Some(to.to_owned()),
            mail_from: Some("postroad@example.com".to_owned()),
            mail_server: Some(format!("smtp://kim:p%40ss@localhost:{}{rest}", mail.port)),
            heartbeat: None,
            policy: Policy::default(),
        })
    };
    let cluster = "harbour".parse().unwrap();
    let node = "ams-1".parse().unwrap();
    let outgoing = OutgoingAlert { id: "harbour-7".into(), cluster, node, message: AlertMessage::test(WallTime(0)) };
    let send = async |sender: &SystemAlertSender| sender.send(Integration::Mail, outgoing.clone()).await.unwrap_err();
    let session = |number: usize| until("the session ends", || mail.got().get(number).cloned());

    let all = sender("gone@example.com, ops@example.com, grey@example.com", "").unwrap();
    let first = send(&all).await;
    let second = send(&all).await;
    assert!(first.is_partial && !first.is_final && second.is_partial && second.is_final, "{first:?} {second:?}");
    assert!(second.reason.contains("2 of 3") && second.reason.contains("gone@example.com"), "{second:?}");
    let first = session(0);
    let second = session(1);
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let greeting = format!("EHLO {} 250", if host.contains('.') { host.trim() } else { "[127.0.0.1]" });
    for line in [&greeting, "AUTH PLAIN AGtpbQBwQHNz 235", "RCPT TO:<ops@example.com> 250", "Subject: harbour"] {
        assert!(first.contains(line), "{line}: {first}");
    }
    assert!(second.contains("RCPT TO:<grey@example.com> 250") && second.contains("Subject: harbour"), "{second}");
    assert_eq!(second.matches("RCPT TO").count(), 1, "{second}");

    let refused = send(&sender("gone@example.com", "/ams-1.example.com").unwrap()).await;
    assert!(refused.is_final && !refused.is_partial, "{refused:?}");
    assert!(session(2).starts_with("EHLO ams-1.example.com ") && !session(2).contains("Subject"), "{}", session(2));
    let unencrypted = send(&sender("ops@example.com", "?tls=required").unwrap()).await;
    assert!(unencrypted.reason.contains("encryption") && !session(3).contains("AUTH"), "{unencrypted:?}");
    let many = vec!["ops@example.com"; 101].join(",");
    assert!(sender(&many, "").unwrap_err().message.contains("the limit is 100"));
}

#[tokio::test]
async fn email_is_delivered_to_a_server_that_rejects_a_loopback_greeting() {
    let mail = Server::start(|stream| {
        receive_mail_unless(stream, |command| (command == "EHLO [127.0.0.1]").then_some("421 try again later"))
    });
    let sender = SystemAlertSender::new(&Alert {
        webhook: None,
        format: WebhookFormat::Postroad,
        more_alertmanagers: None,
        secret_file: None,
        command: None,
        mail_to: Some("ops@example.com".to_owned()),
        mail_from: Some("postroad@example.com".to_owned()),
        mail_server: Some(format!("smtp://127.0.0.1:{}", mail.port)),
        heartbeat: None,
        policy: Policy::default(),
    });
    let cluster = "harbour".parse().unwrap();
    let node = "ams-1".parse().unwrap();
    let outgoing = OutgoingAlert { id: "harbour-7".into(), cluster, node, message: AlertMessage::test(WallTime(0)) };
    sender.unwrap().send(Integration::Mail, outgoing).await.unwrap();
}

#[test]
fn mail_password_with_a_slash_is_reported_and_does_not_stop_the_node() {
    let mail = Server::start(|stream| receive_mail_unless(stream, |_| None));
    let mut hosts = Hosts::new(1);
    // The user name and the start of the password look like the address of the test's server.
    let server = format!("mail_server = \"smtp://127.0.0.1:{}/hush@mail.example.com\"", mail.port);
    hosts.configure(0, &format!("[alert]\nmail_to = \"a@example.com\"\nmail_from = \"b@example.com\"\n{server}\n"));
    hosts.init_cluster();
    for (command, exit) in [("alert test", 1), ("config check", 0)] {
        let output = hosts.cli(0, command);
        assert_eq!(output.exit, exit, "{output:?}");
        assert!(output.text.contains("%2F") && !output.text.contains("hush"), "{output:?}");
    }
    assert_eq!(mail.got(), Vec::<String>::new());
}

#[test]
fn urls_are_handled_like_curl_and_each_service_gets_its_format() {
    let web = Server::start(|stream| {
        answer(stream, |request| if request.line.starts_with("GET") { "200 OK|OK (not found)" } else { "200 OK" })
    });
    let mut hosts = Hosts::new(1);
    let port = web.port;
    let closed = ports::free_port();
    let first = "[alert]\nwebhook = \"http://127.0.0.1/\"\nformat = \"alertmanager\"";
    hosts.configure(0, &format!("{first}\nmore_alertmanagers = \"http://kim:se#cret@127.0.0.1/\"\n"));
    let refused = hosts.cli(0, "config check").failed(3, "ALERT_INVALID");
    assert!(refused.contains("%23") && !refused.contains("cret"), "{refused}");
    let posted = |line: &str| until(line, || web.got().into_iter().find(|request| request.line.starts_with(line)));

    let webhook = format!("webhook = \"http://kim:p%23a%40ss@localhost:{port}?id=1\"\nformat = \"discord\"");
    hosts.configure(0, &format!("[alert]\n{webhook}\nheartbeat = \"http://127.0.0.1:{port}/mistyped\"\n"));
    hosts.init_cluster();
    let tests = hosts.cli(0, "alert test").json["data"].clone();
    assert!(tests[0]["error"].is_null() && tests[1]["error"].to_string().contains("not found"), "{tests}");
    let request = posted("POST /?id=1 ");
    assert_eq!(request.headers["authorization"], "Basic a2ltOnAjYUBzcw==");
    assert!(request.body.contains("\"content\":\"harbour: test alert"), "{request:?}");
    hosts.signal(0, Signal::TERM);

    // Only the proxy that is set in the node's environment responds.
    hosts.configure(0, &format!("[alert]\nwebhook = \"http://127.0.0.1:{closed}/topic\"\nformat = \"ntfy\"\n"));
    let mut proxied = hosts.command(0, &["node"]);
    proxied.env("http_proxy", format!("http://127.0.0.1:{port}")).stdout(Stdio::null()).stderr(Stdio::null());
    hosts.nodes[0] = Some(proxied.spawn().unwrap());
    hosts.until(0, "status", |_| true);
    hosts.cli(0, "alert test").done();
    assert!(posted(&format!("POST http://127.0.0.1:{closed}/topic ")).headers["title"].starts_with("harbour: "));
    hosts.signal(0, Signal::TERM);

    // One of three Alertmanagers is down.
    let config = format!(
        "[alert]\nwebhook = \"http://127.0.0.1:{closed}/\"\nformat = \"alertmanager\"\nbegins_after_seconds = 1\n\
         more_alertmanagers = \"http://127.0.0.1:{port}/second, http://127.0.0.1:{port}/third\"\n"
    );
    hosts.configure(0, &config);
    hosts.start(0);
    // The failure is local to the notifier, whereas `notified` is cluster state, so either may appear first.
    let list = hosts.until(0, "alert list", |list| {
        !list["failures"]["webhook"].is_null() && !list["open"][0]["notified"].is_null()
    });
    assert!(list["lost"] == 0 && list["failures"]["webhook"].to_string().contains("connection refused"), "{list}");
    assert!(posted("POST /second ").body.contains("alertname") && posted("POST /third ").body.contains("alertname"));
}

#[test]
fn verifies_receiver_certificates_against_system_cas() {
    let Some(found) = programs::find(&["openssl"]) else { return };
    let mut hosts = Hosts::new(1);
    let certificate = hosts.path("web.pem");
    let key = hosts.path("web.key");
    let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost \
                -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE";
    let output = Command::new(&found[0])
        .args(make.split_whitespace())
        .args([&"-keyout".into(), &key, &"-out".into(), &certificate])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let port = ports::free_port();
    let mut server = Command::new(&found[0])
        .args(["s_server", "-www", "-4", "-accept", &port.to_string()])
        .args([&"-cert".into(), &certificate, &"-key".into(), &key])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    until("the server listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    hosts.configure(0, &format!("[alert]\nheartbeat = \"https://localhost:{port}/\"\n"));
    hosts.init_cluster();
    let unknown = hosts.cli(0, "alert test");
    hosts.signal(0, Signal::TERM);
    let mut trusting = hosts.command(0, &["node"]);
    trusting.env("SSL_CERT_FILE", &certificate).stdout(Stdio::null()).stderr(Stdio::null());
    hosts.nodes[0] = Some(trusting.spawn().unwrap());
    hosts.until(0, "status", |_| true);
    let known = hosts.cli(0, "alert test");
    server.kill().unwrap();
    server.wait().unwrap();
    assert!(unknown.exit == 1 && unknown.text.contains("this host") && unknown.text.contains("trust"), "{unknown:?}");
    assert_eq!(known.exit, 0, "{known:?}");
}
