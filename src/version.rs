//! The version that this binary reports.

/// The marker before the version in the binary. Tests of updates find the version by it and rewrite it in a
/// copy of the file, which saves a second build.
const MARK: &[u8] = b"<postroad version>";

/// The mark, the version, and zeros.
static FIELD: [u8; MARK.len() + postroad_cluster::limits::RELEASE_CHARS_MAX] = {
    let mut field = [0; MARK.len() + postroad_cluster::limits::RELEASE_CHARS_MAX];
    let version = env!("POSTROAD_RELEASE").as_bytes();
    let mut at = 0;
    while at < field.len() && at < MARK.len() + version.len() {
        field[at] = if at < MARK.len() { MARK[at] } else { version[at - MARK.len()] };
        at += 1;
    }
    field
};

/// The version, and the commit where the build knew it: `0.2.0+1a2b3c4`.
pub fn version() -> &'static str {
    const START: usize = MARK.len();
    // `black_box` forces a read at run time, so that a version which was rewritten in the file takes effect.
    let text = std::hint::black_box(&FIELD)[START..].utf8_chunks().next().map_or("", |chunk| chunk.valid());
    text.trim_end_matches('\0')
}

/// The version in the file of another program, which may be for another processor.
pub(crate) fn version_in(program: &[u8]) -> Option<&str> {
    const START: usize = MARK.len();
    // The mark is taken from the field, because a second copy of it in this program's file could be found first.
    let mark = &std::hint::black_box(&FIELD)[..START];
    let at = program.windows(START).position(|window| window == mark)?;
    let text = program.get(at + START..at + FIELD.len())?;
    Some(str::from_utf8(text).ok()?.trim_end_matches('\0'))
}
