//! Serves the web page that plays the test card, on loopback. The video itself comes from the balancer.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use maud::{DOCTYPE, Markup, html};
use postroad_admin::console::{
    actions::is_same_site,
    server::{ICON, STYLE, plain},
};
use postroad_host::api::local_client::is_local_host;
use postroad_runtime::locks::lock;
use tokio::net::TcpListener;

use super::{
    card::{HEIGHT, WIDTH},
    cluster::{RELAYS, Status},
    track::{NAME, NAMESPACE},
};

/// The state that the page shows, and the user's requests from it.
#[derive(Default)]
pub(super) struct Page {
    /// The URL of the balancer.
    pub(super) balancer: String,
    pub(super) fingerprint: String,
    /// The URL of the console's page.
    pub(super) console: String,
    pub(super) status: Mutex<Status>,
    pub(super) wants_kill: AtomicBool,
}

impl Page {
    /// Serves the page until the runtime shuts down.
    pub(super) async fn serve(self: Arc<Self>) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let handler = |State(page): State<Arc<Self>>, request: Request| async move {
            let policy = format!("default-src 'self'; connect-src 'self' {}; frame-ancestors 'none'", page.balancer);
            let headers = [(header::CONTENT_SECURITY_POLICY, policy), (header::CACHE_CONTROL, "no-store".to_owned())];
            (headers, page.route(&request))
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(handler).with_state(self)).into_future());
        Ok(address)
    }

    fn route(&self, request: &Request) -> Response {
        let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        match (request.method().as_str(), request.uri().path()) {
            _ if !is_local_host(header("host")) => StatusCode::FORBIDDEN.into_response(),
            ("GET", "/") => plain(StatusCode::OK, "text/html; charset=utf-8", self.html().into_string()),
            ("GET", "/style.css") => plain(StatusCode::OK, "text/css", [STYLE, include_str!("page.css")].concat()),
            ("GET", "/page.js") => plain(StatusCode::OK, "text/javascript", include_str!("page.js")),
            ("GET", "/icon.svg") => plain(StatusCode::OK, "image/svg+xml", ICON),
            ("GET", "/status") => Json(&*lock(&self.status)).into_response(),
            ("POST", "/kill") if is_same_site(header("origin"), header("host"), header("sec-fetch-site")) => {
                self.wants_kill.store(true, Relaxed);
                StatusCode::ACCEPTED.into_response()
            }
            ("POST", _) => StatusCode::FORBIDDEN.into_response(),
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    }

    fn html(&self) -> Markup {
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { "Live media · postroad" }
                    link rel="icon" href="/icon.svg";
                    link rel="stylesheet" href="/style.css";
                    script type="module" src="/page.js" {}
                }
                body {
                    header { span.mark { img src="/icon.svg" alt="" width="22"; "postroad" } span.muted { "demo media" } }
                    h1 { "Kill the relay. The video keeps playing." }
                    p.muted {
                        "This page subscribes once, over WebTransport, and never reconnects. "
                        "When a media relay dies, the balancer moves the publisher and the viewers to the other relay."
                    }
                    p #failure .bad role="alert" {}
                    main {
                        div {
                            canvas #card width=(WIDTH) height=(HEIGHT) role="img" aria-label="A moving test pattern"
                                data-balancer=(self.balancer) data-fingerprint=(self.fingerprint)
                                data-namespace=(NAMESPACE.join("/")) data-track=(NAME) {}
                            h3 { "Time between frames" small { "last 20 seconds; full height is one second" } }
                            canvas #pauses width="1600" height="160" role="img" aria-label="Time between frames" {}
                        }
                        (self.panel())
                    }
                }
            }
        }
    }

    fn panel(&self) -> Markup {
        html! {
            aside {
                h3 { "Media relay in use" }
                output #relay { "–" }
                p #reason .muted {}
                ul #relays { @for name in RELAYS { li data-name=(name) { b { (name) } span {} } } }
                button #kill disabled { "Kill the relay" }
                p { small { "Sends SIGKILL to a real process, which is then restarted. The demo also does this \
                             automatically." } }
                h3 { "Longest gap" }
                output #silence { "–" }
                h3 { "Frames in this session" }
                output #frames aria-live="off" { "0" }
                p { a href=(self.console) target="_blank" { "View in the cluster console" } }
            }
        }
    }
}
