//! The health check by HTTP: its request, and which answers pass (AV-30).

use serde::{Deserialize, Serialize};

/// A workload's own check: a request that a replica answers with a status from 200 to 399 while it is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The replica's port.
    pub port: u16,
    /// The path that is requested.
    pub path: String,
}

impl HealthCheck {
    /// How many bytes of an answer are needed to read its status.
    pub const ANSWER_BYTES: usize = "HTTP/1.1 200".len();

    /// The request that is sent to the replica.
    #[must_use]
    pub fn request(&self) -> String {
        format!("GET {} HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nConnection: close\r\n\r\n", self.path, self.port)
    }

    /// Whether the first bytes of an answer show that the replica is healthy.
    #[must_use]
    pub fn is_passed(answer: &[u8]) -> bool {
        matches!(answer.strip_prefix(b"HTTP/1."), Some([_, b' ', b'2' | b'3', ..]))
    }

    /// As [`Self::is_passed`], with a reason for an answer that fails. The reason quotes nothing but the status.
    ///
    /// # Errors
    /// What the replica has answered with.
    pub fn judge(answer: &[u8]) -> Result<(), String> {
        match answer.strip_prefix(b"HTTP/1.") {
            _ if Self::is_passed(answer) => Ok(()),
            Some([_, b' ', status @ ..]) if status.iter().all(u8::is_ascii_digit) => {
                Err(format!("with status {}", String::from_utf8_lossy(status)))
            }
            _ => Err("with something other than HTTP/1".to_owned()),
        }
    }
}
