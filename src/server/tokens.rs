//! Finds the actor of a request by its bearer token.

use std::collections::HashMap;
use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use ring::digest::{SHA256, digest};

use super::caller::{Caller, Shared};
use super::stores::Stores;
use crate::config::TokenFile;
use crate::error::{Error, Result};
use crate::policy::Actor;
use crate::transport::Secret;

/// Callers that a server accepts.
pub(super) enum Callers {
    /// The server has no tokens, so it accepts every request.
    Anonymous(Arc<Caller>),
    /// Callers by the hash of their token. The time of a lookup thus reveals nothing about a token.
    ByToken(HashMap<Vec<u8>, Arc<Caller>>),
}

/// Actors by the hash of their token.
pub(super) struct Tokens(HashMap<Vec<u8>, Actor>);

impl Tokens {
    /// Reads the token files. Fails if a file is invalid, or its token is not unique.
    pub fn read(tokens: &[TokenFile], cluster_secret: Option<&Secret>) -> Result<Self> {
        let invalid = |message| Error::invalid(message).with_detail("field", "cluster.grpc.tokens");
        let mut by_token = HashMap::new();
        for TokenFile { actor, file } in tokens {
            let token = Secret::from_file(file).map_err(|error| invalid(error.to_string()))?;
            // The secret of the cluster would let the actor bypass all policies.
            let is_cluster_secret = cluster_secret.map(hash) == Some(hash(&token));
            if is_cluster_secret || by_token.insert(hash(&token), actor.clone()).is_some() {
                return Err(invalid(format!(
                    "the token in {} is also another token or the cluster's secret; create a new \
                     one with: openssl rand -hex 32",
                    file.display()
                )));
            }
        }
        Ok(Self(by_token))
    }

    pub fn into_callers(self, stores: &Stores, shared: &Arc<Shared>) -> Callers {
        let caller = |actor: Actor| Arc::new(Caller::new(stores, actor, Arc::clone(shared)));
        if self.0.is_empty() {
            return Callers::Anonymous(caller(Actor::anonymous()));
        }
        Callers::ByToken(self.0.into_iter().map(|(hash, actor)| (hash, caller(actor))).collect())
    }
}

impl Callers {
    /// Returns the caller that has sent a request with these headers.
    pub fn find(&self, headers: &HeaderMap) -> Result<Arc<Caller>> {
        let by_token = match self {
            Self::Anonymous(caller) => return Ok(Arc::clone(caller)),
            Self::ByToken(by_token) => by_token,
        };
        let rejection =
            |message| Error::permission_denied(message).with_detail("reason", "unauthenticated");
        let Some(token) = bearer_token(headers) else {
            return Err(rejection("no bearer token; send the header authorization: Bearer TOKEN"));
        };
        let caller = Secret::parse(token).ok().and_then(|token| by_token.get(&hash(&token)));
        caller.cloned().ok_or_else(|| rejection("unknown token; use one of cluster.grpc.tokens"))
    }
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let header = str::from_utf8(headers.get(AUTHORIZATION)?.as_bytes()).ok()?;
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

fn hash(token: &Secret) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}
