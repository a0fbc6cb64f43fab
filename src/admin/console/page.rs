//! Defines [`Page`]: a console page's path, its keyboard shortcuts, and how the browser and the terminal render it.

use maud::Markup;
use postroad_host::output::{errors::Failure, result::Output};
use serde::de::DeserializeOwned;

use super::grid::Grid;
use crate::{api::compat::tolerant, model::query::Query};

/// A console page. The API serves its model at the same path under `/api/console`.
#[derive(Debug)]
pub struct Page {
    /// The path in a browser. A trailing uppercase segment is a parameter, as in `/actor/PATH`.
    pub path: &'static str,
    /// The name in the navigation bar.
    pub name: &'static str,
    /// The browser shortcut, pressed after `g`. A page without one is not in the navigation bar.
    pub key: Option<char>,
    /// The terminal shortcut. A page without one is not in the terminal's navigation bar.
    pub terminal_key: Option<char>,
    /// Whether the page is a cluster-wide list that can be filtered with the `q` query parameter.
    pub has_filter: bool,
    /// Whether the page is about one node. Links between such pages keep the selected node.
    pub of_a_node: bool,
    /// A query parameter that the browser page always sends to the API, in addition to the filters in its URL.
    pub asks: Option<(&'static str, &'static str)>,
    /// Renders the title and HTML from the API response. `None` for a page that needs more than that response.
    pub html: Option<ToHtml>,
    /// Builds the page's tables for the terminal, if the page is available there.
    pub grids: Option<ToGrids>,
}

/// Renders a title and HTML from an API response.
pub type ToHtml = fn(&Output, &Query) -> Result<(String, Markup), Failure>;

/// Builds tables from an API response.
pub type ToGrids = fn(&Output) -> Result<Vec<Grid>, Failure>;

impl Page {
    /// A page with all fields empty, for use as a default.
    pub const EMPTY: Self = Self {
        path: "",
        name: "",
        key: None,
        terminal_key: None,
        has_filter: false,
        of_a_node: false,
        asks: None,
        html: None,
        grids: None,
    };

    /// Whether `path` matches this page.
    pub fn is_at(&self, path: &str) -> bool {
        let path = path.trim_end_matches('/');
        match self.path.rsplit_once('/') {
            Some((before, rest)) if rest.starts_with(char::is_uppercase) => {
                path.strip_prefix(before).is_some_and(|rest| rest.starts_with('/'))
            }
            _ => self.path.trim_end_matches('/') == path,
        }
    }
}

/// The API path for the page at `path`.
pub fn api_path(path: &str) -> String {
    match path.trim_end_matches('/') {
        "" => "/api/console/overview".to_owned(),
        path => format!("/api/console{path}"),
    }
}

/// Deserializes a page's model from an API response.
///
/// # Errors
///
/// Fails if the response comes from a release with an incompatible model.
pub fn read<T: DeserializeOwned>(output: &Output) -> Result<T, Failure> {
    // Read by reference, to avoid another copy of a page with ten thousand actors.
    let page = match tolerant::read(&output.data) {
        Ok((_, unknown)) if unknown.is_incomplete => {
            Err(format!("unknown values: {}", Vec::from_iter(unknown.values).join(", ")))
        }
        Ok((page, _)) => Ok(page),
        Err(error) => Err(error.to_string()),
    };
    page.map_err(|error| {
        Failure::failed("PAGE_MALFORMED", format!("the node's page has an unknown format: {error}"))
            .hint("Check that all nodes run the same release, or request the page with Accept: application/json")
    })
}
