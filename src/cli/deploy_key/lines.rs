//! Finds and edits a key's lines in `authorized_keys`. All other lines are preserved byte for byte.

use postroad_api::types::deploy_key::DeployKey;
use postroad_cluster::id::Name;

use super::shared::SharedKey;

/// The characters that sshd treats as field separators.
const BLANKS: [char; 2] = [' ', '\t'];

/// A deploy key's permissions, and its name in the audit log.
pub(super) struct Grant<'a> {
    pub(super) name: &'a Name,
    pub(super) workloads: &'a [Name],
}

impl Grant<'_> {
    /// Builds the line for `key`, which consists of the key type and the base64 data.
    pub(super) fn line(&self, key: &str) -> String {
        self.line_with_options(key, &[])
    }

    /// Builds a replacement line that keeps the existing options, because dropping `from` would widen access.
    fn line_with_options(&self, key: &str, existing_options: &[&str]) -> String {
        let name = self.name;
        let flags = self.workloads.iter().map(Name::as_str).collect::<Vec<_>>().join(" --workload ");
        let command = format!("command=\"postroad connect --key {name} --workload {flags}\"");
        let mut options = existing_options.to_vec();
        if !options.iter().any(|option| option.eq_ignore_ascii_case("restrict")) {
            options.insert(0, "restrict");
        }
        match options.iter().position(|option| is_deploy_command(option)) {
            Some(position) => options[position] = &command,
            None => options.push(&command),
        }
        format!("{} {key} {name}", options.join(","))
    }
}

/// How a key appears in a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeyUsage {
    /// Whether a line authorizes the key as a deploy key.
    pub(super) is_deploy_key: bool,
    /// Whether a line authorizes the key for anything else. Someone may rely on that line to log in.
    pub(super) is_ordinary_key: bool,
    /// Whether the file contains other keys.
    pub(super) has_other_keys: bool,
}

pub(super) fn find(content: &[u8], key: &str) -> KeyUsage {
    let mut found = KeyUsage::default();
    for line in String::from_utf8_lossy(content).lines().filter(|line| !is_comment(line)) {
        match options_for(line, key) {
            Some(options) if options.iter().copied().any(is_deploy_command) => found.is_deploy_key = true,
            Some(_) => found.is_ordinary_key = true,
            None => found.has_other_keys = true,
        }
    }
    found
}

/// Replaces the key's first deploy line with `grant` and removes its other deploy lines. If `grant` is `None`, removes
/// all of them.
pub(super) fn replace(content: &[u8], key: &str, mut grant: Option<&Grant<'_>>) -> Vec<u8> {
    let mut replaced = Vec::new();
    for bytes in content.split_inclusive(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(bytes);
        let options = options_for(&line, key).unwrap_or_default();
        if !options.iter().copied().any(is_deploy_command) {
            replaced.extend_from_slice(bytes);
        } else if let Some(grant) = grant.take() {
            let end = if line.ends_with("\r\n") { "\r\n" } else { "\n" };
            replaced.extend_from_slice(grant.line_with_options(key, &options).as_bytes());
            replaced.extend_from_slice(end.as_bytes());
        }
    }
    replaced
}

/// Appends a line. A missing final newline is added first, or the line would become part of the last key's comment.
pub(super) fn append(content: &[u8], line: &str) -> Vec<u8> {
    let mut appended = content.to_vec();
    if !content.is_empty() && !content.ends_with(b"\n") {
        appended.push(b'\n');
    }
    appended.extend_from_slice(line.as_bytes());
    appended.push(b'\n');
    appended
}

/// Returns the deploy keys in a file, with regenerated lines. Lines with any other command or option are skipped,
/// because they could grant more access.
pub(super) fn deploy_keys(content: &[u8]) -> Vec<SharedKey> {
    String::from_utf8_lossy(content).lines().filter(|line| !is_comment(line)).filter_map(deploy_key).collect()
}

fn deploy_key(line: &str) -> Option<SharedKey> {
    let (options, rest) = split_options(line.trim_start_matches(BLANKS))?;
    let command = options.iter().find_map(|option| option.strip_prefix("command=\"postroad connect --key "))?;
    let mut names = command.strip_suffix('"')?.split(" --workload ").map(|name| name.parse::<Name>().ok());
    let name = names.next()??;
    let workloads = names.collect::<Option<Vec<_>>>()?;
    let limits: Vec<&str> = options.iter().copied().filter(|option| !is_deploy_command(option)).collect();
    let only_limits = limits
        .iter()
        .all(|option| *option == "restrict" || option.starts_with("from=\"") || option.starts_with("expiry-time=\""));
    let mut fields = rest.split_ascii_whitespace();
    let key = format!("{} {}", fields.next()?, fields.next()?);
    let line = Grant { name: &name, workloads: &workloads }.line_with_options(&key, &limits);
    (only_limits && !workloads.is_empty()).then_some(SharedKey { key, name, workloads, line })
}

/// Returns the lines whose forced command has this key's name and workloads.
pub(super) fn granting(content: &[u8], key: &DeployKey) -> Vec<String> {
    let grants = |command: &str| {
        let words: Vec<&str> = command.split([' ', '"', '=']).collect();
        let has = |flag: &str, name: &Name| words.windows(2).any(|pair| pair == [flag, name.as_str()]);
        has("--key", &key.name) && key.workloads.iter().all(|workload| has("--workload", workload))
    };
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(content).lines().filter(|line| !is_comment(line)) {
        let (options, _) = split_options(line.trim_start_matches(BLANKS)).unwrap_or_default();
        if options.into_iter().any(|option| is_deploy_command(option) && grants(option)) {
            found.push(line.to_owned());
        }
    }
    found
}

fn is_comment(line: &str) -> bool {
    let line = line.trim_ascii_start();
    line.is_empty() || line.starts_with('#')
}

fn is_deploy_command(option: &str) -> bool {
    let Some((name, value)) = option.split_once('=') else { return false };
    name.eq_ignore_ascii_case("command") && value.contains("postroad connect ") && value.contains(" --key")
}

/// Returns a line's options if sshd would match the line to this key. A key inside another key's comment does not
/// count.
fn options_for<'a>(line: &'a str, key: &str) -> Option<Vec<&'a str>> {
    if is_comment(line) {
        return None;
    }
    // Compare only the key data, because sshd accepts several type names for an RSA key.
    let (_, encoded) = key.split_once(' ')?;
    let begins_with_key = |text: &str| text.split_ascii_whitespace().nth(1) == Some(encoded);
    let line = line.trim_start_matches(BLANKS);
    if begins_with_key(line) {
        return Some(Vec::new());
    }
    let (options, rest) = split_options(line)?;
    begins_with_key(rest).then_some(options)
}

/// Splits a line into its leading options and the rest. Quoted commas and whitespace are part of their option.
fn split_options(line: &str) -> Option<(Vec<&str>, &str)> {
    let mut options = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    for (position, ch) in line.char_indices() {
        if ch == '"' && !line[..position].ends_with('\\') {
            is_quoted = !is_quoted;
        } else if !is_quoted && ch == ',' {
            options.push(&line[start..position]);
            start = position + 1;
        } else if !is_quoted && BLANKS.contains(&ch) {
            options.push(&line[start..position]);
            return Some((options, &line[position..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "ssh-ed25519 Q0k=";

    /// Expands the placeholders for the key and for the commands of an old and a new grant.
    fn expand(text: &str) -> String {
        text.replace("<key>", KEY)
            .replace("<old>", "command=\"postroad connect --key ci --workload blog\"")
            .replace("<new>", "command=\"postroad connect --key ci --workload shop\"")
    }

    #[test]
    fn parses_lines_like_sshd() {
        for (text, is_deploy_key, is_ordinary_key, has_other_keys) in [
            ("\r\n  # <key>\n#restrict,<old> <key>", false, false, false),
            ("restrict,<old> <key> ci", true, false, false),
            (" \tfrom=\"a,b\",environment=\"A=\\\" b\",<old>\t<key>\r\n", true, false, false),
            ("<key>\r\n", false, true, false),
            ("<key> restrict,<old>", false, true, false),
            ("from=\"10.0.0.1\" <key>", false, true, false),
            ("command=\"postroad connect\" <key>", false, true, false),
            ("restrict,<old> <key>\n<key>", true, true, false),
            ("restrict,<old> <key>more", false, false, true),
            ("restrict,command=\"open <key>", false, false, true),
            // The result of `cat >>` on a file that has no final newline.
            ("ssh-ed25519 T1A= ann@laptoprestrict,<old> <key> ci\n", false, false, true),
        ] {
            let expected = KeyUsage { is_deploy_key, is_ordinary_key, has_other_keys };
            assert_eq!(find(expand(text).as_bytes(), KEY), expected, "{text:?}");
        }
    }

    #[test]
    fn only_the_lines_of_the_deploy_key_change() {
        let name: Name = "ci".parse().unwrap();
        let workloads: [Name; 1] = ["shop".parse().unwrap()];
        let grant = Grant { name: &name, workloads: &workloads };
        for (before, installed, revoked) in [
            ("a\r\nrestrict,<old> <key> x\r\nb", "a\r\nrestrict,<new> <key> ci\r\nb", "a\r\nb"),
            ("restrict,<old> <key>\n\n<old> <key>", "restrict,<new> <key> ci\n\n", "\n"),
            ("from=\"a,b\",<old> <key>", "restrict,from=\"a,b\",<new> <key> ci\n", ""),
            ("<key>\n#<old> <key>", "<key>\n#<old> <key>", "<key>\n#<old> <key>"),
        ] {
            let content = |text: &str| [b"# caf\xe9\0\n".as_slice(), expand(text).as_bytes()].concat();
            assert_eq!(replace(&content(before), KEY, Some(&grant)), content(installed), "{before:?}");
            assert_eq!(replace(&content(installed), KEY, Some(&grant)), content(installed), "{before:?}");
            assert_eq!(replace(&content(before), KEY, None), content(revoked), "{before:?}");
        }
    }

    #[test]
    fn collects_only_keys_restricted_to_deploys() {
        for (text, expected) in [
            ("restrict,<new> <key> any words", Some("restrict,<new> <key> ci")),
            ("from=\"a,b\",<new> <key>\r\n", Some("restrict,from=\"a,b\",<new> <key> ci")),
            ("restrict,port-forwarding,<new> <key>", None),
            ("restrict,command=\"postroad connect --key ci --workload shop; sh\" <key>", None),
            ("#restrict,<new> <key>\n<key>", None),
        ] {
            let found = deploy_keys(expand(text).as_bytes()).pop().map(|key| key.line);
            assert_eq!(found, expected.map(expand), "{text:?}");
        }
    }

    #[test]
    fn only_lines_with_the_same_name_and_workloads_grant_a_connection() {
        let key = DeployKey { name: "ci".parse().unwrap(), workloads: ["shop".parse().unwrap()].into() };
        for (text, expected) in [
            ("restrict,<new> <key> ci", 1),
            ("<new> <key>\nfrom=\"a\",<new> ssh-ed25519 T1A=", 2),
            ("restrict,<old> <key> ci", 0),
            ("command=\"postroad connect --key other --workload shop\" <key>", 0),
            ("#<new> <key>\n<key>", 0),
        ] {
            assert_eq!(granting(expand(text).as_bytes(), &key).len(), expected, "{text:?}");
        }
    }

    #[test]
    fn append_starts_on_new_line() {
        for (before, after) in [("", "new\n"), ("a", "a\nnew\n"), ("a\n", "a\nnew\n"), ("a\r\n", "a\r\nnew\n")] {
            assert_eq!(append(before.as_bytes(), "new"), after.as_bytes(), "{before:?}");
        }
    }
}
