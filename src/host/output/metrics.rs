//! Writes metrics in the Prometheus text format.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
};

/// One family of metrics.
pub struct Family<'a> {
    text: &'a mut String,
    name: &'static str,
}

impl Family<'_> {
    pub fn value(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.sample_with_suffix("", labels, value);
    }

    /// Writes a sample with a name suffix, such as a histogram's `_bucket`.
    fn sample_with_suffix(&mut self, part: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        // Writing into a string does not fail.
        let _ = writeln!(self.text, "{}{part}{labels} {value}", self.name);
    }

    /// Writes a histogram of durations. `within_ms` maps each bucket's upper bound to its count.
    pub fn histogram(&mut self, labels: &[(&str, &str)], within_ms: &BTreeMap<u64, u64>, count: u64, sum_seconds: f64) {
        for (ms, count) in within_ms {
            let le = (*ms as f64 / 1e3).to_string();
            self.sample_with_suffix("_bucket", &[labels, &[("le", &le)]].concat(), count);
        }
        self.sample_with_suffix("_bucket", &[labels, &[("le", "+Inf")]].concat(), count);
        self.sample_with_suffix("_sum", labels, sum_seconds);
        self.sample_with_suffix("_count", labels, count);
    }
}

/// A label's value, escaped.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// A buffer of metrics in the text format.
#[derive(Default)]
pub struct Text(pub String);

impl Text {
    pub fn family(&mut self, name: &'static str, kind: &str, help: &str) -> Family<'_> {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { text: &mut self.0, name }
    }

    pub fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "gauge", help).value(&[], value);
    }

    pub fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "counter", help).value(&[], value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_label_values() {
        let mut text = Text(String::new());
        text.family("x", "gauge", "An x.").value(&[("a", "b\"c\\d\ne")], 1);
        assert_eq!(text.0, "# HELP x An x.\n# TYPE x gauge\nx{a=\"b\\\"c\\\\d\\ne\"} 1\n");
    }
}
