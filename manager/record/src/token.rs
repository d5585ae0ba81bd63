//! Tokens for joining and for the API. The record has only their digests.

use std::borrow::Cow;

use palisade_conf::hostnames_equal;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::record::Version;
use crate::{Draft, Kind, Record, Refusal};

/// What a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// GET requests.
    ReadOnly,
    /// All requests.
    Admin,
    /// The node with the token's name may join, once.
    Join,
}

/// A stored token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Token {
    /// The SHA-256 of its secret, in hex.
    pub digest: String,
    /// Who or what it is for.
    pub name: String,
    /// What it allows.
    pub role: Role,
    /// Seconds since 1970.
    pub expires: Option<u64>,
    /// It is from a backup, and may have been deleted since. It is refused until the administrator resumes it.
    #[serde(default)]
    pub is_suspended: bool,
}

impl Kind for Token {
    const PREFIX: &'static str = "token/";

    fn id(&self) -> Cow<'_, str> {
        (&self.digest).into()
    }
}

/// A token as someone presents it.
pub struct Credential {
    /// The SHA-256 of the secret, in hex.
    pub digest: String,
    /// Seconds since 1970, on the node that checks it.
    pub now: u64,
}

/// Stores a token. A join token replaces the earlier one for its node.
pub fn create(draft: &mut Draft<'_>, token: &Token) -> Result<(), Refusal> {
    if token.role == Role::Join {
        withdraw_invitations(draft, &token.name);
    } else if draft.record.list::<Token>().any(|old| old.name == token.name && old.role != Role::Join) {
        return Err(Refusal::TokenExists(token.name.clone()));
    }
    draft.put(token);
    Ok(())
}

/// Deletes the tokens with a name. Returns whether there was any.
pub fn delete(draft: &mut Draft<'_>, name: &str) -> bool {
    let tokens: Vec<Token> = draft.record.list::<Token>().filter(|token| token.name == name).collect();
    tokens.iter().for_each(|token| draft.delete::<Token>(&token.digest));
    !tokens.is_empty()
}

/// Suspends the tokens whose last change is doubtful. Join tokens are deleted instead, because they are quickly replaced.
pub fn suspend(draft: &mut Draft<'_>, is_doubtful: impl Fn(Version) -> bool) {
    let record = draft.record;
    for token in record
        .list::<Token>()
        .filter(|token| record.version::<Token>(&token.digest).is_some_and(&is_doubtful))
    {
        match token.role {
            Role::Join => draft.delete::<Token>(&token.digest),
            _ => draft.put(&Token { is_suspended: true, ..token }),
        }
    }
}

/// Makes the API token with a name valid again. Returns whether it was suspended, or `None` if there is none.
pub fn resume(draft: &mut Draft<'_>, name: &str) -> Option<bool> {
    let token = draft.record.list::<Token>().find(|token| token.name == name && token.role != Role::Join)?;
    let was_suspended = token.is_suspended;
    if was_suspended {
        draft.put(&Token { is_suspended: false, ..token });
    }
    Some(was_suspended)
}

/// Returns the token, if it is valid.
pub fn check(record: &Record, credential: &Credential) -> Result<Token, Refusal> {
    let token: Token = record.get(&credential.digest).ok_or(Refusal::UnknownToken)?;
    if token.expires.is_some_and(|end| end <= credential.now) {
        Err(Refusal::ExpiredToken)
    } else if token.is_suspended {
        Err(Refusal::SuspendedToken)
    } else {
        Ok(token)
    }
}

/// Fails unless the token admits this node.
pub fn check_invitation(record: &Record, credential: &Credential, node: &str) -> Result<(), Refusal> {
    match check(record, credential)? {
        Token { role: Role::Join, name, .. } if hostnames_equal(&name, node) => Ok(()),
        Token { role: Role::Join, name, .. } => {
            Err(Refusal::WrongNode { expected: name, actual: node.to_owned() })
        }
        _ => Err(Refusal::UnknownToken),
    }
}

pub(crate) fn redeem(draft: &mut Draft<'_>, credential: &Credential, node: &str) -> Result<(), Refusal> {
    check_invitation(draft.record, credential, node).map(|()| draft.delete::<Token>(&credential.digest))
}

pub(crate) fn withdraw_invitations(draft: &mut Draft<'_>, node: &str) {
    for token in
        draft.record.list::<Token>().filter(|old| old.role == Role::Join && hostnames_equal(&old.name, node))
    {
        draft.delete::<Token>(&token.digest);
    }
}
