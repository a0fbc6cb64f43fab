//! Typed API endpoints and requests.
//!
//! The body and response types are only used for compile-time checks. All the work is done by [`Pattern`] and [`Call`],
//! which have no type parameters and are therefore compiled only once.

use std::{fmt::Display, marker::PhantomData, time::Duration};

use serde::Serialize;
use serde_json::{Map, Value};

use crate::{Failure, Output, Query, query::encode};

/// The maximum time that a node spends on a request. It allows for a promotion, which waits until the promoted node has
/// caught up with the log.
pub const TIMEOUT: Duration = Duration::from_secs(45);

/// The method and the path of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// `GET`, `POST` or `DELETE`.
    pub method: &'static str,
    /// The path relative to `/api/`. `{name}` matches one segment, and a trailing `{*path}` matches zero or more
    /// segments. Paths under `console/` are pages. Any node may request them, and `?node=` selects another node's page.
    pub path: &'static str,
}

impl Pattern {
    /// Returns the path with `parameter` substituted for the placeholder. The parameter is percent-encoded, so it
    /// cannot start a query, and it can only span several segments if the placeholder is `{*path}`.
    pub fn path_with(self, parameter: &str) -> String {
        let Some((before, rest)) = self.path.split_once('{') else { return format!("/api/{}", self.path) };
        let (braces, after) = rest.split_once('}').unwrap_or((rest, ""));
        let encoded = encode(parameter, true);
        let encoded = if braces.starts_with('*') { encoded } else { encoded.replace('/', "%2F") };
        format!("/api/{before}{encoded}{after}")
    }

    fn call(self, parameter: &dyn Display, body: Option<Value>) -> Call {
        let body = body.or_else(|| (self.method == "POST").then(|| Value::Object(Map::new())));
        Call { method: self.method, path: self.path_with(&parameter.to_string()), query: Query::default(), body }
    }
}

/// Marks an endpoint whose path has no parameter.
#[derive(Debug)]
pub enum Fixed {}

/// Marks an endpoint whose path has a parameter, such as a name.
#[derive(Debug)]
pub enum Named {}

/// An API route. `Body` is `()` if the request has no body.
#[derive(Debug)]
pub struct Endpoint<Path, Body, Answer> {
    pub pattern: Pattern,
    types: PhantomData<fn(Path, Body) -> Answer>,
}

impl<Path, Body, Answer> Endpoint<Path, Body, Answer> {
    pub(crate) const fn new(method: &'static str, path: &'static str) -> Self {
        Self { pattern: Pattern { method, path }, types: PhantomData }
    }
}

impl<Path, Body, Answer: Serialize> Endpoint<Path, Body, Answer> {
    /// Builds a node's response.
    pub fn answer(self, answer: &Answer) -> Output {
        Output { data: to_json(answer), ..Output::default() }
    }
}

impl<Answer> Endpoint<Fixed, (), Answer> {
    /// Builds a request.
    pub fn request(self) -> Request<Answer> {
        Request { call: self.pattern.call(&"", None), answer: PhantomData }
    }
}

impl<Body: Serialize, Answer> Endpoint<Fixed, Body, Answer> {
    /// Builds a request with a body.
    pub fn with(self, body: &Body) -> Request<Answer> {
        Request { call: self.pattern.call(&"", Some(to_json(body))), answer: PhantomData }
    }
}

impl<Answer> Endpoint<Named, (), Answer> {
    /// Builds a request for `name`.
    pub fn request(self, name: impl Display) -> Request<Answer> {
        Request { call: self.pattern.call(&name, None), answer: PhantomData }
    }
}

impl<Body: Serialize, Answer> Endpoint<Named, Body, Answer> {
    /// Builds a request for `name` with a body.
    pub fn with(self, name: impl Display, body: &Body) -> Request<Answer> {
        Request { call: self.pattern.call(&name, Some(to_json(body))), answer: PhantomData }
    }
}

fn to_json(value: &impl Serialize) -> Value {
    // This cannot fail, because the API types are plain structs and maps with string or numeric keys.
    serde_json::to_value(value).unwrap_or(Value::Null)
}

/// The untyped content of a request. It does not implement `Debug`, because the body may contain a secret.
#[derive(Clone)]
pub struct Call {
    pub method: &'static str,
    /// The full path, percent-encoded.
    pub path: String,
    pub query: Query,
    pub body: Option<Value>,
}

impl Call {
    /// Returns the path with the query appended.
    pub fn address(&self) -> String {
        // The path is already encoded.
        format!("{}{}", self.path, self.query.address(""))
    }
}

/// A request whose response has the type `Answer`.
pub struct Request<Answer> {
    pub call: Call,
    answer: PhantomData<fn() -> Answer>,
}

impl<Answer> Request<Answer> {
    /// Adds a query parameter. An empty value adds nothing.
    #[must_use]
    pub fn query(mut self, key: &str, value: &str) -> Self {
        self.call.query = self.call.query.with(key, value);
        self
    }
}

impl<Answer> Clone for Request<Answer> {
    fn clone(&self) -> Self {
        Self { call: self.call.clone(), answer: PhantomData }
    }
}

/// Validates a name for use as a path segment.
///
/// # Errors
/// Fails if the name has invalid characters or an invalid length.
pub fn segment(name: &str) -> Result<&str, Failure> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !name.is_empty() && name.len() <= 100 && name.bytes().all(plain) {
        return Ok(name);
    }
    let shown: String = name.chars().take(80).collect();
    Err(Failure::usage(format!("{shown:?} is not a valid name: names consist of a-z, 0-9, - and _")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{endpoint, types::SettingSet};

    #[test]
    fn names_in_paths_are_percent_encoded() {
        for (name, address) in [
            ("db", "/api/links/db"),
            ("db/target", "/api/links/db%2Ftarget"),
            ("db?node=web", "/api/links/db%3Fnode%3Dweb"),
            ("a b%", "/api/links/a%20b%25"),
        ] {
            assert_eq!(endpoint::LINK_SHOW.request(name).call.address(), address);
        }
        let actor = endpoint::ACTOR_PAGE.request("node/a b").query("node", "x&y").query("at", "");
        assert_eq!(actor.call.address(), "/api/console/actor/node/a%20b?node=x%26y");
    }

    #[test]
    fn only_a_post_has_a_body() {
        assert_eq!(endpoint::LINK_LIST.request().call.body, None);
        assert_eq!(endpoint::LINK_REMOVE.request("db").call.body, None);
        assert_eq!(endpoint::RELAY_DRAIN.request("fra").call.body, Some(json!({})));
        let call = endpoint::SETTING_SET.with("limit", &SettingSet { value: "7".to_owned() }).call;
        assert_eq!((call.method, call.body), ("POST", Some(json!({ "value": "7" }))));
    }
}
