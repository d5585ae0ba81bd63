//! The text of a join token. It tells the new node where the group is and how to recognise it, and proves the invitation.

use std::net::SocketAddr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use palisade_api::{Code, Error};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "palisade-join-";

#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// Of the node that has created it. Only that node's clock decides whether it has expired.
    pub name: String,
    pub fingerprint: String,
    pub addresses: Vec<SocketAddr>,
    pub secret: String,
}

impl Invitation {
    pub fn encode(&self) -> Result<String, Error> {
        Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self)?)))
    }

    /// Characters that no token has, such as line breaks and quotes, are ignored, because tokens are pasted and mailed.
    pub fn decode(text: &str) -> Result<Self, Error> {
        let text: String = text.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)).collect();
        let json = text.strip_prefix(PREFIX).and_then(|rest| BASE64_URL_SAFE_NO_PAD.decode(rest).ok());
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
            Code::Invalid
                .with("invalid or incomplete join token; copy all that 'palisade manager invite' prints")
        })
    }
}
