//! Tests the live media demo, both from scripts and in a real browser.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use postroad_test_support::{
    browser::{Browser, Mode},
    paths,
    process::Process,
    programs,
};
use serde_json::Value;

const WITHIN: Duration = Duration::from_mins(1);

fn demo(temporary: &Path) -> Command {
    let mut command = Command::new(paths::program());
    command.args(["demo", "media"]).env("TMPDIR", temporary);
    command
}

/// Waits until a JavaScript condition holds on the page. In the condition, `$` finds an element by its ID.
#[track_caller]
fn wait_until(browser: &mut Browser, condition: &str) {
    let script =
        format!("const $ = (id) => document.getElementById(id); return $('failure').innerText || ({condition})");
    let until = Instant::now() + WITHIN;
    loop {
        let found = browser.run(&script);
        if found == true {
            return;
        }
        assert!(found == false && Instant::now() < until, "{condition}: {found} {:?}", browser.take_errors());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
fn assert_picture_moves(browser: &mut Browser) {
    browser.run("window.pictures = new Set()");
    wait_until(browser, "pictures.add($('card').toDataURL()).size > 10");
}

#[test]
fn once_flag_measures_playback_gap_and_cleans_up() {
    let temporary = tempfile::tempdir().unwrap();
    let output = demo(temporary.path()).args(["--once", "--json"]).output().unwrap();
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    let data = &response["data"];
    assert!(output.status.success() && data["killed"] == "ams" && data["relay"] == "fra", "{response:#}");
    assert!(data["silence_ms"].as_u64() > Some(0), "{response:#}");
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

// The page uses WebTransport and has no code to reconnect or resubscribe.
#[test]
fn video_plays_in_browser_before_and_after_relay_is_killed() {
    let Some(_) = programs::find(&["chromedriver"]) else { return };
    let temporary = tempfile::tempdir().unwrap();
    let mut browser = Browser::start();
    let mut running = Process::start("the demo", &mut demo(temporary.path()), &temporary.path().join("log")).unwrap();
    let page = running
        .await_output(WITHIN, |output| Some(output.split_once("http://")?.1.split_once('/')?.0.to_owned()))
        .unwrap();

    // Another site cannot kill a relay, even if its name resolves to this host.
    for host in [page.as_str(), "example.org"] {
        let mut stream = TcpStream::connect(&page).unwrap();
        let mut response = String::new();
        write!(stream, "POST /kill HTTP/1.0\r\nHost: {host}\r\nOrigin: http://example.org\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains("403 Forbidden"), "{response}");
    }

    browser.mode(Mode { dark: true, width: 1200, height: 780 });
    browser.open(&format!("http://{page}/"));
    assert_picture_moves(&mut browser);
    wait_until(&mut browser, "$('kill').innerText == 'Kill ams'");
    wait_until(
        &mut browser,
        "$('kill').click(), $('relay').value == 'fra' && $('reason').innerText.includes('ams is')",
    );
    assert_picture_moves(&mut browser);
    browser.write_screenshot(&paths::cache().join("demo-media.png"));
    assert_eq!(browser.take_errors(), Vec::<String>::new());
}
