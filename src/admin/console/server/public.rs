//! Everything that a user of this machine can request without a credential.
//!
//! This is an allowlist. A request without a credential never reaches the other handlers, so a new page, API route or
//! stream is closed until it is added here. The only cluster data on a page is the [`Summary`], so a new field is
//! closed until it is added there.

use axum::{
    body::Body,
    http::{StatusCode, header},
    response::Response,
};
use postroad_host::{
    api::exchange::status_of,
    output::{errors::Failure, result::Output},
};
use serde_json::json;

use super::{
    Console, ICON, OPERATE_SCRIPT, SCRIPT, STYLE,
    access::{Credential, token_missing},
    live::Content,
    pages::RenderedPage,
    request::RequestHead,
    responses::{data, plain, redirect, refusal, static_file},
    source::Source,
};
use crate::{
    console::{
        html::{self, Frame},
        operate::catalog::operation_at,
    },
    model::{links::Links, overview::Overview, summary::Summary},
};

/// The path at which a browser asks for a token, and then returns to the overview.
pub(super) const SIGN_IN: &str = "/sign-in";

const OVERVIEW_API: &str = "/api/console/overview";

/// A route whose response is the same with and without a credential, or that verifies a credential itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenRoute {
    /// A file of the binary, as its media type and content.
    File(&'static str, &'static str),
    Metrics,
    /// The servers of one route or of all routes.
    HealthRoutes,
    /// Tells the script whom its credential identifies.
    Identity,
    /// A form of the Audit page, which contains its own token.
    Action,
}

impl OpenRoute {
    pub(super) fn of(request: &RequestHead) -> Option<Self> {
        const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
        match request.path.as_str() {
            "/operator" if request.is_post() => Some(Self::Identity),
            "/act" if request.is_post() => Some(Self::Action),
            _ if !request.is_read() => None,
            "/style.css" => Some(Self::File("text/css; charset=utf-8", STYLE)),
            "/script.js" => Some(Self::File(JAVASCRIPT, SCRIPT)),
            "/operate.js" => Some(Self::File(JAVASCRIPT, OPERATE_SCRIPT)),
            "/icon.svg" | "/favicon.ico" => Some(Self::File("image/svg+xml", ICON)),
            "/metrics" => Some(Self::Metrics),
            path => {
                let segments: Vec<&str> = path.trim_end_matches('/').split('/').collect();
                matches!(segments[..], ["", "api", "health", "routes"] | ["", "api", "health", "routes", _])
                    .then_some(Self::HealthRoutes)
            }
        }
    }
}

/// The forms in which a request without a credential gets the summary, instead of what it asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SummaryAs {
    Page,
    Stream,
    Json,
}

impl SummaryAs {
    fn of(request: &RequestHead) -> Option<Self> {
        let path = request.path.as_str();
        let is_page = |path| html::page_at(path).is_some() || operation_at(path).is_some();
        if !request.is_read() {
            return None;
        }
        // The summary is a subset of the overview. A script that asks for other JSON could misread it.
        if path == OVERVIEW_API || request.wants_json() {
            return matches!(path, "/" | OVERVIEW_API).then_some(Self::Json);
        }
        match path.strip_prefix("/live") {
            Some(page) => is_page(page).then_some(Self::Stream),
            None => is_page(path).then_some(Self::Page),
        }
    }
}

impl Console {
    pub(super) async fn serve_open(&self, route: OpenRoute, request: &RequestHead, body: Body) -> Response {
        match (route, &self.source) {
            (OpenRoute::File(kind, content), _) => static_file(kind, content),
            (OpenRoute::Metrics, Source::Node(node)) => {
                plain(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", node.metrics().await)
            }
            (OpenRoute::Action, Source::Node(node)) => node.act(request.is_same_site(), body).await,
            (OpenRoute::Metrics | OpenRoute::Action, Source::Afar(afar)) => redirect(&afar.node_address(&request.path)),
            (OpenRoute::HealthRoutes, source) => {
                source.respond(&request.query.address(&request.path), request.header(header::IF_NONE_MATCH)).await
            }
            // Every page makes this request, so an invalid credential is not an error.
            (OpenRoute::Identity, source) => {
                let credential = Credential::verify(source, request).await.ok();
                let operator = credential.as_ref().and_then(|credential| credential.operator().ok());
                data(&json!({ "operator": operator, "reader": credential.map(|credential| credential.identity.name) }))
            }
        }
    }

    /// Responds to a request that has no credential, and that is not for an [`OpenRoute`].
    pub(super) async fn serve_summary(self, request: &RequestHead) -> Response {
        match SummaryAs::of(request) {
            Some(SummaryAs::Page) => self.render_summary(&request.path).await.into_response(),
            Some(SummaryAs::Stream) => self.follow(Content::Summary),
            Some(SummaryAs::Json) => match self.summary().await {
                Ok(summary) => {
                    let warning = "only names and states are included, because the request has no token".to_owned();
                    let output = Output::new(json!(summary), "").warn([warning]);
                    plain(StatusCode::OK, "application/json", output.envelope().to_string())
                }
                Err(failure) => refusal(&failure),
            },
            None => refusal(&token_missing()),
        }
    }

    /// Renders the summary in place of the page at `path`. With a key, the script then requests that page.
    pub(super) async fn render_summary(&self, path: &str) -> RenderedPage {
        let summary = self.summary().await;
        let sign_in = matches!(self.source, Source::Node(_)).then_some(SIGN_IN);
        let cluster = summary.as_ref().map_or_default(|summary| summary.cluster.clone());
        RenderedPage {
            title: "Summary".to_owned(),
            frame: Frame { cluster, path: path.to_owned(), ..Frame::default() },
            main: html::summary::render(summary.as_ref(), sign_in),
            status: summary.as_ref().map_or_else(status_of, |_| StatusCode::OK),
        }
    }

    async fn summary(&self) -> Result<Summary, Failure> {
        let _permit = self.answered.acquire().await;
        // Only the code of an error is public, because its message may quote anything.
        let overview: Overview = self.source.model(OVERVIEW_API).await.map_err(|failure| {
            Failure::new(failure.kind, failure.code, "the state of the cluster is not available")
                .hint("See why: postroad status")
        })?;
        let (workloads, links) = tokio::join!(self.workloads(), self.part::<Links>("/api/console/links"));
        Ok(Summary::new(&overview, workloads.as_deref().ok(), links.as_ref().ok()))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn request(method: &str, address: &str, accept: &str) -> RequestHead {
        let request = Request::builder().method(method).uri(address).header("accept", accept);
        RequestHead::new(request.body(()).unwrap().into_parts().0)
    }

    #[test]
    fn no_api_route_is_public_except_health_routes_and_the_summary() {
        let mut public = Vec::new();
        for (method, pattern) in crate::api::routes() {
            let path = format!("/api/{}", pattern.replace(['{', '}', '*'], ""));
            for address in [path.clone(), format!("/live{path}")] {
                let request = request(method, &address, "*/*");
                if OpenRoute::of(&request).is_some() || SummaryAs::of(&request).is_some() {
                    public.push(format!("{method} {address}"));
                }
            }
        }
        public.sort();
        assert_eq!(public, ["GET /api/console/overview", "GET /api/health/routes", "GET /api/health/routes/name"]);
    }

    #[test]
    fn unlisted_requests_are_closed() {
        for (method, address, accept) in [
            ("GET", "/a-new-page", "text/html"),
            ("GET", "/live/a-new-page", "text/event-stream"),
            ("GET", "/recording/node/self", "*/*"),
            ("GET", "/workloads/shop", "application/json"),
            ("GET", "/api/health/routes-and-more", "*/*"),
            ("GET", "/api/health/routes/../../console/audit", "*/*"),
            ("GET", "/api/health/routes/..%2F..%2Fconsole%2Faudit", "*/*"),
            ("POST", "/api/health/routes", "*/*"),
            ("POST", "/do/workload/availability?of=shop", "*/*"),
            ("POST", "/logs/shop", "*/*"),
        ] {
            let request = request(method, address, accept);
            assert_eq!((OpenRoute::of(&request), SummaryAs::of(&request)), (None, None), "{method} {address}");
        }
    }
}
