//! The URL of a target, which may name several hosts: `etcd://one:2379,two:2379`.

use percent_encoding::percent_decode_str;

use super::wire::{Endpoint, Endpoints};
use crate::core::types::error::{Error, Result};

#[derive(Clone)]
pub struct Url {
    pub scheme: String,
    /// The login, decoded. One without a colon is a password, or a token.
    pub user: String,
    pub password: String,
    pub hosts: String,
    /// The path without its first slash, and the query, both still encoded.
    pub path: String,
    pub query: String,
}

impl Url {
    pub fn parse(text: &str) -> Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let url = Self {
            scheme: scheme.to_owned(),
            user: decode(user),
            password: decode(password),
            hosts: if rest.is_empty() { "127.0.0.1" } else { hosts }.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
        };
        if path.contains('@') && authority.contains(':') && login.is_empty() {
            return Err(url.invalid(&"a slash in a password must be written as %2F"));
        }
        if path.chars().chain(query.chars()).any(|it| it <= ' ' || it == '#') {
            return Err(url.invalid(&"spaces and special characters must be percent-encoded"));
        }
        Ok(url)
    }

    pub fn endpoints(&self, default_port: u16) -> Result<Endpoints> {
        let endpoints = self.hosts.split(',').map(|host| Endpoint::parse(host, Some(default_port)));
        endpoints.collect::<Result<_, _>>().map(Endpoints).map_err(|error| self.invalid(&error))
    }

    /// Returns the value of a parameter that is true, false, or stands alone for true.
    pub fn flag(&self, name: &str) -> Result<Option<bool>> {
        match parameter(&self.query, name).map(|value| value.to_ascii_lowercase()).as_deref() {
            None => Ok(None),
            Some("" | "true" | "1") => Ok(Some(true)),
            Some("false" | "0") => Ok(Some(false)),
            Some(_) => Err(Error::invalid(format!("write {name}=true or {name}=false"))),
        }
    }

    /// Returns an error that omits the URL, which may contain a password.
    pub fn invalid(&self, problem: &dyn std::fmt::Display) -> Error {
        Error::invalid(format!("{0}://: {problem}; write {0}://HOST:PORT", self.scheme))
    }
}

/// Returns the names and the values in a query, still encoded.
pub fn parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    let parameters = query.split('&').filter(|parameter| !parameter.is_empty());
    parameters.map(|parameter| parameter.split_once('=').unwrap_or((parameter, "")))
}

pub fn parameter(query: &str, name: &str) -> Option<String> {
    parameters(query).filter(|it| it.0 == name).last().map(|(_, value)| decode(value))
}

/// Warns of each parameter that a driver ignores, because the user expects it to change the test.
pub fn warn_of_unknown(query: &str, known: &[&str], warn: fn(&str)) {
    let list = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    for (name, _) in parameters(query).filter(|(name, _)| !known.contains(name)) {
        warn(&format!(
            "the parameter {name:?} is unknown, and has no effect; this target has {list}"
        ));
    }
}

pub fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns true if a header or a parameter of this name is likely to grant access.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = ["auth", "cookie", "credential", "key", "password", "secret", "sig", "token"];
    parts.iter().any(|part| name.contains(part))
}

/// Replaces the secrets in a URL, or in a path with a query, because reports end up in logs.
pub fn without_secrets(text: &str) -> String {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) if !scheme.contains([':', '/']) => (format!("{scheme}://"), rest),
        _ if text.starts_with('/') => (String::new(), text),
        _ => return text.to_owned(),
    };
    let hide = |parameter: &str| match parameter.split_once('=') {
        Some((name, _)) if is_secret_name(name) && name != "max-keys" => format!("{name}=PASSWORD"),
        _ => parameter.to_owned(),
    };
    let rest = match rest.split_once('?') {
        Some((before, query)) => {
            format!("{before}?{}", query.split('&').map(hide).collect::<Vec<_>>().join("&"))
        }
        None => rest.to_owned(),
    };
    let login_and_server = rest.rsplit_once('@').filter(|_| !scheme.is_empty());
    let Some((login, server)) = login_and_server else { return scheme + &rest };
    match login.split_once(':') {
        Some((user, _password)) => format!("{scheme}{user}:PASSWORD@{server}"),
        // Only in a URL of PostgreSQL is a login without a colon a user.
        None if scheme.starts_with("postgres") => scheme + &rest,
        None => format!("{scheme}PASSWORD@{server}"),
    }
}
