//! An endpoint of the API, and a request for one.
//!
//! The types of the body and of the answer exist only for the compiler. All work is done by [`Pattern`] and [`Call`],
//! which have no type parameters and are therefore compiled once.

use std::{fmt::Display, marker::PhantomData, time::Duration};

use serde::Serialize;
use serde_json::{Map, Value};

use crate::{Failure, Output, Query, query::encode};

/// How long a node works on a request: a promotion waits until its node has learned the log.
pub const TIMEOUT: Duration = Duration::from_secs(45);

/// The method and the path of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// `GET`, `POST` or `DELETE`.
    pub method: &'static str,
    /// The path below `/api/`. `{name}` matches one part of it, and `{*path}` at its end all further parts, perhaps
    /// none. Below `console/` are pages: any node may request them, and `?node=` selects those of another node.
    pub path: &'static str,
}

impl Pattern {
    /// The path with `parameter` in the place of the braces. The parameter is encoded, so it stays text: it cannot begin
    /// a query, and only that of `{*path}` has several parts.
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

/// A route of the API. `Body` is `()` if a request has none.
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
    /// A node's answer.
    pub fn answer(self, answer: &Answer) -> Output {
        Output { data: to_json(answer), ..Output::default() }
    }
}

impl<Answer> Endpoint<Fixed, (), Answer> {
    /// A request.
    pub fn request(self) -> Request<Answer> {
        Request { call: self.pattern.call(&"", None), answer: PhantomData }
    }
}

impl<Body: Serialize, Answer> Endpoint<Fixed, Body, Answer> {
    /// A request with its body.
    pub fn with(self, body: &Body) -> Request<Answer> {
        Request { call: self.pattern.call(&"", Some(to_json(body))), answer: PhantomData }
    }
}

impl<Answer> Endpoint<Named, (), Answer> {
    /// A request about `name`.
    pub fn request(self, name: impl Display) -> Request<Answer> {
        Request { call: self.pattern.call(&name, None), answer: PhantomData }
    }
}

impl<Body: Serialize, Answer> Endpoint<Named, Body, Answer> {
    /// A request about `name`, with its body.
    pub fn with(self, name: impl Display, body: &Body) -> Request<Answer> {
        Request { call: self.pattern.call(&name, Some(to_json(body))), answer: PhantomData }
    }
}

fn to_json(value: &impl Serialize) -> Value {
    // The types of the API are plain structs, and maps with text or numbers as keys, which JSON always holds.
    serde_json::to_value(value).unwrap_or(Value::Null)
}

/// What is sent for a request. It has no `Debug`, because the body may hold a secret.
#[derive(Clone)]
pub struct Call {
    pub method: &'static str,
    /// The whole path, encoded.
    pub path: String,
    pub query: Query,
    pub body: Option<Value>,
}

impl Call {
    /// The path with the query.
    pub fn address(&self) -> String {
        // The path is encoded already.
        format!("{}{}", self.path, self.query.address(""))
    }
}

/// A request whose answer is an `Answer`.
pub struct Request<Answer> {
    pub call: Call,
    answer: PhantomData<fn() -> Answer>,
}

impl<Answer> Request<Answer> {
    /// The same with a key in its query. An empty value adds nothing.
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

/// A name as a part of a path.
///
/// # Errors
/// When no name has these characters or this length.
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
    fn a_name_in_a_path_stays_text() {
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
