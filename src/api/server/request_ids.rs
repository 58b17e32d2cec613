//! Request ids, with which a client repeats a write safely.
//!
//! A request id is `SESSION/NUMBER`. It names a client session of the state machine and a sequence
//! number in it, so the server itself remembers nothing, and any node can take the repetition.
//!
//! The id of a session is easy to guess. A client that used a foreign session could read its cached
//! results, or make the store drop its writes. The server therefore signs each session for one
//! actor and one store.

use ring::hmac;

use crate::adapters::transport::Secret;
use crate::core::kv::{SessionId, SessionStamp};
use crate::core::types::error::{Cause, Error, Outcome, Result};
use crate::core::types::limits::SERVER_REQUEST_IDS_MAX;

/// Signs sessions with its first key, and accepts the request ids of all its keys.
pub(super) struct SessionSigner(Vec<hmac::Key>);

/// Actor and store for which a session is valid.
#[derive(Clone, Copy)]
pub(super) struct SessionOwner<'a> {
    pub actor: &'a str,
    pub store: &'a str,
}

impl SessionSigner {
    /// Creates a signer. Without the secret of a cluster, its sessions end with the server.
    pub fn new(cluster_secret: Option<&Secret>) -> Result<Self> {
        if let Some(secret) = cluster_secret {
            return Ok(Self(
                secret.all().map(|it| hmac::Key::new(hmac::HMAC_SHA256, it)).collect(),
            ));
        }
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        key.map(|key| Self(vec![key]))
            .map_err(|_| Error::unavailable("the system provides no random numbers"))
    }

    /// Returns the text of a session, as the client uses it in its request ids.
    pub fn sign(&self, session: SessionId, owner: SessionOwner<'_>) -> String {
        let signature = Self::signature(&self.0[0], session, owner);
        format!("{:x}-{:x}-{signature:032x}", session.epoch, session.index)
    }

    /// Verifies a request id, and returns the session and sequence number that identify its write.
    pub fn stamp(&self, request_id: &str, owner: SessionOwner<'_>) -> Result<SessionStamp> {
        let Some((session, signature, seq)) = parse(request_id) else {
            return Err(Error::invalid(
                "the request id is not SESSION/NUMBER; open a session, and number your writes",
            ));
        };
        if !self.0.iter().any(|key| signature == Self::signature(key, session, owner)) {
            // The server may have issued the session before a restart, and executed this write.
            let error = Error::unavailable(
                "the session of the request id is for another store, actor or server; read the \
                 key, and open a new session",
            );
            let error = error.with_cause(Cause::Forgotten).with_retryable(false);
            return Err(error.with_outcome(Outcome::Unknown));
        }
        // Clients do not report which writes they have finished, so keep a fixed number of results.
        Ok(SessionStamp {
            session,
            seq,
            min_retry_seq: seq.saturating_sub(SERVER_REQUEST_IDS_MAX - 1),
        })
    }

    fn signature(
        key: &hmac::Key,
        session: SessionId,
        SessionOwner { actor, store }: SessionOwner,
    ) -> u128 {
        let SessionId { epoch, index } = session;
        let message = format!("plimsoll session {epoch} {index} {store:?} {actor:?}");
        let tag = hmac::sign(key, message.as_bytes());
        u128::from_be_bytes(*tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// Splits a request id into session, signature and sequence number.
fn parse(request_id: &str) -> Option<(SessionId, u128, u64)> {
    let (session, seq) = request_id.split_once('/')?;
    let (epoch, rest) = session.split_once('-')?;
    let (index, signature) = rest.split_once('-')?;
    let hex = |digits| u64::from_str_radix(digits, 16).ok();
    let session = SessionId { epoch: hex(epoch)?, index: hex(index)? };
    Some((session, u128::from_str_radix(signature, 16).ok()?, seq.parse().ok()?))
}
