//! Finds the variables that a setting or an environment file refers to. Compose does the interpolation itself.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// What Compose does with a reference if its variable has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    /// `$NAME`, `${NAME}` or `${NAME:?error}`: an empty string or an error.
    Plain,
    /// `${NAME:-default}`: the default, even if the variable is set to an empty value.
    Default,
    /// `${NAME:+text}`: an empty string, even if the variable is set to an empty value.
    Alternative,
    /// `${NAME-default}` or `${NAME+text}`, for which an empty value counts as a value.
    UnlessSet,
    /// `environment: [NAME]`: the setting is left out.
    PassThrough,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reference {
    pub(super) name: String,
    pub(super) form: Form,
}

pub(super) type References = BTreeSet<Reference>;

/// The names that environment files define, each with the outside variables that its value depends on.
pub(super) type Assignments = BTreeMap<String, References>;

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_name_character)
}

pub(super) fn pass_through(name: &str) -> Option<Reference> {
    is_name(name).then(|| Reference { name: name.to_owned(), form: Form::PassThrough })
}

/// Returns the references in a text, including those that are nested in a default.
pub(super) fn in_text(text: &str) -> References {
    let mut found = References::new();
    for part in text.replace("$$", " ").split('$').skip(1) {
        let inside_braces = part.strip_prefix('{');
        let part = inside_braces.unwrap_or(part);
        let (name, rest) = part.split_at(part.find(|character| !is_name_character(character)).unwrap_or(part.len()));
        let form = match rest.as_bytes() {
            _ if inside_braces.is_none() => Form::Plain,
            // Compose 2 splits an uninterpolated mount at every colon, which leaves `${NAME` without its operator.
            [b':', b'-', ..] | [] => Form::Default,
            [b':', b'+', ..] => Form::Alternative,
            [b'-' | b'+', ..] => Form::UnlessSet,
            _ => Form::Plain,
        };
        if is_name(name) {
            found.insert(Reference { name: name.to_owned(), form });
        }
    }
    found
}

/// Returns the references in all strings of a JSON value.
pub(super) fn in_value(value: &Value) -> References {
    match value {
        Value::String(text) => in_text(text),
        Value::Array(items) => items.iter().flat_map(in_value).collect(),
        Value::Object(members) => members.values().flat_map(in_value).collect(),
        _ => References::new(),
    }
}

/// Adds the lines of an environment file. A reference to an earlier line is replaced with that line's own references.
pub(super) fn add_assignments(assignments: &mut Assignments, text: &str) {
    // The quote that opened a value on an earlier line. The lines of such a value are not assignments.
    let mut open_quote = None;
    for line in text.lines().map(str::trim) {
        if let Some(quote) = open_quote {
            if line.contains(quote) {
                open_quote = None;
            }
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        let Some((name, value)) = line.split_once(['=', ':']) else {
            if let Some(reference) = pass_through(line) {
                assignments.entry(line.to_owned()).or_insert_with(|| [reference].into());
            }
            continue;
        };
        let name = name.trim();
        if !is_name(name) {
            continue;
        }
        let value = value.trim().replace("\\$", " ").replace("\\\"", " ");
        let quote = value.chars().next().filter(|first| ['"', '\''].contains(first));
        open_quote = quote.filter(|quote| !value[1..].contains(*quote));
        let interpolated = match quote {
            Some('\'') => "",
            Some(_) => value[1..].split('"').next().unwrap_or_default(),
            None => value.split(" #").next().unwrap_or_default(),
        };
        let mut references = References::new();
        for reference in in_text(interpolated) {
            match assignments.get(&reference.name) {
                Some(earlier) => references.extend(earlier.iter().cloned()),
                None => references.extend([reference]),
            }
        }
        assignments.insert(name.to_owned(), references);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(references: &References) -> String {
        references.iter().map(|found| format!("{} {:?}", found.name, found.form)).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn finds_every_form_of_reference() {
        for (text, expected) in [
            ("pg://$USER:${PASSWORD}@db", "PASSWORD Plain, USER Plain"),
            ("$A-b ${B:?required}", "A Plain, B Plain"),
            ("${A:-${B-x}}", "A Default, B UnlessSet"),
            ("${A:+on} ${B+on}", "A Alternative, B UnlessSet"),
            ("$$A $${B} $$$C", "C Plain"),
            ("$1 $ ${} 5$ $é", ""),
            ("${DATA", "DATA Default"),
        ] {
            assert_eq!(listed(&in_text(text)), expected, "{text}");
        }
    }

    #[test]
    fn environment_file_depends_only_on_outside_variables() {
        let text = "# A=$COMMENT\nexport PASSWORD=${FROM_SHELL:-dev} # $NOTE\nURL=\"pg://${PASSWORD}@\\$db\"\n\
                    LITERAL='a$b'\nKEY='one\nLINE=$two\n'\nTOKEN\nMODE=${MODE-dev}\n";
        let mut assignments = Assignments::new();
        add_assignments(&mut assignments, text);
        let lines: Vec<String> = assignments.iter().map(|(name, found)| format!("{name}: {}", listed(found))).collect();
        let expected = [
            "KEY: ",
            "LITERAL: ",
            "MODE: MODE UnlessSet",
            "PASSWORD: FROM_SHELL Default",
            "TOKEN: TOKEN PassThrough",
            "URL: FROM_SHELL Default",
        ];
        assert_eq!(lines, expected);
    }
}
