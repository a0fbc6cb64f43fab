//! Live page updates, sent to the browser as server-sent events.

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

/// The maximum number of pages that receive live updates. Each costs at most one render per second.
pub(super) const STREAMS_MAX: usize = 24;

/// The minimum interval between renders of an open page.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a render, as a multiple of the render time. This limits three browsers to 2% of one core, until a
/// render takes longer than 20 ms and [`REFRESH_INTERVAL_MAX`] applies.
const RENDER_DELAY_FACTOR: u32 = 150;

/// The maximum delay, so that pages on a slow node are still updated.
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// What a stream shows.
pub(super) enum Content {
    Page {
        path: String,
        query: Query,
    },
    /// The summary, for a browser that has no credential.
    Summary,
}

impl Console {
    /// Streams a page's content whenever it changes, until the browser disconnects.
    pub(super) fn follow(self, content: Content) -> Response {
        let Ok(permit) = Arc::clone(&self.followed).try_acquire_owned() else {
            let failure = Failure::refused("CONSOLE_FULL", format!("{STREAMS_MAX} pages are already open"));
            return plain(StatusCode::SERVICE_UNAVAILABLE, "text/plain", failure.to_string());
        };
        let rest = Duration::ZERO;
        let following = LiveStream { console: self, content, last: String::new(), rest, _permit: permit };
        let events = stream::unfold(following, |mut following| async move {
            let event = following.next().await;
            Some((Ok::<Event, Infallible>(event), following))
        });
        Sse::new(events).keep_alive(KeepAlive::new()).into_response()
    }
}

/// The state of one open page's stream.
struct LiveStream {
    console: Console,
    content: Content,
    last: String,
    /// The delay before the next render.
    rest: Duration,
    _permit: OwnedSemaphorePermit,
}

impl LiveStream {
    async fn next(&mut self) -> Event {
        sleep(self.rest).await;
        let began = Instant::now();
        let rendered = match &self.content {
            Content::Page { path, query } => self.console.render_page(path, query).await,
            Content::Summary => self.console.render_summary("/").await,
        };
        let inner = html::inner(&rendered.frame, &rendered.main).into_string();
        self.rest = delay_after(began.elapsed());
        if inner == self.last {
            return unchanged();
        }
        self.last.clone_from(&inner);
        // Encode it as a JSON string, because a line break would end the event.
        let event = Event::default().event("page");
        event.json_data(inner).unwrap_or_else(|_| unchanged())
    }
}

/// A heartbeat event that means the page is unchanged. It needs data, because a browser drops empty events and would
/// then consider the page stale.
fn unchanged() -> Event {
    Event::default().event("same").data("null")
}

/// The delay after a render that took `took`.
fn delay_after(took: Duration) -> Duration {
    took.saturating_mul(RENDER_DELAY_FACTOR).clamp(REFRESH_INTERVAL, REFRESH_INTERVAL_MAX)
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
            assert_eq!(delay_after(ms(took)), ms(rest), "{took} ms");
        }
    }
}
