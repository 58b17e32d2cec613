//! Addresses of nodes in a configuration: a host, and a port if it is not the default one.
//!
//! Parsing resolves no host name. The network code resolves it again for each connection.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use crate::core::types::error::{Error, Result};

/// Address of a node: a host name or an IP address, and a port.
///
/// ```
/// use plimsoll::config::HostAddress;
///
/// let address = HostAddress::parse("db-1.example.com", 7946)?;
/// assert_eq!((address.host.as_str(), address.port), ("db-1.example.com", 7946));
/// assert_eq!(HostAddress::parse("[::1]:80", 7946)?.to_string(), "[::1]:80");
/// assert!(HostAddress::parse("http://db-1", 7946).is_err());
/// # Ok::<(), plimsoll::error::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostAddress {
    /// Host name, or IP address without brackets.
    pub host: String,
    /// Port number; never 0.
    pub port: u16,
}

impl HostAddress {
    /// Parses `host`, `host:port`, an IPv6 address, or an IPv6 address in brackets with or without a port.
    ///
    /// # Errors
    /// `INVALID` if the text has another form, or is `0.0.0.0` or `::`, at which no node can be reached.
    pub fn parse(text: &str, default_port: u16) -> Result<Self> {
        let (host, port) = split_host_and_port(text).ok_or_else(|| no_address(text))?;
        let is_number = |port: &str| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
        let port = match port {
            Some(port) if !is_number(port) => return Err(no_address(text)),
            Some(port) => port.parse().ok().filter(|port| *port > 0).ok_or_else(|| {
                Error::invalid(format!("{port:?} is not a port; write a number from 1 to 65535"))
            })?,
            None => default_port,
        };
        match host.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => Err(Error::invalid(format!(
                "no node can be reached at {host}; write the name or the address of a node"
            ))),
            Err(_) if !is_host_name(host) => Err(no_address(text)),
            _ => Ok(Self { host: host.to_owned(), port }),
        }
    }
}

/// Writes `host:port`, with brackets around an IPv6 address.
impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        match host.contains(':') {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}

/// Splits an address. Returns None if its brackets or colons are wrong.
fn split_host_and_port(text: &str) -> Option<(&str, Option<&str>)> {
    if let Some(bracketed) = text.strip_prefix('[') {
        let (host, rest) = bracketed.split_once(']')?;
        host.parse::<Ipv6Addr>().ok()?;
        return match rest {
            "" => Some((host, None)),
            rest => Some((host, Some(rest.strip_prefix(':')?))),
        };
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Some((text, None));
    }
    match text.split_once(':') {
        Some((host, port)) => Some((host, Some(port))),
        None => Some((text, None)),
    }
}

/// Returns true if the host consists of letters, digits, `-` and `_` between dots.
fn is_host_name(host: &str) -> bool {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_inner)
            && !label.starts_with('-')
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    host.len() <= HOST_BYTES_MAX && host.split('.').all(is_label)
}

fn no_address(text: &str) -> Error {
    Error::invalid(format!(
        "{text:?} is not an address; write host or host:port, such as 10.0.0.2:7946 or [::1]:7946"
    ))
}

/// Limits of the domain name system.
const LABEL_BYTES_MAX: usize = 63;
const HOST_BYTES_MAX: usize = 253;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_hosts_with_or_without_a_port() {
        for (text, host, port, shown) in [
            ("n1", "n1", 7946, "n1:7946"),
            ("n1:80", "n1", 80, "n1:80"),
            ("n-1.example_x.com.:65535", "n-1.example_x.com.", 65_535, "n-1.example_x.com.:65535"),
            ("10.0.0.2:7947", "10.0.0.2", 7947, "10.0.0.2:7947"),
            ("::1", "::1", 7946, "[::1]:7946"),
            ("[fe80::2]", "fe80::2", 7946, "[fe80::2]:7946"),
            ("[fe80::2]:1", "fe80::2", 1, "[fe80::2]:1"),
        ] {
            let address = HostAddress::parse(text, 7946).expect(text);
            assert_eq!(address, HostAddress { host: host.to_owned(), port }, "{text}");
            assert_eq!(address.to_string(), shown);
            assert_eq!(HostAddress::parse(shown, 1).expect(shown), address, "{text}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let long = "a".repeat(64);
        for text in [
            "",
            ":",
            ":80",
            "a b",
            "a..b",
            "-a",
            "http://n1",
            "n1/x",
            "[n1]:80",
            "[::1",
            "[::1]80",
            "1:2:3",
            "é",
            &long,
            "a,b",
            "u@n1",
            "n1:",
            "n1:x",
            "n1:+1",
            "[::1]:",
        ] {
            let error = HostAddress::parse(text, 7946).expect_err(text);
            assert!(
                error.message().contains("is not an address; write host or host:port"),
                "{text}: {error}"
            );
        }
        for text in ["n1:0", "n1:65536", "[::1]:0"] {
            let error = HostAddress::parse(text, 7946).expect_err(text);
            assert!(error.message().ends_with("write a number from 1 to 65535"), "{text}: {error}");
        }
        for text in ["0.0.0.0", "0.0.0.0:80", "::", "[::]:80"] {
            let error = HostAddress::parse(text, 7946).expect_err(text);
            assert!(error.message().starts_with("no node can be reached at "), "{text}: {error}");
        }
    }
}
