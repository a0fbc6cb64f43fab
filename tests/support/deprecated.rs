//! Deprecated names of this crate's items from earlier releases. Each `in_NAME` module is re-exported by the module
//! `NAME`.

use std::{path::Path, process::Child, time::Duration};

use crate::{
    browser::Browser,
    console::keyboard::Operator,
    containers::ContainerSite,
    datacenter::CommandResult,
    engines::EngineEnv,
    hosts::{CommandOutput, Hosts},
    mysql_node::MysqlNode,
    process::Process,
    streams::{Mark, Streams},
};

pub(crate) mod in_keyboard {
    pub use crate::console::keyboard::save_screenshot as save_picture;
}

pub(crate) mod in_operator {
    #[deprecated(note = "use `PendingResponse`")]
    pub type Answer = crate::console::operator::PendingResponse;
}

pub(crate) mod in_data_hosts {
    pub use crate::data_hosts::await_restore_point as await_moment;
}

pub(crate) mod in_datacenter {
    #[deprecated(note = "use `CommandResult`")]
    pub type Ended = crate::datacenter::CommandResult;
}

pub(crate) mod in_engines {
    #[deprecated(note = "use `EngineEnv`")]
    pub type EngineBed = crate::engines::EngineEnv;
}

pub(crate) mod in_mysql_node {
    #[deprecated(note = "use `NodeState`")]
    pub type Says = crate::mysql_node::NodeState;
}

pub(crate) mod in_site {
    pub use crate::site::CurlResponse as Answer;
}

pub(crate) mod in_hosts {
    #[deprecated(note = "use `WAIT_TIMEOUT`")]
    pub const PATIENCE: std::time::Duration = crate::hosts::WAIT_TIMEOUT;
}

pub(crate) mod in_servers {
    #[deprecated(note = "use `WAIT_TIMEOUT`")]
    pub const PATIENCE: std::time::Duration = crate::servers::WAIT_TIMEOUT;
}

pub(crate) mod in_tour {
    #[deprecated(note = "use `WAIT_TIMEOUT`")]
    pub const PATIENCE: std::time::Duration = crate::tour::WAIT_TIMEOUT;
}

pub(crate) mod in_wait {
    #[deprecated(note = "use `WAIT_TIMEOUT`")]
    pub const PATIENCE: std::time::Duration = crate::wait::WAIT_TIMEOUT;
}

impl Browser {
    #[deprecated(note = "use `take_errors`")]
    pub fn complaints(&mut self) -> Vec<String> {
        self.take_errors()
    }

    #[deprecated(note = "use `write_screenshot`")]
    pub fn picture(&mut self, path: &Path) {
        self.write_screenshot(path);
    }

    #[deprecated(note = "use `screenshot_png`")]
    pub fn picture_bytes(&mut self) -> Vec<u8> {
        self.screenshot_png()
    }
}

impl Operator {
    #[deprecated(note = "use `navigate`")]
    pub fn go(&mut self, path: &str) {
        self.navigate(path);
    }

    #[deprecated(note = "use `await_text`")]
    pub fn sees(&mut self, selector: &str, text: &str) {
        self.await_text(selector, text);
    }

    #[deprecated(note = "use `take_screenshots`")]
    pub fn take_pictures(&mut self, name: &str) {
        self.take_screenshots(name);
    }
}

impl ContainerSite {
    #[deprecated(note = "use `cli`")]
    pub fn say(self, env: &EngineEnv, verb: &str, flags: &str) -> CommandOutput {
        self.cli(env, verb, flags)
    }
}

impl CommandResult {
    #[deprecated(note = "use `printed`")]
    pub fn said(&self) -> String {
        self.printed()
    }
}

impl Hosts {
    #[deprecated(note = "use `in_namespaces`")]
    pub fn apart(count: usize) -> Option<Self> {
        Self::in_namespaces(count)
    }

    #[deprecated(note = "use `cli`")]
    pub fn say(&self, host: usize, line: &str) -> CommandOutput {
        self.cli(host, line)
    }
}

impl MysqlNode {
    #[deprecated(note = "use `stop_listening`")]
    pub fn close_door(&self) {
        self.stop_listening();
    }
}

impl Process {
    #[deprecated(note = "use `printed`")]
    pub fn said(&self) -> String {
        self.printed()
    }

    #[deprecated(note = "use `await_output`")]
    pub fn says<T>(&mut self, limit: Duration, find: impl Fn(&str) -> Option<T>) -> Result<T, String> {
        self.await_output(limit, find)
    }
}

impl Streams<'_> {
    #[deprecated(note = "use `output_of`")]
    pub fn says(self, flags: &str, script: &str) -> String {
        self.output_of(flags, script)
    }

    #[deprecated(note = "use `start_ignoring_signals`")]
    pub fn stubborn(self, flags: &str) -> (Child, Mark) {
        self.start_ignoring_signals(flags)
    }
}
