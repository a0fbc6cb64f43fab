//! Tests the HTTP ingress with a browser, and with a slow download.

use postroad_test_support::{
    browser::Browser,
    clients::eventually,
    programs,
    site::{IngressSite, curl},
};

#[test]
fn browser_keeps_two_cookies_and_uses_websocket() {
    let Some(site) = programs::find(&["chromium", "chromedriver"]).and_then(|_| IngressSite::start("")) else { return };
    site.add("shop", &["https://*.localhost"]);
    let mut browser = Browser::start();
    browser.trust_any_certificate();
    browser.open(&format!("http://shop.localhost:{}/login", site.plain));
    assert_eq!(browser.text("return location.href"), format!("https://shop.localhost:{}/login", site.secure));
    let headers = browser.run("return fetch('/cart').then(answer => answer.json()).then(said => said.headers)");
    assert_eq!(headers["cookie"], "csrftoken=1; sessionid=2", "{headers}");
    let echoed = browser.text(
        "return new Promise(done => {
            const socket = new WebSocket(`wss://${location.host}/talk`);
            socket.onopen = () => setTimeout(() => socket.send('hello'), 3000);
            socket.onmessage = message => done(message.data);
            socket.onclose = end => done(`closed with ${end.code}`);
        })",
    );
    assert_eq!(echoed, "hello with csrftoken=1; sessionid=2");
}

#[test]
fn a_slow_download_over_http2_is_not_cut_off() {
    let Some(site) = IngressSite::start("client_timeout_seconds = 600") else { return };
    site.add("site", &["http://*"]);
    // A server that pinged after 30 s and waited 10 s for the reply would time out before curl does.
    let address = format!("https://127.0.0.1:{}/endless", site.secure);
    curl(&["--http2", "--limit-rate", "50k", "--max-time", "50", "--output", "/dev/null", &address]);
    let line = eventually("the request is logged", || {
        site.hosts.log(0).lines().find(|line| line.contains("/endless")).map(str::to_owned)
    });
    let ms: u64 = line.split_whitespace().find_map(|field| field.strip_prefix("ms=")?.parse().ok()).unwrap();
    assert!(ms > 44_000, "{line}");
}
