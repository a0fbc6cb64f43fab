//! Looks up items by name or ID, and suggests corrections for misspelt words.

use std::fmt::Display;

/// Returns the word in `known` that is closest to `written`, if it is close enough to be what the user meant.
pub fn closest_match<'a>(written: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let written = written.to_lowercase();
    let known: Vec<&str> = known.into_iter().collect();
    if written.len() >= 3
        && let Some(longer) = known.iter().find(|word| word.starts_with(&written))
    {
        return Some(longer);
    }
    let distance = |word: &&str| strsim::damerau_levenshtein(&written, word);
    let nearest = known.into_iter().min_by_key(distance)?;
    // Allow one or two typos, but not a different word.
    let near = distance(&nearest) <= 1 + nearest.len() / 4;
    near.then_some(nearest)
}

/// Returns the item whose name or ID is `text`.
///
/// If any name looks like an ID, such as `n2`, only names are matched, because a typo could otherwise select the wrong
/// item.
#[doc(hidden)]
pub fn pick<'a, T>(text: &str, items: impl IntoIterator<Item = (impl Display, &'a str, T)>) -> Option<T> {
    let prefix = text.trim_end_matches(|sign: char| sign.is_ascii_digit());
    let is_like_text = |name: &str| name.strip_prefix(prefix).is_some_and(|number| number.parse::<u64>().is_ok());
    let mut by_id = None;
    let mut is_ambiguous = false;
    for (id, name, item) in items {
        if name == text {
            return Some(item);
        }
        is_ambiguous |= is_like_text(name);
        if id.to_string() == text {
            by_id = Some(item);
        }
    }
    if is_ambiguous { None } else { by_id }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::NodeId;

    use super::*;

    #[test]
    fn names_take_precedence_and_ids_match_only_if_no_name_looks_like_an_id() {
        for (names, text, expected) in [
            (&["ams", "fra"][..], "fra", Some("fra")),
            (&["ams", "fra"], "n2", Some("fra")),
            (&["ams", "fra"], "n3", None),
            (&["ams", "nyc-1"], "n1", Some("ams")),
            (&["n0", "n1", "n2"], "n1", Some("n1")),
            (&["n0", "n1", "n2"], "n3", None),
            (&["n2", "n1"], "n1", Some("n1")),
            (&["ams"], "", None),
        ] {
            let items = (1..).zip(names).map(|(id, name)| (NodeId(id), *name, *name));
            assert_eq!(pick(text, items), expected, "{text} among {names:?}");
        }
    }
}
