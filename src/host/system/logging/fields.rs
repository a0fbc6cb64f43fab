//! Formats the fields of a text log line exactly as `tracing_subscriber` does, but faster if there are no colors.
//!
//! The library applies a terminal style to each name and each `=` even when colors are off. An access log line has ten
//! fields, so that would be several percent of the cost of a request.

use std::{error::Error, fmt};

use tracing::field::{Field, Visit};
use tracing_subscriber::{
    field::{RecordFields, VisitOutput as _},
    fmt::format::{DefaultFields, DefaultVisitor, FormatFields, Writer},
};

pub(super) struct TextFields;

impl<'writer> FormatFields<'writer> for TextFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        if writer.has_ansi_escapes() {
            return DefaultFields::new().format_fields(writer, fields);
        }
        let mut visitor = PlainVisitor { writer, is_empty: true, result: Ok(()) };
        fields.record(&mut visitor);
        visitor.result
    }
}

struct PlainVisitor<'writer> {
    writer: Writer<'writer>,
    is_empty: bool,
    result: fmt::Result,
}

/// Whether the library would write this field as `name=value`. It escapes the message, omits the metadata of the `log`
/// crate, and removes the prefix of a raw identifier.
fn is_ordinary(field: &Field) -> bool {
    let name = field.name();
    name != "message" && !name.starts_with("log.") && !name.starts_with("r#")
}

impl PlainVisitor<'_> {
    fn write_pair(&mut self, name: &str, value: &dyn fmt::Debug) -> fmt::Result {
        if !self.is_empty {
            self.writer.write_str(" ")?;
        }
        self.is_empty = false;
        self.writer.write_str(name)?;
        write!(self.writer, "={value:?}")
    }

    /// Lets the library write a field.
    fn delegate(&mut self, record: impl FnOnce(&mut DefaultVisitor<'_>)) {
        let mut visitor = DefaultVisitor::new(self.writer.by_ref(), self.is_empty);
        record(&mut visitor);
        self.result = self.result.and(visitor.finish());
        self.is_empty = false;
    }
}

impl Visit for PlainVisitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if is_ordinary(field) {
            self.result = self.result.and(self.write_pair(field.name(), value));
        } else {
            self.delegate(|visitor| visitor.record_debug(field, value));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if is_ordinary(field) {
            self.record_debug(field, &value);
        } else {
            self.delegate(|visitor| visitor.record_str(field, value));
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.delegate(|visitor| visitor.record_error(field, value));
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io, sync::Arc};

    use super::*;

    fn log_samples(fields: impl for<'a> FormatFields<'a> + Send + Sync + 'static, has_colors: bool) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = Arc::new(file.reopen().unwrap());
        let builder = tracing_subscriber::fmt().with_ansi(has_colors).without_time();
        tracing::subscriber::with_default(builder.fmt_fields(fields).with_writer(writer).finish(), || {
            let hostile = "a \"b\"\n\u{1b}[31m";
            let error = io::Error::other(hostile);
            tracing::info!(method = %"GET", path = hostile, status = 200, node = None::<&str>, "HTTP request");
            tracing::info!(r#type = true, share = 0.5, list = ?[1, 2]);
            tracing::info!(message = hostile, error = &error as &dyn Error, log.line = 7);
            let _span = tracing::info_span!("actor", path = "relay").entered();
            tracing::info!("{hostile}");
        });
        fs::read_to_string(file.path()).unwrap()
    }

    #[test]
    fn lines_are_the_same_as_with_the_default_formatter() {
        for has_colors in [false, true] {
            let expected = log_samples(DefaultFields::new(), has_colors);
            assert!(expected.contains("HTTP request"), "{expected}");
            assert_eq!(log_samples(TextFields, has_colors), expected);
        }
    }
}
