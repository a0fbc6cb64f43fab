//! Reads the `POSTROAD_SECTION_KEY` environment variables, which override the configuration file.

use super::{
    ConfigError, Location, Sources, file,
    keys::{self, KEYS, Key},
    secrecy,
};

/// Overrides the file's values with values from the environment.
pub(super) fn read(sources: &Sources, values: &mut file::Values) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for key in KEYS {
        let variable = key.environment_variable();
        let Some(text) = sources.variable(&variable) else { continue };
        let location = Location::Environment(variable.clone());
        match key.kind.check_text(text) {
            Ok(value) => {
                values.insert((key.section, key.name), (value, location));
            }
            Err(wrong) => {
                let shown = match key.kind {
                    keys::Kind::Number { .. } if text.parse::<i128>().is_ok() => text.to_owned(),
                    kind if kind.is_secret() => "invalid (value not shown)".to_owned(),
                    _ => secrecy::shown_value(text),
                };
                let message = format!("{} is {shown}, {wrong}", key.path());
                errors.push(ConfigError::new(location, message, key.reason.to_owned()));
            }
        }
    }
    errors
}

/// Returns a warning for each variable that has a section's prefix but matches no key.
pub(super) fn unknown_variables(sources: &Sources) -> Vec<String> {
    /// Postroad variables that are not configuration keys.
    const OTHERS: &[&str] = &["POSTROAD_RELAY_RUN_USER"];
    let known: Vec<String> = KEYS.iter().map(Key::environment_variable).collect();
    let prefixes: Vec<String> =
        keys::NODE.sections().into_iter().map(|section| format!("POSTROAD_{}_", section.to_uppercase())).collect();
    let ours = sources.environment.keys().filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    ours.filter(|name| !known.contains(name) && !OTHERS.contains(&name.as_str()))
        .map(|name| {
            let lower: Vec<String> = known.iter().map(|known| known.to_lowercase()).collect();
            match keys::closest_match(name, lower.iter().map(String::as_str)) {
                Some(nearest) => {
                    format!("{name} is not a configuration variable; did you mean {}?", nearest.to_uppercase())
                }
                None => format!("{name} is not a configuration variable"),
            }
        })
        .collect()
}
