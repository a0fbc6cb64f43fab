//! The definition of a page: its address, its keys, and how a browser and the terminal show it.

use maud::Markup;
use postroad_host::output::{errors::Failure, result::Output};
use serde::de::DeserializeOwned;

use super::grid::Grid;
use crate::{api::compat::tolerant, model::query::Query};

/// A page. Its model is at the same path of the API, below `/api/console`.
#[derive(Debug)]
pub struct Page {
    /// Its path in a browser. Capitals at the end are a parameter: `/actor/PATH`.
    pub path: &'static str,
    /// Its name in the bar.
    pub name: &'static str,
    /// The key that opens it in a browser, after `g`. Without one it is not in the bar.
    pub key: Option<char>,
    /// The key that opens it in the terminal. Without one it is not in the bar.
    pub terminal_key: Option<char>,
    /// Whether it is a list of the whole fleet that `q` in its query filters.
    pub has_filter: bool,
    /// Whether it shows one node, so that links between such pages keep the node.
    pub of_a_node: bool,
    /// What a browser's page always asks the API for, as key and value, beside the filters of its address.
    pub asks: Option<(&'static str, &'static str)>,
    /// Renders its title and its HTML from the API's answer. It is `None` for a page that needs more than that answer.
    pub html: Option<ToHtml>,
    /// Its tables in the terminal, if it is shown there.
    pub grids: Option<ToGrids>,
}

/// Makes the title and the HTML of what the API says.
pub type ToHtml = fn(&Output, &Query) -> Result<(String, Markup), Failure>;

/// Makes the tables of what the API says.
pub type ToGrids = fn(&Output) -> Result<Vec<Grid>, Failure>;

impl Page {
    /// A page without any of these.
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

    /// Whether it is the page at a path.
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

/// The path of the API for the page at `path`.
pub fn api_path(path: &str) -> String {
    match path.trim_end_matches('/') {
        "" => "/api/console/overview".to_owned(),
        path => format!("/api/console{path}"),
    }
}

/// The model of a page from the API's answer.
///
/// # Errors
/// When the answer is from a release with another model.
pub fn read<T: DeserializeOwned>(output: &Output) -> Result<T, Failure> {
    // Read in place: a page of ten thousand actors is not copied once more.
    let page = match tolerant::read(&output.data) {
        Ok((_, unknown)) if unknown.is_incomplete => {
            Err(format!("unknown values: {}", Vec::from_iter(unknown.values).join(", ")))
        }
        Ok((page, _)) => Ok(page),
        Err(error) => Err(error.to_string()),
    };
    page.map_err(|error| {
        Failure::failed("PAGE_MALFORMED", format!("the node's page has an unknown format: {error}"))
            .hint("Are all nodes of one release? Request the page with Accept: application/json")
    })
}
