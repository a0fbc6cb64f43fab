//! The contract for error and problem codes and their exit statuses, and for the environment variables that appear in
//! the source code.

use std::path::Path;

use postroad_cluster::refusal::{Code, Kind};
use postroad_test_support::codes;

use super::lines::{self, ANY, Lines};

fn statuses(kind: Kind) -> String {
    format!("exit {}, HTTP {}", kind.exit_status(), kind.http_status())
}

#[test]
fn error_codes_keep_their_exit_statuses() {
    if super::other_program().is_some() {
        // The codes are read from the source code, which only applies to this build.
        return;
    }
    let mut found = Lines::default();
    for code in Code::ALL {
        found.add(code.as_str(), statuses(code.kind()));
    }
    for (word, kind) in codes::literals(Path::new(env!("CARGO_MANIFEST_DIR"))) {
        match kind {
            _ if word.starts_with("POSTROAD_") => found.add(format!("${word}"), "variable"),
            Some(kind) => found.add(word, statuses(kind)),
            None => found.add(word, ANY),
        }
    }
    lines::hold_all("codes.txt", &found);
}
