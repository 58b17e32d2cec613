//! Finds the actor of a request by its bearer token.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use ring::digest::{SHA256, digest};

use super::caller::{Caller, Shared, unauthenticated};
use super::stores::Stores;
use crate::adapters::transport::Secret;
use crate::core::policy::Actor;
use crate::core::types::error::Result;
use crate::stores::config::TokenFile;

/// Callers that a server accepts.
pub(super) enum Callers {
    /// The server has no tokens, so it accepts every request.
    Anonymous(Arc<Caller>),
    /// Callers by the hash of their token. The time of a lookup thus reveals nothing about a token.
    ByToken(HashMap<Vec<u8>, Arc<Caller>>),
}

/// Content of the token files.
#[derive(Default, PartialEq)]
pub(super) struct Tokens {
    /// Actors by the hash of their token.
    actors: HashMap<Vec<u8>, Actor>,
    /// One message for each file that is invalid, and for each token that is not unique.
    pub problems: Vec<String>,
}

impl Tokens {
    /// Reads the token files, and leaves out the tokens that have a problem.
    pub fn read(files: &[TokenFile], cluster_secret: Option<&Secret>) -> Self {
        let mut tokens = Self::default();
        // The secret of the cluster would let the actor bypass all policies.
        let mut taken: HashSet<_> =
            cluster_secret.iter().flat_map(|it| it.all()).map(hash).collect();
        for TokenFile { actor, file } in files {
            let read =
                Secret::from_file(file).map_err(|error| tokens.problems.push(error.to_string()));
            for hash in read.iter().flat_map(Secret::valid).map(hash) {
                if taken.insert(hash.clone()) {
                    tokens.actors.insert(hash, actor.clone());
                    continue;
                }
                tokens.actors.remove(&hash);
                tokens.problems.push(format!(
                    "the token in {} is also another token or the cluster's secret; create a new \
                     one with: openssl rand -hex 32",
                    file.display()
                ));
            }
        }
        tokens
    }
}

impl Callers {
    /// Accepts exactly these tokens from now on, and ends the watches of all other callers.
    ///
    /// Without any token, the server then accepts nobody: removing one must never open it to all.
    pub fn replace(&mut self, tokens: &Tokens, stores: &Stores, shared: &Arc<Shared>) {
        let mut former = match self {
            Self::Anonymous(caller) => HashMap::from([(Vec::new(), Arc::clone(caller))]),
            Self::ByToken(callers) => std::mem::take(callers),
        };
        let is_unchanged = |hash: &_, caller: &mut Arc<Caller>| {
            tokens.actors.get::<Vec<u8>>(hash) == Some(&caller.actor)
        };
        let mut callers: HashMap<_, _> = former.extract_if(is_unchanged).collect();
        for (hash, actor) in &tokens.actors {
            let new = || Arc::new(Caller::new(stores, actor.clone(), Arc::clone(shared)));
            callers.entry(hash.clone()).or_insert_with(new);
        }
        former.values().for_each(|caller| _ = caller.is_revoked.send_replace(true));
        *self = Self::ByToken(callers);
    }

    /// Returns the caller that has sent a request with these headers.
    pub fn find(&self, headers: &HeaderMap) -> Result<Arc<Caller>> {
        let by_token = match self {
            Self::Anonymous(caller) => return Ok(Arc::clone(caller)),
            Self::ByToken(by_token) => by_token,
        };
        let Some(token) = bearer_token(headers) else {
            return Err(unauthenticated(
                "no bearer token; send the header authorization: Bearer TOKEN",
            ));
        };
        let caller =
            Secret::parse(token).ok().and_then(|token| by_token.get(&hash(token.as_bytes())));
        caller
            .cloned()
            .ok_or_else(|| unauthenticated("unknown token; use one of cluster.grpc.tokens"))
    }
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let header = str::from_utf8(headers.get(AUTHORIZATION)?.as_bytes()).ok()?;
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

fn hash(token: &[u8; 32]) -> Vec<u8> {
    digest(&SHA256, token).as_ref().to_vec()
}
