//! Operates the console in a browser using only the keyboard. Scripts are only used to inspect the page.

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use serde_json::json;

use super::operator::USER;
use crate::{
    browser::{Browser, Mode},
    hosts::Hosts,
    paths,
};

pub use crate::deprecated::in_keyboard::*;

pub const WIDE: Mode = Mode { dark: false, width: 1_400, height: 900 };
pub const PHONE: Mode = Mode { dark: false, width: 390, height: 844 };

/// An operation may wait until a revision is proven, which takes a minute by default.
const WAIT_TIMEOUT: Duration = Duration::from_mins(3);

/// Exceeds the number of links and inputs on any page in the tests.
const TABS_MAX: usize = 300;

/// The horizontal overflow of the page or its open dialog, in pixels.
const OVERFLOW: &str = "const parts = [document.documentElement, ...document.querySelectorAll('dialog[open]')]; \
                        return Math.max(...parts.map(part => part.scrollWidth - part.clientWidth))";

pub struct Operator {
    pub browser: Browser,
    mode: Mode,
}

impl Operator {
    /// Opens the URL printed by `console --web`.
    #[track_caller]
    pub fn open(operator_url: &str, mode: Mode) -> Self {
        let mut operator = Self { browser: Browser::start(), mode };
        operator.browser.mode(mode);
        operator.browser.open(operator_url);
        operator.await_text("header .operator", USER);
        assert_eq!(operator.browser.text("return location.hash"), "", "the key should be removed from the URL");
        operator
    }

    /// Waits until an expression is true in the page.
    #[track_caller]
    pub fn until(&mut self, expression: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.browser.run(&format!("return Boolean({expression})")) != true {
            assert!(Instant::now() < deadline, "timed out waiting for {expression}\n{}", self.page_text());
            sleep(Duration::from_millis(100));
        }
    }

    /// Waits until an element that matches `selector` contains `text`.
    #[track_caller]
    pub fn await_text(&mut self, selector: &str, text: &str) {
        self.until(&format!("{}.some(element => element.textContent.includes({}))", all(selector), json!(text)));
    }

    pub fn text_of(&mut self, selector: &str) -> String {
        self.browser.text(&format!("return {}.map(element => element.textContent).join('')", all(selector)))
    }

    fn page_text(&mut self) -> String {
        self.browser.text("return location.href + '\\n' + document.body.innerText")
    }

    /// Presses Tab, or Shift and Tab, until the first visible element with this selector has the focus.
    #[track_caller]
    fn reach(&mut self, selector: &str) {
        let target = format!("{}.find(element => element.checkVisibility())", all(selector));
        self.until(&target);
        let direction = format!(
            "const target = {target}; const focus = document.activeElement; if (target === focus) return 'there'; \
             return target && focus.compareDocumentPosition(target) & Node.DOCUMENT_POSITION_PRECEDING ? 'back' : 'on'"
        );
        for _ in 0..TABS_MAX {
            match self.browser.text(&direction).as_str() {
                "there" => return,
                "back" => self.browser.tab_back(),
                _ => self.browser.keys("\t"),
            }
        }
        panic!("Tab does not reach {selector}\n{}", self.page_text());
    }

    /// Focuses an element and presses these keys.
    #[track_caller]
    pub fn keys_at(&mut self, selector: &str, keys: &str) {
        self.reach(selector);
        self.browser.keys(keys);
    }

    /// Follows a link to the page at this path.
    #[track_caller]
    pub fn navigate(&mut self, path: &str) {
        self.keys_at(&format!("a[href='{path}']"), "\n");
        self.until(&format!("document.body.dataset.path === {}", json!(path)));
        self.assert_fits();
    }

    /// Presses the button of an operation to open its form. `subject` is part of the button's query string.
    #[track_caller]
    pub fn open_form(&mut self, operation: &str, subject: &str) {
        let query = if subject.is_empty() { String::new() } else { format!("[href*='={subject}']") };
        self.keys_at(&format!("a[href^='/do/{operation}']{query}"), "\n");
        self.until("document.querySelector('dialog[open] form')");
        self.assert_fits();
    }

    /// Replaces the text of an input, which Tab has selected, or chooses an option from a list.
    #[track_caller]
    pub fn fill(&mut self, input: &str, text: &str) {
        let selector = format!("dialog[open] [name='{input}']");
        self.keys_at(&selector, text);
        assert_eq!(self.browser.text(&format!("return {}[0].value", all(&selector))), text);
    }

    /// Ticks a node in a list of nodes.
    #[track_caller]
    pub fn tick(&mut self, node: &str) {
        self.keys_at(&format!("dialog[open] [type=checkbox][value='{node}']"), " ");
    }

    /// Presses a button of the form: `check`, `run`, `confirm`, `decline` or `close`.
    #[track_caller]
    pub fn press(&mut self, button: &str) {
        self.keys_at(&format!("dialog[open] button[value='{button}']"), "\n");
    }

    /// Waits until the form's command asks for confirmation, and returns the prompt.
    #[track_caller]
    pub fn question(&mut self) -> String {
        self.until("document.querySelector('dialog[open] :is(.question:not([hidden]), .outcome.good, .outcome.bad)')");
        let is_asked = self.browser.run("return !document.querySelector('dialog[open] .question').hidden") == true;
        assert!(is_asked, "the command did not ask for confirmation\n{}", self.page_text());
        self.assert_fits();
        self.text_of("dialog[open] .question")
    }

    /// Waits until the command of the form has succeeded, and returns its output.
    #[track_caller]
    pub fn succeeded(&mut self) -> String {
        self.until("document.querySelector('dialog[open] :is(.outcome.good, .outcome.bad)')");
        let is_good = self.browser.run("return document.querySelector('dialog[open] .outcome.good') !== null") == true;
        assert!(is_good, "the command failed\n{}", self.page_text());
        self.assert_fits();
        self.text_of("dialog[open] .output")
    }

    /// Waits until the form's command has succeeded, and closes the form.
    #[track_caller]
    pub fn finish(&mut self) {
        self.succeeded();
        self.press("close");
        self.until("!document.querySelector('dialog[open]')");
    }

    /// Searches the log on a workload's page, and returns the highlighted line.
    #[track_caller]
    pub fn find_in_log(&mut self, text: &str) -> String {
        self.await_text(".log pre", text);
        self.keys_at(".log input", text);
        self.await_text(".log .here", text);
        self.assert_fits();
        self.text_of(".log .here")
    }

    /// Rolls a workload back to its previous revision from the workload's page.
    #[track_caller]
    pub fn roll_back(&mut self, workload: &str) {
        self.open_form("workload/rollback", workload);
        self.await_text("dialog[open] .same", &format!("postroad workload rollback {workload}"));
        self.press("run");
        self.finish();
    }

    /// Invites a host as a relay from the overview page, and runs the command that the dialog shows on that host.
    #[track_caller]
    pub fn add_relay(&mut self, hosts: &mut Hosts, host: usize, name: &str) {
        self.open_form("relay/add", "");
        self.fill("name", name);
        self.fill("advertise", &hosts.address(host));
        self.press("run");
        self.await_text("dialog[open] .outcome", &format!("Waiting for you to run the command on the host of {name}"));
        self.assert_fits();
        self.keys_at("dialog[open] .output button[value='copy']", "\n");
        self.await_text("dialog[open] .output button", "Copied");
        let command = self.text_of("dialog[open] .output code");
        let (join, service) = command.split_once(" && ").expect("the command should have a second part after the join");
        assert!(service.starts_with("postroad service install && ") && !join.contains("--run"), "{command}");
        // The test environment starts the node itself, so that it can stop it later.
        hosts.cli(host, &join.replace(" postroad ", " ")).done();
        hosts.start(host);
        self.await_text("dialog[open] .outcome", &format!("The relay {name} is ready"));
        assert!(hosts.cli(0, &format!("relay show {name}")).done().to_string().contains("\"state\":\"ready\""));
        self.finish();
    }

    /// Asserts that nothing needs horizontal scrolling.
    #[track_caller]
    pub fn assert_fits(&mut self) {
        let over = self.browser.number(OVERFLOW);
        assert!(over <= 0.0, "the page is {over} pixels too wide\n{}", self.page_text());
    }

    /// Checks for overflow and saves a screenshot in both themes, at desktop and phone size.
    #[track_caller]
    pub fn take_screenshots(&mut self, name: &str) {
        const HEIGHT: &str = "return document.querySelector('dialog[open]') ? 0 : document.body.scrollHeight";
        for size in [WIDE, PHONE] {
            for dark in [false, true] {
                self.browser.mode(Mode { dark, ..size });
                self.assert_fits();
                let height = size.height.max(self.browser.number(HEIGHT) as u32);
                let whole = Mode { dark, height, ..size };
                self.browser.mode(whole);
                save_screenshot(&mut self.browser, name, whole);
            }
        }
        self.browser.mode(self.mode);
    }
}

/// A JavaScript expression for the array of elements that match `selector`.
fn all(selector: &str) -> String {
    format!("[...document.querySelectorAll({})]", json!(selector))
}

/// Saves a screenshot for manual inspection to `tmp/console` in the build directory.
pub fn save_screenshot(browser: &mut Browser, name: &str, mode: Mode) {
    let screenshots = paths::cache().join("console");
    fs::create_dir_all(&screenshots).unwrap();
    let theme = if mode.dark { "dark" } else { "light" };
    browser.write_screenshot(&screenshots.join(format!("{name}-{theme}-{}.png", mode.width)));
}
