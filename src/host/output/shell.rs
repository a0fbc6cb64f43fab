//! Shell-quotes user input in the commands that are printed for users to copy.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, path::Path};

use postroad_cluster::printable::shell_word;

/// Quotes `text` as a single shell word, so that nothing in it is expanded.
pub fn quoted(text: impl AsRef<OsStr>) -> String {
    shell_word(text.as_ref().as_bytes())
}

/// Like [`quoted`], but also prefixes `./` to a path that could be mistaken for a flag.
pub fn quoted_path(path: &Path) -> String {
    if path.as_os_str().as_bytes().starts_with(b"-") { quoted(Path::new(".").join(path)) } else { quoted(path) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn quoted_text_round_trips_through_a_shell() {
        let read_back = |shell: &str, text: &[u8]| {
            let word = quoted(OsStr::from_bytes(text));
            assert!(word.chars().all(|ch| ch == '\n' || !ch.is_control()), "{word:?}");
            let output = Command::new(shell).args(["-c", &format!("printf '<%s>' {word}")]).output().unwrap();
            assert_eq!(output.stdout, [b"<", text, b">"].concat(), "{word}");
        };
        for text in
            ["", "a b", "it's", "$(echo x)", "`echo x`", "a\nb", "~", "/*", "[::1]:1", "a;b", "\\\"", "#", "東京"]
        {
            read_back("sh", text.as_bytes());
        }
        for text in [&b"a\x1b[2J'b"[..], b"caf\xe9 1", b"a\r\t7"] {
            read_back("bash", text);
        }
        assert_eq!(quoted("/var/lib/postroad-1.d"), "/var/lib/postroad-1.d");
        assert_eq!(quoted_path(Path::new("-r f")), "'./-r f'");
    }
}
