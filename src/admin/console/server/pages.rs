//! Handles read-only requests: pages as HTML or JSON, recordings, and metrics.

use std::time::Duration;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use maud::{Markup, html};
use postroad_host::output::{errors::Failure, result::Output};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{
    Console, plain,
    source::{NodeSide, Source},
};
use crate::{
    api::{compat, is_for_operators},
    console::{
        html::{self, Frame},
        metrics,
        page::{api_path, read},
    },
    model::{overview::Overview, query::Query},
};

/// The API paths that a credential gives access to.
const PAGES_API: &str = "/api/console/";

/// The node's log is only for commands, because a token does not give access to the journal.
const CLOSED_API: &str = "/api/console/log";

const HOST_PAGE: &str = "/hosts/NAME";

/// How long a page waits for one of its parts. The console is needed most when nodes are not responding.
const PART_TIMEOUT: Duration = Duration::from_secs(2);

/// Maps a console path to its API path.
fn source(path: &str) -> Result<String, Failure> {
    let page = html::page_at(path).is_some_and(|page| page.html.is_some());
    if page || path.starts_with("/recording/") {
        return Ok(api_path(path));
    }
    if path.starts_with(PAGES_API) && !path.starts_with(CLOSED_API) {
        return Ok(path.to_owned());
    }
    let pages: Vec<&str> = html::PAGES.iter().map(|page| page.path).collect();
    Err(Failure::not_found("PAGE_UNKNOWN", format!("the console has no page at {path:?}"))
        .hint(format!("Its pages are {} and /metrics", pages.join(", "))))
}

/// Whether the response at `path`, or its update stream, contains workload output, which only operators may read.
pub(super) fn shows_output(path: &str) -> bool {
    let page = path.strip_prefix("/live").unwrap_or(path);
    source(page).is_ok_and(|source| is_for_operators(&Query::default().address(&source)))
}

/// A rendered page.
pub(super) struct RenderedPage {
    pub(super) title: String,
    pub(super) frame: Frame,
    pub(super) main: Markup,
    pub(super) status: StatusCode,
}

impl RenderedPage {
    pub(super) fn into_response(self) -> Response {
        plain(self.status, "text/html; charset=utf-8", html::page(&self.frame, &self.title, &self.main).into_string())
    }
}

impl Console {
    async fn fetch_page_data(&self, path: &str, query: &Query) -> Result<Output, Failure> {
        let source = source(path)?;
        match html::page_at(path).and_then(|page| page.asks) {
            Some((key, value)) => self.source.get(&query.with(key, value).address(&source)).await,
            None => self.source.get(&query.address(&source)).await,
        }
    }

    /// Renders a page and its frame. Errors are rendered as pages too.
    pub(super) async fn render_page(&self, path: &str, query: &Query) -> RenderedPage {
        let _permit = self.answered.acquire().await;
        let overview = self.source.get("/api/console/overview").await;
        let overview_model: Option<Overview> = overview.as_ref().ok().and_then(|output| read(output).ok());
        let mut frame = Frame::new(overview_model.as_ref(), self.source.node(overview_model.as_ref()), path, query);
        let page = html::page_at(path).map_or("", |page| page.path);
        let rendering = async {
            if page == "/act" {
                return Ok(("Audit log".to_owned(), self.forms(overview_model.as_ref(), query).await));
            }
            let is_from_overview = page == "/" || page == HOST_PAGE;
            let output = if is_from_overview { overview } else { self.fetch_page_data(path, query).await }?;
            let rendered = match page {
                "/" => Box::pin(self.overview_page(&output, query)).await?,
                HOST_PAGE => Box::pin(self.host_page(&output, path)).await?,
                "/workloads/NAME" => Box::pin(self.workload_page(&output, overview_model.as_ref(), query)).await?,
                _ => render(path, query, &output)?,
            };
            frame.warnings = output.warnings;
            Ok::<_, Failure>(rendered)
        };
        let (title, main, status) = match rendering.await {
            Ok((title, main)) => (title, main, StatusCode::OK),
            Err(failure) => {
                (failure.code.to_string(), html::failure(&failure), postroad_host::api::exchange::status_of(&failure))
            }
        };
        RenderedPage { title, frame, main, status }
    }

    /// Fetches one of a page's models. It has a short timeout, so that the rest of the page is still shown.
    pub(super) async fn part<T: DeserializeOwned>(&self, address: &str) -> Result<T, Failure> {
        let response = timeout(PART_TIMEOUT, self.source.model(address)).await;
        response.map_err(|_| Failure::unreachable("no control node responded in time"))?
    }

    /// Renders the Audit page: the audit log, and the actions that require a token.
    async fn forms(&self, overview: Option<&Overview>, query: &Query) -> Markup {
        let audit = self.source.model("/api/console/audit").await.ok();
        let node = match &self.source {
            Source::Node(node) => node,
            Source::Afar(afar) => {
                return html::actions::render_remote(audit.as_ref(), &afar.node_address("/act"), query);
            }
        };
        let shown = html::actions::Shown {
            overview,
            may: node.may_act,
            node: node.api.node(),
            lines: &node.actions.lines(),
            audit,
            now: postroad_host::output::format::now(),
        };
        html::actions::render(&shown, query)
    }

    pub(super) async fn json(&self, path: &str, query: &Query, known: &str) -> Response {
        let response = if html::page_at(path).is_some_and(|page| page.path == HOST_PAGE) {
            let data = Box::pin(self.host_data(path)).await;
            data.map(|output| plain(StatusCode::OK, "application/json", output.envelope().to_string()))
        } else {
            match source(path) {
                Ok(path) => Ok(self.source.respond(&query.address(&path), known).await),
                Err(failure) => Err(failure),
            }
        };
        response.unwrap_or_else(|failure| {
            plain(postroad_host::api::exchange::status_of(&failure), "application/json", failure.envelope().to_string())
        })
    }

    /// Downloads a recording for `simulations replay`.
    pub(super) async fn recording(&self, path: &str, query: &Query) -> Response {
        match self.fetch_page_data(path, query).await {
            Ok(output) => {
                let name: String =
                    path.rsplit('/').next().unwrap_or_default().chars().filter(char::is_ascii_graphic).collect();
                let mut response = plain(StatusCode::OK, "application/json", output.data.to_string());
                let value = format!("attachment; filename=\"{}.recording.json\"", name.replace(['"', '\\'], ""));
                if let Ok(value) = HeaderValue::from_str(&value) {
                    response.headers_mut().insert(header::CONTENT_DISPOSITION, value);
                }
                response
            }
            Err(failure) => plain(postroad_host::api::exchange::status_of(&failure), "text/plain", failure.to_string()),
        }
    }
}

impl NodeSide {
    pub(super) async fn metrics(&self) -> String {
        // Take the lock first, so that concurrent scrapes add their values in chronological order.
        let mut totals = self.totals.lock().await;
        let (stats, rows) = self.api.stats().await;
        let (verdicts, probes) = self.api.servers();
        let servers = metrics::Servers { verdicts, probes: probes.as_deref() };
        let certificates = self.api.certificate_expiries();
        let workloads =
            metrics::Workloads { replicas: self.api.replicas(), requests: self.api.requests(), certificates };
        let media = self.api.media().as_ref().map_or_default(postroad_host::output::media::metrics);
        let own = metrics::text(&stats, &rows, &servers, &workloads, &mut totals);
        let summary = metrics::summary::Summary::from(&*self.api.recent_status().await).text();
        format!("{own}{}{summary}{media}", compat::old_metrics(&own))
    }
}

/// Renders a page from the API response, or shows the JSON if the page has no HTML renderer.
pub(super) fn render(path: &str, query: &Query, output: &Output) -> Result<(String, Markup), Failure> {
    if let Some(render) = html::page_at(path).and_then(|page| page.html) {
        return render(output, query);
    }
    let text = serde_json::to_string_pretty(&output.data).unwrap_or_default();
    Ok((path.trim_matches('/').to_owned(), html! { pre { (text) } }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_every_path_that_shows_workload_output() {
        for output in [
            "/api/console/workloads/shop/output",
            "/api/console/workloads/shop/last-output/",
            "/live/api/console/workloads/shop/output",
            "/rollouts/shop/output",
            "/live/rollouts/shop/output",
            "/workloads/shop/output",
        ] {
            assert!(shows_output(output), "{output}");
        }
        for open in ["/", "/workloads/output", "/api/console/workloads/shop", "/rollouts/shop"] {
            assert!(!shows_output(open), "{open}");
        }
    }

    #[test]
    fn page_paths_map_to_api_paths() {
        assert_eq!(source("/").unwrap(), "/api/console/overview");
        assert_eq!(source("/actor/node/relay").unwrap(), "/api/console/actor/node/relay");
        assert_eq!(source("/api/console/tree").unwrap(), "/api/console/tree");
        for none in ["/act", "/actor", "/treetop", "/api/leave", "/api/health/servers", "/api/console/log/"] {
            assert_eq!(source(none).unwrap_err().code, "PAGE_UNKNOWN", "{none}");
        }
        let hint = source("/nowhere").unwrap_err().hint.unwrap();
        assert!(hint.ends_with("/explain, /tree, /actors, /actor/PATH, /trace/ID, /act and /metrics"), "{hint}");
    }
}
