//! The name that was probably meant.

/// The closest match of what was written in `known`, if any is close enough to have been meant.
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
    // One or two typing errors, not another word.
    let near = distance(&nearest) <= 1 + nearest.len() / 4;
    near.then_some(nearest)
}
