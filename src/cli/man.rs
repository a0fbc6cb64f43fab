//! `postroad man`: generates the manual pages.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{Args, CommandFactory};
use clap_mangen::Man;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

use super::{Cli, Context};
use crate::boot::RELEASE;

/// The section that the main page has in addition to the `--help` text.
const FILES: &str = r".SH FILES
.TP
.I /etc/postroad/postroad.toml
The configuration file for root and the system service. It is optional.
For other users, the default is \fI~/.config/postroad/postroad.toml\fR.
To list all keys, run \fBpostroad config example\fR.
.TP
.I /var/lib/postroad
The data directory for root and the system service. It contains the node's keys.
For other users, the default is \fI~/.local/state/postroad\fR.
.TP
.I /usr/share/doc/postroad/README.md
The starting point for the documentation. The tarball installs it under \fI/usr/local\fR.
";

/// Print the manual page
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad man | man -l -")]
pub struct Command {
    /// Write one page per command to this directory instead
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

impl Command {
    /// Returns the main page as roff, or writes all pages to a directory.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub fn run(&self, _: &Context) -> Result<Output, Failure> {
        let mut root = Cli::command();
        root.build();
        let Some(directory) = &self.directory else {
            let page = page(&root)
                .map_err(|error| Failure::failed("NO_MAN_PAGE", format!("could not write the manual page: {error}")))?;
            return Ok(Output::new(json!({ "page": page }), page));
        };
        fs::create_dir_all(directory).and_then(|()| write_pages(&root, directory)).map_err(|error| {
            let directory = directory.display();
            Failure::failed("NO_MAN_PAGE", format!("could not write manual pages to {directory}: {error}"))
        })?;
        let directory = directory.display().to_string();
        Ok(Output::new(json!({ "directory": directory }), format!("wrote the manual pages to {directory}")))
    }
}

/// Returns the page title, such as `postroad-link-add`.
fn title(command: &clap::Command) -> &str {
    command.get_display_name().unwrap_or_else(|| command.get_name())
}

fn page(command: &clap::Command) -> io::Result<String> {
    // Quote the empty date. Otherwise roff drops the argument and uses the release as the date.
    let man = Man::new(command.clone()).date("\"\"").source(format!("postroad {RELEASE}")).manual("Postroad Manual");
    let mut page = Vec::new();
    man.render(&mut page)?;
    // Disable hyphenation and justification, so that commands can be copied from the page.
    let page = String::from_utf8_lossy(&page).replacen("\n.SH NAME\n", "\n.nh\n.ad l\n.SH NAME\n", 1);
    let page = page.replacen("\n.SH EXTRA\n", "\n.SH NOTES\n", 1);
    Ok(page + if title(command) == "postroad" { FILES } else { ".SH SEE ALSO\n.BR postroad (1)\n" })
}

fn write_pages(command: &clap::Command, directory: &Path) -> io::Result<()> {
    fs::write(directory.join(format!("{}.1", title(command))), page(command)?)?;
    command.get_subcommands().filter(|child| !child.is_hide_set()).try_for_each(|child| write_pages(child, directory))
}
