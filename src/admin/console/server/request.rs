//! The head of a request to the console.

use axum::http::{Method, header, header::AsHeaderName, request::Parts};

use crate::{
    api::compat,
    console::{actions::is_same_site, listener::token_in},
    model::query::{Query, decode},
};

pub(super) struct RequestHead {
    parts: Parts,
    /// The decoded path. The former path of a page is replaced with its current path.
    pub(super) path: String,
    pub(super) query: Query,
}

impl RequestHead {
    pub(super) fn new(parts: Parts) -> Self {
        let path = compat::new_page(&decode(parts.uri.path())).to_owned();
        let query = Query::parse(parts.uri.query().unwrap_or_default());
        Self { parts, path, query }
    }

    /// The value of a header, or an empty string if it is missing.
    pub(super) fn header(&self, name: impl AsHeaderName) -> &str {
        self.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(self.parts.method, Method::GET | Method::HEAD)
    }

    pub(super) fn is_post(&self) -> bool {
        self.parts.method == Method::POST
    }

    pub(super) fn wants_json(&self) -> bool {
        self.header(header::ACCEPT).split(',').any(|kind| kind.trim_start().starts_with("application/json"))
    }

    /// Whether one of this console's pages sent the request.
    pub(super) fn is_same_site(&self) -> bool {
        is_same_site(self.header(header::ORIGIN), self.header(header::HOST), self.header("sec-fetch-site"))
    }

    /// The token or key in the `Authorization` header.
    pub(super) fn secret(&self) -> Option<String> {
        token_in(self.header(header::AUTHORIZATION))
    }

    /// Whether the secret is a bearer token. Otherwise it is a password, which a browser sends automatically.
    pub(super) fn is_bearer(&self) -> bool {
        self.header(header::AUTHORIZATION).split(' ').next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("bearer"))
    }
}
