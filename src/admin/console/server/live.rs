//! The stream of server-sent events that updates an open page.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    http::StatusCode,
    response::{
        IntoResponse as _, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures_util::stream;
use postroad_host::output::errors::Failure;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::{Console, plain};
use crate::{console::html, model::query::Query};

/// The maximum number of open pages that are updated. Each costs at most one page a second.
pub(super) const FOLLOWED_MAX: usize = 24;

/// How often an open page is rendered.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// The pause after rendering, as a multiple of the time that it took: three browsers use at most a fiftieth of one
/// processor, until a page takes longer than 20 ms and [`FOLLOW_EVERY_MAX`] applies.
const FOLLOW_RESTS: u32 = 150;

/// The longest pause, so that the pages of a slow node are updated too.
const FOLLOW_EVERY_MAX: Duration = Duration::from_secs(3);

impl Console {
    /// Sends the content of a page whenever it has changed, until the browser disconnects.
    pub(super) fn follow(self, path: String, query: Query) -> Response {
        let Ok(permit) = Arc::clone(&self.followed).try_acquire_owned() else {
            let failure = Failure::refused("CONSOLE_FULL", format!("{FOLLOWED_MAX} pages are open already"));
            return plain(StatusCode::SERVICE_UNAVAILABLE, "text/plain", failure.to_string());
        };
        let rest = Duration::ZERO;
        let following = Following { console: self, path, query, last: String::new(), rest, _permit: permit };
        let events = stream::unfold(following, |mut following| async move {
            let event = following.next().await;
            Some((Ok::<Event, Infallible>(event), following))
        });
        Sse::new(events).keep_alive(KeepAlive::new()).into_response()
    }
}

/// An open page.
struct Following {
    console: Console,
    path: String,
    query: Query,
    last: String,
    /// The pause before the page is rendered again.
    rest: Duration,
    _permit: OwnedSemaphorePermit,
}

impl Following {
    async fn next(&mut self) -> Event {
        sleep(self.rest).await;
        let began = Instant::now();
        let made = self.console.make(&self.path, &self.query).await;
        let inner = html::inner(&made.frame, &made.main).into_string();
        self.rest = rest_after(began.elapsed());
        if inner == self.last {
            return unchanged();
        }
        self.last.clone_from(&inner);
        // As a JSON string, since a line break would end the event.
        let event = Event::default().event("page");
        event.json_data(inner).unwrap_or_else(|_| unchanged())
    }
}

/// Says that the page is still current. A browser drops an event without data, and would take the page for stale.
fn unchanged() -> Event {
    Event::default().event("same").data("null")
}

/// The pause after a page that took `took` to render.
fn rest_after(took: Duration) -> Duration {
    took.saturating_mul(FOLLOW_RESTS).clamp(FOLLOW_EVERY, FOLLOW_EVERY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_event_of_an_unchanged_page_has_data() {
        let body = Sse::new(stream::iter([Ok::<_, Infallible>(unchanged())])).into_response().into_body();
        assert_eq!(axum::body::to_bytes(body, 100).await.unwrap(), "event: same\ndata: null\n\n");
    }

    #[test]
    fn slow_pages_are_rendered_less_often() {
        let ms = Duration::from_millis;
        for (took, rest) in [(0, 1_000), (6, 1_000), (12, 1_800), (20, 3_000), (60_000, 3_000)] {
            assert_eq!(rest_after(ms(took)), ms(rest), "{took} ms");
        }
    }
}
