//! Reads, checks and writes the sections `membership`, `client` and `http` of `cluster`, which have addresses.

use std::net::{IpAddr, SocketAddr};

use super::address::HostAddress;
use super::options::{ListenOptions, MEMBERSHIP_PORT, MembershipOptions};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::RAFT_MEMBERS_MAX;
use crate::stores::config::fields::{FieldValue, Fields};
use crate::stores::config::nodes::YamlMapping;

/// Reads the address in the section `client`, `http` or `grpc`.
pub(super) fn read_listener(fields: &mut Fields<'_>, default_port: u16) -> ListenOptions {
    let mut options = ListenOptions::new(default_port);
    options.bind_addr = fields.optional("bind_addr", bind_addr);
    fields.read_into("bind_port", &mut options.bind_port, |value| value.port(default_port));
    options
}

/// Reads the section `membership`.
pub(super) fn read_membership(fields: &mut Fields<'_>) -> MembershipOptions {
    let ListenOptions { bind_addr, bind_port } = read_listener(fields, MEMBERSHIP_PORT);
    let advertise_addr = fields.optional("advertise_addr", |value| address(value, bind_port));
    let join_addrs = fields.list("join_addrs", |value| address(value, MEMBERSHIP_PORT));
    let join_addrs = join_addrs.unwrap_or_default();
    if join_addrs.len() > RAFT_MEMBERS_MAX {
        let message = format!(
            "{} addresses are too many; write {RAFT_MEMBERS_MAX} or fewer: one reachable node is \
             enough",
            join_addrs.len()
        );
        let error = Error::invalid(message).with_detail("limit", RAFT_MEMBERS_MAX);
        fields.report_items("join_addrs", error);
    }
    MembershipOptions { bind_addr, bind_port, advertise_addr, join_addrs }
}

/// Reports fields of the section `membership` that contradict each other. A client may have `join_addrs` without
/// `bind_addr`, because other nodes do not connect to it.
pub(super) fn check_membership(options: &MembershipOptions, is_client: bool, fields: &Fields<'_>) {
    match options.bind_addr {
        None if !options.join_addrs.is_empty() && !is_client => {
            let remedy = "other nodes must be able to connect to this one; add bind_addr, such as \
                          10.0.0.1";
            fields.report_items("join_addrs", Error::invalid(remedy));
        }
        None if options.advertise_addr.is_some() => {
            let remedy = "this node accepts no connections from other nodes; add bind_addr, such \
                          as 0.0.0.0, or remove advertise_addr";
            fields.report("advertise_addr", Error::invalid(remedy));
        }
        Some(address) if address.is_unspecified() && options.advertise_addr.is_none() => {
            let message = format!(
                "the field is missing; others can't reach this node at {address}, so add one such \
                 as advertise_addr: 10.0.0.1"
            );
            fields.report("advertise_addr", Error::invalid(message));
        }
        _ => {}
    }
}

/// Configuration section with an address to listen on: `membership`, `client`, `http` or `grpc`.
pub(super) struct Listener<'a> {
    pub(super) section: &'static str,
    pub(super) fields: Fields<'a>,
    /// Address to listen on, or None if the port stays closed.
    pub(super) address: Option<SocketAddr>,
}

impl Listener<'_> {
    /// Reports a problem if `bind_port` is configured without `bind_addr`.
    pub(super) fn check_port_has_address(&self) {
        if self.address.is_none() && self.fields.has("bind_port") {
            let remedy = "the port stays closed without an address; add bind_addr, such as \
                          127.0.0.1, or remove bind_port";
            self.fields.report("bind_port", Error::invalid(remedy));
        }
    }

    /// Reports a problem if one of the other listeners uses the same address and port.
    pub(super) fn check_port_differs_from(&self, others: &[&Self]) {
        let Some(address) = self.address else { return };
        let Some(other) = others.iter().find(|other| other.listens_on(address)) else { return };
        let message = format!(
            "cluster.{} and cluster.{} both use the port {}; write another port in one of them",
            self.section,
            other.section,
            address.port()
        );
        // Point the error at a `bind_port` that the user has written.
        let only_other_sets_port = !self.fields.has("bind_port") && other.fields.has("bind_port");
        let fields = if only_other_sets_port { &other.fields } else { &self.fields };
        fields.report("bind_port", Error::invalid(message));
    }

    fn listens_on(&self, address: SocketAddr) -> bool {
        let Some(bound) = self.address else { return false };
        // The unspecified address, such as 0.0.0.0, overlaps with every address.
        let ips_overlap = bound.ip() == address.ip()
            || bound.ip().is_unspecified()
            || address.ip().is_unspecified();
        ips_overlap && bound.port() == address.port()
    }
}

/// Writes the section `membership`.
pub(super) fn write_membership(options: &MembershipOptions, yaml: &mut YamlMapping) {
    let mut section = yaml.new_section();
    let listen = ListenOptions { bind_addr: options.bind_addr, bind_port: options.bind_port };
    write_listen(&listen, MEMBERSHIP_PORT, &mut section);
    if let Some(address) = &options.advertise_addr {
        section.add_text("advertise_addr", &address.to_string());
    }
    section.add_texts("join_addrs", options.join_addrs.iter().map(HostAddress::to_string));
    yaml.add_mapping("membership", section);
}

/// Writes the section `client` or `http`.
pub(super) fn write_listener(
    name: &str,
    options: &ListenOptions,
    default_port: u16,
    yaml: &mut YamlMapping,
) {
    let mut section = yaml.new_section();
    write_listen(options, default_port, &mut section);
    yaml.add_mapping(name, section);
}

fn write_listen(options: &ListenOptions, default_port: u16, yaml: &mut YamlMapping) {
    if let Some(address) = options.bind_addr {
        yaml.add_text("bind_addr", &address.to_string());
    }
    if options.bind_addr.is_some() || options.bind_port != default_port {
        yaml.add_unquoted("bind_port", options.bind_port);
    }
}

fn address(value: &FieldValue<'_>, default_port: u16) -> Result<HostAddress> {
    HostAddress::parse(value.text()?.trim(), default_port)
}

fn bind_addr(value: &FieldValue<'_>) -> Result<IpAddr> {
    let text = value.text()?.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| {
        Error::invalid(format!(
            "{text:?} is not an IP address; write one of this machine, such as 127.0.0.1, or 0.0.0.0 for \
             all of them"
        ))
    })
}
