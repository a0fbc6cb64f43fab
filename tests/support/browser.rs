//! Drives a headless Chromium through the `WebDriver` protocol over plain HTTP.

use std::{
    io::{BufRead, BufReader, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::ports;

// The protocol's codes for non-printing keys.
const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';
const SHIFT: char = '\u{e008}';

/// The size and colour scheme of a page.
#[derive(Clone, Copy)]
pub struct Mode {
    pub dark: bool,
    pub width: u32,
    pub height: u32,
}

/// A browser, which is closed when this is dropped.
pub struct Browser {
    driver: Child,
    port: u16,
    session: String,
    profile: tempfile::TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let port = ports::free_port();
        let mut command = Command::new("chromedriver");
        let profile = tempfile::tempdir().unwrap();
        // Without this log there is no way to tell why a browser exited.
        let log = profile.path().join("driver.log");
        command.args([format!("--port={port}"), format!("--log-path={}", log.display()), "--verbose".to_owned()]);
        let driver = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let until = Instant::now() + Duration::from_mins(1);
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(Instant::now() < until, "chromedriver is not listening");
            std::thread::sleep(Duration::from_millis(50));
        }
        let mut browser = Self { driver, port, session: String::new(), profile };
        let directory = format!("--user-data-dir={}", browser.profile.path().display());
        // The sandbox is disabled because tests run as root. The browser's own background requests are disabled too, so
        // that it only loads the page under test.
        let arguments = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--hide-scrollbars",
            &directory,
        ];
        let options = json!({ "goog:chromeOptions": { "args": arguments }, "goog:loggingPrefs": { "browser": "ALL" } });
        let created = browser.call("POST", "/session", &json!({ "capabilities": { "alwaysMatch": options } }));
        let output = || std::fs::read_to_string(&log).unwrap_or_default();
        let session = created["sessionId"]
            .as_str()
            .unwrap_or_else(|| panic!("cannot create a browser session: {created}\n{}", output()));
        session.clone_into(&mut browser.session);
        browser
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(2))).unwrap();
        let body = if method == "POST" { body.to_string() } else { String::new() };
        let length = body.len();
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        )
        .unwrap();
        let response = body_of(&mut BufReader::new(stream));
        let mut value: Value = serde_json::from_slice(&response)
            .unwrap_or_else(|error| panic!("{path}: {error}: {}", String::from_utf8_lossy(&response)));
        value["value"].take()
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let value = self.call(method, &format!("/session/{}{path}", self.session), body);
        assert!(value["error"].is_null(), "{path}: {value}");
        value
    }

    fn send_cdp(&self, command: &str, parameters: &Value) {
        self.ask("POST", "/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }));
    }

    /// Sets the viewport and colour scheme for subsequent pages.
    pub fn mode(&mut self, mode: Mode) {
        let scheme = if mode.dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.send_cdp("Emulation.setEmulatedMedia", &features);
        let metrics = json!({
            "width": mode.width, "height": mode.height, "deviceScaleFactor": 1, "mobile": mode.width < 600,
        });
        self.send_cdp("Emulation.setDeviceMetricsOverride", &metrics);
    }

    pub fn trust_any_certificate(&mut self) {
        self.send_cdp("Security.setIgnoreCertificateErrors", &json!({ "ignore": true }));
    }

    pub fn open(&mut self, address: &str) {
        self.ask("POST", "/url", &json!({ "url": address }));
    }

    /// Runs a script and returns its result.
    pub fn run(&mut self, script: &str) -> Value {
        let value = self.try_run(script);
        assert!(value["error"].is_null(), "{script}: {}\non {}", value["message"], self.describe_page());
        value
    }

    fn try_run(&self, script: &str) -> Value {
        let path = format!("/session/{}/execute/sync", self.session);
        self.call("POST", &path, &json!({ "script": script, "args": [] }))
    }

    /// The page's URL and the start of its text.
    fn describe_page(&self) -> String {
        let page = self.try_run("return document.documentURI + ' ' + document.body?.innerText.slice(0, 1000)");
        page.as_str().unwrap_or_default().to_owned()
    }

    pub fn text(&mut self, script: &str) -> String {
        self.run(script).as_str().unwrap_or_default().to_owned()
    }

    pub fn number(&mut self, script: &str) -> f64 {
        self.run(script).as_f64().unwrap_or(f64::NAN)
    }

    /// Presses keys, one after the other.
    pub fn keys(&mut self, keys: &str) {
        let press = |key: char| {
            let key = match key {
                '\n' => ENTER,
                '\t' => TAB,
                other => other,
            };
            [("keyDown", key), ("keyUp", key)]
        };
        self.move_keys(&keys.chars().flat_map(press).collect::<Vec<_>>());
    }

    /// Presses Shift and Tab.
    pub fn tab_back(&mut self) {
        self.move_keys(&[("keyDown", SHIFT), ("keyDown", TAB), ("keyUp", TAB), ("keyUp", SHIFT)]);
    }

    fn move_keys(&self, moves: &[(&str, char)]) {
        let actions: Vec<Value> = moves.iter().map(|(kind, key)| json!({ "type": kind, "value": key })).collect();
        self.ask("POST", "/actions", &json!({ "actions": [{ "type": "key", "id": "keys", "actions": actions }] }));
    }

    /// The browser's errors since the last call.
    pub fn take_errors(&mut self) -> Vec<String> {
        let log = self.ask("POST", "/se/log", &json!({ "type": "browser" }));
        let severe = log.as_array().unwrap().iter().filter(|entry| entry["level"] == "SEVERE");
        severe.map(|entry| entry["message"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Enables or disables JavaScript.
    pub fn scripts(&mut self, run: bool) {
        self.send_cdp("Emulation.setScriptExecutionDisabled", &json!({ "value": !run }));
    }

    /// A screenshot, as a PNG.
    pub fn screenshot_png(&mut self) -> Vec<u8> {
        let encoded = self.ask("GET", "/screenshot", &Value::Null);
        decoded(encoded.as_str().unwrap())
    }

    /// Saves a screenshot for manual inspection.
    pub fn write_screenshot(&mut self, path: &Path) {
        std::fs::write(path, self.screenshot_png()).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() && !std::thread::panicking() {
            self.call("DELETE", &format!("/session/{}", self.session), &Value::Null);
        }
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// Reads a response body according to its `Content-Length`, because the driver keeps connections open.
fn body_of(stream: &mut impl BufRead) -> Vec<u8> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        match line.trim().to_lowercase().split_once(':') {
            Some(("content-length", value)) => length = value.trim().parse().unwrap(),
            None if line.trim().is_empty() => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).unwrap();
    body
}

/// Decodes base64.
fn decoded(text: &str) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bits = 0_u32;
    let mut count = 0;
    let mut bytes = Vec::new();
    for value in text.bytes().filter_map(|byte| ALPHABET.iter().position(|sign| *sign == byte)) {
        bits = bits << 6 | value as u32;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    bytes
}
