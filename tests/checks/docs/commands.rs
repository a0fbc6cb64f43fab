//! Runs every `postroad …` command in the manual through the real CLI parser.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::markdown::manual;
use crate::parser::{ROOT, parse};

/// Values that a reader might substitute for a placeholder.
const VALUES: [&str; 10] = [
    "x",
    "1",
    "127.0.0.1:1",
    "x=127.0.0.1:1",
    "/x",
    "token-1",
    "1h",
    "512M",
    "0123456789abcdef",
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
];

/// Programs that run the command after their own arguments.
const WRAPPERS: [&str; 8] = ["sudo", "ssh", "env", "exec", "nohup", "time", "timeout", "watch"];

/// Shell keywords and prompts after which a command starts.
const KEYWORDS: [&str; 8] = ["$", "!", "if", "then", "else", "while", "until", "do"];

/// Splits a shell line into simple commands and their words, without comments and redirections.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    // `open` is a stack with the current command on top of those that it is substituted into.
    let mut found = Vec::new();
    let mut open = vec![String::new()];
    let mut quote = None;
    let mut previous = ' ';
    for ch in line.chars() {
        let is_nested = open.len() > 1;
        let text = open.last_mut().expect("the stack should never be empty");
        match (quote, ch) {
            (Some(mark), _) => {
                quote = (ch != mark || previous == '\\').then_some(mark);
                text.push(ch);
            }
            (None, '"' | '\'') => {
                quote = Some(ch);
                text.push(ch);
            }
            (None, '#') if previous == ' ' => break,
            (None, '(') if matches!(previous, '$' | '<') => {
                text.pop();
                text.push_str("$SUBSTITUTED");
                open.push(String::new());
            }
            (None, ')') if is_nested => found.extend(open.pop()),
            (None, '|' | ';' | '&') => found.push(std::mem::take(text)),
            _ => text.push(ch),
        }
        previous = ch;
    }
    let is_redirection =
        |word: &str| word == "<" || word.starts_with("<<") || word.trim_start_matches('2').starts_with('>');
    let words = |text: String| {
        // Sample output on a page may contain an unmatched apostrophe.
        let words = shlex::split(&text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect());
        words.into_iter().take_while(|word| !is_redirection(word)).collect()
    };
    found.into_iter().chain(open).map(words).collect()
}

/// The arguments to Postroad, if the command runs it. Variables that are equivalent to a flag are converted to that
/// flag.
fn arguments(words: &[String]) -> Option<Vec<String>> {
    let is_preamble = |word: &str| {
        KEYWORDS.contains(&word) || word.ends_with(['$', '#']) || word.contains('=') && !word.starts_with("Exec")
    };
    let is_program = |word: &str| word == "postroad" || word.ends_with("/postroad");
    let first = words.iter().position(|word| !is_preamble(word))?;
    let at = match words[first].as_str() {
        "cargo"
            if words.get(first + 1)? == "run"
                && !words.iter().any(|word| matches!(word.as_str(), "-p" | "--example" | "--bin")) =>
        {
            words.iter().position(|word| word == "--")?
        }
        wrapper if WRAPPERS.contains(&wrapper) => {
            // In `sudo -u postroad`, the word is a user name.
            let mut rest = first + 1..words.len();
            let at =
                rest.find(|at| words[*at - 1] != "-u" && !words[*at].starts_with('-') && !words[*at].contains('='))?;
            let at = at + usize::from(matches!(wrapper, "ssh" | "timeout"));
            return arguments(&[&words[..first], words.get(at..)?].concat());
        }
        word if is_program(word) => first,
        _ => return None,
    };
    let mut arguments = words[at + 1..].to_vec();
    let mut command = &*ROOT;
    for word in &words[at + 1..] {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    for (name, value) in words[..first].iter().filter_map(|word| word.split_once('=')) {
        let flag = command.get_arguments().find(|argument| argument.get_env().is_some_and(|variable| variable == name));
        arguments.extend(
            flag.and_then(clap::Arg::get_long).into_iter().flat_map(|long| [format!("--{long}"), value.to_owned()]),
        );
    }
    Some(arguments)
}

fn is_ellipsis(word: &str) -> bool {
    matches!(word, "…" | "...")
}

fn is_placeholder(word: &str) -> bool {
    let is_capitals =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    word.contains(['$', '…']) || word.contains("...") || word.split([':', '=', '-', '/', ',']).any(is_capitals)
}

/// The parser's error for the arguments, if any. Prose may mention a command without all its required arguments.
fn command_error(arguments: &[String], may_be_partial: bool) -> Option<String> {
    let may_be_partial = may_be_partial || arguments.iter().any(|word| is_ellipsis(word));
    let error = parse(arguments.iter().map(String::as_str)).err()?;
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text.as_str()],
        Some(ContextValue::Strings(texts)) => texts.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    };
    let culprit = |kind| context(kind).first().and_then(|text| arguments.iter().position(|word| word == text));
    let is_accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => may_be_partial,
        ErrorKind::InvalidSubcommand => {
            culprit(ContextKind::InvalidSubcommand).is_some_and(|at| is_placeholder(&arguments[at]))
        }
        ErrorKind::UnknownArgument => culprit(ContextKind::InvalidArg)
            .filter(|at| is_ellipsis(&arguments[*at]))
            .is_some_and(|at| command_error(&[&arguments[..at], &arguments[at + 1..]].concat(), true).is_none()),
        // A flag without its value.
        ErrorKind::InvalidValue if context(ContextKind::InvalidValue) == [""] => may_be_partial,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            culprit(ContextKind::InvalidValue).filter(|at| is_placeholder(&arguments[*at])).is_some_and(|at| {
                context(ContextKind::ValidValue).into_iter().chain(VALUES).any(|value| {
                    let filled = [&arguments[..at], &[value.to_owned()], &arguments[at + 1..]].concat();
                    command_error(&filled, may_be_partial).is_none()
                })
            })
        }
        _ => false,
    };
    let text = error.to_string();
    (!is_accepted)
        .then(|| text.split("\n\n").next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The problem, if any, with each Postroad command in a line.
fn verdicts(line: &str, may_be_partial: bool) -> Vec<Option<String>> {
    let commands = simple_commands(line).into_iter().filter_map(|words| arguments(&words));
    // The binary's name or path alone is not a command.
    commands
        .filter(|arguments| !arguments.is_empty())
        .map(|arguments| command_error(&arguments, may_be_partial))
        .collect()
}

#[test]
fn every_command_in_the_manual_parses() {
    let mut checked = 0;
    let mut bad = Vec::new();
    for page in manual() {
        for (lines, may_be_partial) in [(&page.shell, false), (&page.spans, true)] {
            for (number, line) in
                lines.iter().filter(|(_, line)| line.contains("postroad") || line.contains("cargo run"))
            {
                let verdicts = verdicts(line, may_be_partial);
                checked += verdicts.len();
                bad.extend(
                    verdicts.into_iter().flatten().map(|why| format!("{}:{number}: {line}\n    {why}", page.path)),
                );
            }
        }
    }
    assert!(checked > 200, "only {checked} commands were found");
    assert!(bad.is_empty(), "commands that the CLI rejects:\n{}", bad.join("\n"));
}

#[test]
fn extracts_commands_from_shell_lines() {
    for (line, is_right) in [
        ("sudo -u postroad postroad status --json | jq .data  # postroad nothing", &[true][..]),
        ("postroad config example > postroad.toml && /usr/bin/postroad config chek", &[true, false]),
        ("web-1$ POSTROAD_JOIN_TOKEN=… postroad join --seed HOST:PORT --fingerprint …", &[true]),
        ("ssh ams-1 sudo postroad link remove", &[false]),
        ("name=$(postroad setting list) postroad completions SHELL", &[true, true]),
        ("postroad workload add api --run \"/srv/api | x\" --on NODE --replicas N", &[true]),
        ("postroad workload add api --replicas many", &[false]),
        ("postroad workload add api --replicas N --nothing", &[false]),
        ("postroad link add …", &[true]),
        ("cargo run --release -- demo --twice", &[false]),
        ("sudo chown postroad /var/lib/postroad x; CREATE ROLE postroad LOGIN", &[]),
    ] {
        let found = verdicts(line, false);
        assert_eq!(found.iter().map(Option::is_none).collect::<Vec<_>>(), is_right, "{line}: {found:?}");
    }
    assert_eq!(verdicts("postroad link remove", true), [None]);
    assert!(verdicts("postroad link delete-all", true)[0].is_some());
}
