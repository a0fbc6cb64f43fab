//! Parses environment files in the format of systemd's `EnvironmentFile=`. Messages never quote the file, because it
//! may contain passwords.

use std::{collections::BTreeMap, io, iter::Peekable, mem, path::Path, str::Chars};

use postroad_cluster::workload::settings::OPTIONAL;
use postroad_host::input::read_text;

use super::message::StartError;

/// Linux limits a program's arguments and environment to about 2 MiB in total.
const FILE_BYTES_MAX: u64 = 1 << 20;

const BLANKS: [char; 2] = [' ', '\t'];

/// Reads a workload's environment file. Warnings are written to the replica's output.
pub(super) fn read(setting: &str) -> Result<BTreeMap<String, String>, StartError> {
    let path = setting.strip_prefix(OPTIONAL).unwrap_or(setting);
    let failed = |reason: String, hint| {
        StartError::not_set_up(format!("could not read the environment file {path}: {reason}"), hint)
    };
    let text = match read_text(Path::new(path), FILE_BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound && path != setting => String::new(),
        Err(error) => {
            let hint = match error.kind() {
                io::ErrorKind::NotFound => "Create it on this host, or change --env-file",
                io::ErrorKind::PermissionDenied => "Make it readable by the replica's user",
                _ => "Correct the file",
            };
            return Err(failed(error.to_string(), hint));
        }
    };
    let Parsed { variables, skipped, commented } = parse(&text).map_err(|reason| failed(reason, "Correct the file"))?;
    for line in skipped {
        eprintln!("postroad: ignoring line {line} of {path}, because it is not of the form NAME=VALUE");
    }
    for line in commented {
        eprintln!("postroad: the # on line {line} of {path} is part of the value. Put comments on their own line");
    }
    Ok(variables)
}

#[derive(Debug)]
pub struct Parsed {
    pub variables: BTreeMap<String, String>,
    /// The numbers of the lines that are neither an assignment nor a comment.
    pub skipped: Vec<usize>,
    /// The numbers of the lines whose value ends in what a shell or Compose would treat as a comment.
    pub commented: Vec<usize>,
}

pub fn parse(text: &str) -> Result<Parsed, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    if let Some((before, _)) = text.split_once('\0') {
        return Err(format!("line {} contains a NUL byte", before.split('\n').count()));
    }
    let mut reader = Reader { rest: text.chars().peekable(), line: 1, is_after_blank: false, commented: Vec::new() };
    let mut variables = BTreeMap::new();
    let mut skipped = Vec::new();
    while reader.rest.peek().is_some() {
        let line = reader.line;
        reader.skip_blanks();
        let is_comment = matches!(reader.rest.peek(), Some('#' | ';'));
        let (start, end) = reader.until(if is_comment { &['\n'] } else { &['\n', '='] });
        if end == Some('=') {
            let value = reader.value().ok_or_else(|| format!("unterminated quote on line {line}"))?;
            match name(&start) {
                Some(name) => drop(variables.insert(name.to_owned(), value)),
                None => skipped.push(line),
            }
        } else if !is_comment && !start.is_empty() {
            skipped.push(line);
        }
    }
    Ok(Parsed { variables, skipped, commented: reader.commented })
}

/// Validates a variable name. Unlike systemd, this allows a leading `export`, which is common in files that a shell
/// also reads.
fn name(start: &str) -> Option<&str> {
    let name = start.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS) && !rest.trim().is_empty());
    let name = name.unwrap_or(start).trim_matches(BLANKS);
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|ch| ch.is_ascii_alphanumeric() || ch == '_');
    is_valid.then_some(name)
}

struct Reader<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
    is_after_blank: bool,
    commented: Vec<usize>,
}

impl Reader<'_> {
    fn take(&mut self) -> Option<char> {
        let ch = self.rest.next()?;
        self.line += usize::from(ch == '\n');
        Some(ch)
    }

    fn skip_blanks(&mut self) {
        self.is_after_blank = false;
        while self.rest.next_if(|ch| BLANKS.contains(ch)).is_some() {
            self.is_after_blank = true;
        }
    }

    /// Reads up to the first of `ends`. Returns the text and the terminator, which is `None` at the end of the file.
    fn until(&mut self, ends: &[char]) -> (String, Option<char>) {
        let mut text = String::new();
        loop {
            match self.take() {
                Some(ch) if !ends.contains(&ch) => text.push(ch),
                end => return (text, end),
            }
        }
    }

    /// Reads a value: any number of quoted parts, followed by the rest of the line. Returns `None` if a quote is not
    /// closed.
    fn value(&mut self) -> Option<String> {
        let mut value = String::new();
        loop {
            self.skip_blanks();
            match self.rest.next_if(|ch| matches!(*ch, '\'' | '"')) {
                Some('"') => self.double_quoted(&mut value)?,
                Some(quote) => {
                    let (text, end) = self.until(&[quote]);
                    end?;
                    value += &text;
                }
                None => {
                    self.unquoted(&mut value);
                    return Some(value);
                }
            }
        }
    }

    fn double_quoted(&mut self, value: &mut String) -> Option<()> {
        loop {
            match self.take()? {
                '"' => return Some(()),
                '\\' => match self.take()? {
                    '\n' => {}
                    escaped @ ('"' | '\\' | '`' | '$') => value.push(escaped),
                    other => value.extend(['\\', other]),
                },
                ch => value.push(ch),
            }
        }
    }

    fn unquoted(&mut self, value: &mut String) {
        loop {
            let line = self.line;
            let (text, end) = self.until(&['\n', '\\']);
            let is_first = mem::take(&mut self.is_after_blank) && text.starts_with('#');
            if is_first || text.contains(" #") || text.contains("\t#") {
                self.commented.push(line);
            }
            if end != Some('\\') {
                value.push_str(text.trim_end_matches(BLANKS));
                return;
            }
            value.push_str(&text);
            value.extend(self.take().filter(|escaped| *escaped != '\n'));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_values_like_systemd() {
        for (text, expected) in [
            ("A=1", "1"),
            ("A=", ""),
            ("A=\nB=2", ""),
            ("  A \t=  two  words \t\n", "two  words"),
            ("A=1\nA=2\n", "2"),
            ("A=x=y # kept", "x=y # kept"),
            ("A=it's \"so\"", "it's \"so\""),
            ("A=$HOME `id` ü", "$HOME `id` ü"),
            ("A=a\\\\b\\nc\\ ", "a\\bnc "),
            ("A=one \\\r\n  two\r\n", "one   two"),
            ("A=' \\n\"$x\" '  \n", " \\n\"$x\" "),
            ("A='one\r\n# two'\r\n", "one\n# two"),
            ("A=\"\\\" \\\\ \\$ \\` \\n \\\nx\"", "\" \\ $ ` \\n x"),
            ("A=\"one\" 'two' three", "onetwothree"),
            ("# A=0\n ; it's A=0 \\\nA=1\n\n \n", "1"),
            ("export\tA=1", "1"),
        ] {
            let Parsed { variables, skipped, .. } = parse(text).unwrap();
            assert_eq!((variables["A"].as_str(), skipped), (expected, vec![]), "{text:?}");
        }
    }

    #[test]
    fn reports_line_numbers_of_invalid_assignments() {
        let Parsed { variables, skipped, .. } =
            parse("A='1\n2'\nwords\n1B=x\n=x\nC D=x\nexport=1\nexported=2").unwrap();
        assert_eq!(variables.keys().collect::<Vec<_>>(), ["A", "export", "exported"]);
        assert_eq!(skipped, [3, 4, 5, 6]);
        for text in ["A=1\nB='hush\nC=2", "A=1\nB=\"hush\\\"\n"] {
            assert_eq!(parse(text).unwrap_err(), "unterminated quote on line 2");
        }
        assert_eq!(parse("A=1\nB=\0").unwrap_err(), "line 2 contains a NUL byte");
    }

    #[test]
    fn reports_line_numbers_of_trailing_comments() {
        let text = "A=hush  # old\nB=#fff\nC='a #b'\nD=\"a\" # old\nE=a#b\n # old\nF=\t# old\n";
        assert_eq!(parse(text).unwrap().commented, [1, 4, 7]);
    }

    #[test]
    fn file_may_have_a_bom_be_utf_16_or_be_optional() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.env").display().to_string();
        assert!(read(&path).unwrap_err().to_string().contains(&path));
        assert_eq!(read(&format!("-{path}")), Ok(BTreeMap::new()));
        let text = "\u{feff}A=ü\r\n";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read(&path).unwrap()["A"], "ü");
        }
        assert!(read(&format!("-{}", directory.path().display())).is_err(), "only a missing file is optional");
    }
}
