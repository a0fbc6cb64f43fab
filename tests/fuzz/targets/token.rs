//! Fuzzes join tokens as users paste them, and the proofs that joining hosts send.

use postroad_trust::{JoinSecret, PublicKey};

use super::mutation::{Repeating, edited};

/// Uses the data both as a token and as mutations of a valid one. An accepted token must print as it was written.
pub fn run(data: &[u8]) {
    let good = JoinSecret::generate(&Repeating(7));
    let text = String::from_utf8_lossy(data).into_owned();
    let near = String::from_utf8_lossy(&edited(good.to_text().as_bytes(), data)).into_owned();
    for text in [text, near] {
        match JoinSecret::parse(&text) {
            Ok(secret) => assert_eq!(secret.to_text(), text.trim().to_ascii_lowercase()),
            Err(error) => {
                assert!(!error.to_string().contains(&good.to_text()), "an error message contains the secret");
            }
        }
    }
    let exporter = [3; 32];
    let public = PublicKey([4; 32]);
    let proof = good.proof(&exporter, &public);
    let tried = edited(&proof, data);
    assert_eq!(good.verifier().check(&exporter, &public, &tried).is_ok(), tried == proof);
}
