//! Distinguishes the JSON fields that appear in every run of the tour from those that depend on timing. Only the former
//! can be required to be in the contract.

use std::path::Path;

use postroad_test_support::source;

use super::lines::Lines;

/// The names of the fields that Postroad omits when they have no value.
pub(super) struct Optional(Vec<String>);

impl Optional {
    pub(super) fn of_sources() -> Self {
        let mut fields = Self(Vec::new());
        for file in source::all(Path::new(env!("CARGO_MANIFEST_DIR"))).iter().filter(|file| file.is_rust()) {
            fields.read(&mut file.lines.iter().filter(|line| !line.test).map(|line| line.raw.trim()));
        }
        fields
    }

    fn read(&mut self, lines: &mut dyn Iterator<Item = &str>) {
        let mut is_optional = false;
        for line in lines.filter(|line| !line.starts_with("//")) {
            is_optional |= line.contains("skip_serializing_if");
            let renamed = line.split_once("rename = \"").and_then(|(_, rest)| rest.split_once('"'));
            let declared = line.split_once(": ").filter(|_| !line.starts_with('#'));
            if let Some((name, _)) = renamed.or(declared).filter(|_| is_optional) {
                self.0.extend(name.rsplit(' ').next().map(str::to_owned));
                is_optional = false;
            }
        }
    }

    /// Returns whether a name is guaranteed to be present whenever the contract's lines hold.
    pub(super) fn is_certain(&self, name: &str, recorded: &Lines) -> bool {
        if name.ends_with("[]") || name.ends_with(".*") {
            // A list or a map may be empty.
            return false;
        }
        match name.rsplit_once('.') {
            None | Some((_, "")) => true,
            Some((owner, field)) => {
                let owner = if owner.ends_with(' ') { format!("{owner}.") } else { owner.to_owned() };
                recorded.has(&owner, "object") && !self.0.iter().any(|optional| optional == field)
            }
        }
    }
}

#[test]
fn only_required_fields_of_recorded_objects_are_guaranteed() {
    let mut optional = Optional(Vec::new());
    let attribute = "#[serde(skip_serializing_if = \"Option::is_none\")]";
    let renamed = "#[serde(rename = \"kind\", skip_serializing_if = \"Option::is_none\")]";
    let source =
        [attribute, "/// Why: it is.", "pub(crate) hint: Option<u8>,", "count: u8,", renamed, "class: Option<u8>,"];
    optional.read(&mut source.into_iter());
    assert_eq!(optional.0, ["hint", "kind"]);
    let mut recorded = Lines::default();
    for (name, kind) in [("s .", "object"), ("s .all[]", "object"), ("s .none", "array"), ("s .null", "any")] {
        recorded.add(name, kind);
    }
    for name in ["t .", "s .count", "s .all[].count"] {
        assert!(optional.is_certain(name, &recorded), "{name}");
    }
    for name in ["s .hint", "s .*", "s .none[]", "s .none[].count", "s .null.count"] {
        assert!(!optional.is_certain(name, &recorded), "{name}");
    }
}
