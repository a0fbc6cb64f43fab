//! Tests the terminal console, using tmux to send keys and capture the screen.

use std::{
    fs,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{
    demo::DemoFleet,
    paths,
    wait::{WAIT_TIMEOUT, eventually},
};

/// A terminal in tmux. It is closed when this is dropped.
pub(super) struct Pane(String);

impl Pane {
    /// Opens the console of a node.
    pub(super) fn open(fleet: &DemoFleet, node: &str) -> Self {
        Self::run(node, &console_command(fleet, node))
    }

    fn run(name: &str, command: &str) -> Self {
        let pane = Self(format!("postroad-test-{}-{name}", std::process::id()));
        // The window must be tall enough for a busy relay's state and its first message, because the page scrolls to
        // the selected row.
        pane.tmux(&["new-session", "-d", "-s", "console", "-x", "140", "-y", "200", command]);
        pane
    }

    fn tmux(&self, arguments: &[&str]) -> String {
        let output = Command::new("tmux").args(["-L", &self.0, "-f", "/dev/null"]).args(arguments).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(super) fn keys(&self, keys: &[&str]) {
        self.tmux(&[&["send-keys", "-t", "console"], keys].concat());
    }

    pub(super) fn shows(&self, text: &str) {
        self.until(text, |screen| screen.contains(text));
    }

    /// Waits for a screen that cannot be confused with the previous one, because keys have no effect while a page is
    /// still empty. tmux also captures half-drawn frames, so the absence of a text is never enough to tell two pages
    /// apart.
    pub(super) fn until(&self, what: &str, is: impl Fn(&str) -> bool) {
        let mut last = String::new();
        let until = Instant::now() + WAIT_TIMEOUT;
        while !is(&last) {
            assert!(Instant::now() < until, "timed out waiting for the terminal to show {what:?}:\n{last}");
            thread::sleep(Duration::from_millis(100));
            last = self.tmux(&["capture-pane", "-p", "-t", "console"]);
        }
    }
}

impl Drop for Pane {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

fn console_command(fleet: &DemoFleet, node: &str) -> String {
    format!("{} --data {} console", paths::program(), fleet.directory.join(node).display())
}

/// Returns whether the title of the actor list shows a filtered count, as in "web: 7 of 34 actors, by busy".
fn lists_only_some_actors(screen: &str) -> bool {
    let Some((title, _)) = screen.split_once(" actors, by ") else { return false };
    let Some((_, counts)) = title.rsplit_once(": ") else { return false };
    counts.split_once(" of ").is_some_and(|(found, total)| found != total)
}

/// Navigates the terminal console with the keyboard.
pub(crate) fn reads(fleet: &DemoFleet) {
    let pane = Pane::open(fleet, "control-1");
    pane.shows("The cluster can survive the loss of any one host");
    pane.shows("control-2");
    pane.keys(&["?"]);
    pane.shows("press any key to close");
    // A terminal interprets Escape immediately followed by a key as Alt plus that key, so wait for Escape to take
    // effect first.
    pane.keys(&["Escape"]);
    pane.until("the page without help", |screen| screen.contains("control-2") && !screen.contains("any key to close"));
    pane.keys(&["2"]);
    pane.shows("actors, by busy");
    pane.keys(&["n", "n"]);
    pane.shows("   on ");
    pane.keys(&["/", "relay", "Enter"]);
    pane.until("only the relays' actors", |screen| {
        lists_only_some_actors(screen) && screen.contains("node/sessions/relay-") && !screen.contains("node/control")
    });
    pane.keys(&["Enter"]);
    pane.shows("Messages");
    pane.keys(&["["]);
    pane.shows("State after event");
    // Follow the trace of a message. The messages are listed below the state.
    pane.keys(&["t"]);
    pane.shows("steps on");
    pane.keys(&["Escape"]);
    pane.until("the actor page again", |screen| screen.contains("Messages") && !screen.contains("steps on"));
    pane.keys(&["3"]);
    pane.shows("descendants");
    // The selected branch can be collapsed and expanded.
    pane.keys(&["h"]);
    pane.shows("▸ node");
    pane.keys(&["l"]);
    pane.shows("▾ node");
    pane.keys(&["6"]);
    pane.shows("round trip");
    pane.shows("⇄");
    pane.keys(&["4"]);
    pane.shows("voted for");
    pane.keys(&["5"]);
    pane.shows("if it fails");
    pane.keys(&["q"]);
    eventually("q exits the console", || !pane.tmux(&["list-sessions"]).contains("console"));
}

/// Under `su -c`, the console gets no signal when its terminal closes.
pub(crate) fn ends_with_its_terminal(fleet: &DemoFleet) {
    let status = fleet.directory.join("console-status");
    let console = console_command(fleet, "control-1");
    // The CPU time limit kills the console if it spins.
    let pane = Pane::run("closed", &format!("trap '' HUP; ulimit -t 20; {console}; echo $? > {}", status.display()));
    pane.shows("control-2");
    drop(pane);
    eventually("the console exits", || fs::read_to_string(&status).is_ok_and(|text| text.ends_with('\n')));
    assert_eq!(
        fs::read_to_string(&status).unwrap(),
        "1\n",
        "the console should exit with an error, not a panic or a signal"
    );
}
