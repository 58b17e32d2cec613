//! The section `cluster`: name and addresses of the node, and options of its engines.
//!
//! All files of a configuration together have one such section, because a process is one node. `options` defines and
//! explains the fields; `network` and `engines` read and write them. Reading the section opens no data folder, reads no
//! secret and resolves no host name.
//!
//! A section without `enabled: true` is checked field by field and then ignored, so that a cluster can be switched off
//! without removing its section.
//!
//! Nodes do not use TLS between each other. The section `tls` is rejected with a message that recommends `secret_file`.

mod address;
pub(crate) mod default_folder;
mod engines;
mod grpc;
mod network;
mod options;

use super::environment::Environment;
use super::fields::{FieldValue, Fields};
use super::nodes::YamlMapping;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::NODE_NAME_BYTES_MAX;
use network::Listener;
pub(crate) use options::CLIENT_PORT;
use options::HTTP_PORT;

pub use address::HostAddress;
pub use grpc::{GrpcOptions, TlsFiles, TokenFile};
pub use options::{
    ClusterOptions, CrdtOptions, ListenOptions, MembershipOptions, RaftOptions, RaftRole,
};

/// Reads the `cluster` section, with `grpc` and `raft.quota` apart. Returns None if the cluster is disabled or a field is invalid.
pub(super) fn read(
    mut fields: Fields<'_>,
) -> Option<(ClusterOptions, Option<GrpcOptions>, Option<u64>)> {
    let context = fields.context;
    let environment = context.environment.unwrap_or(&Environment::Process);
    let problem_count_before = context.problems.borrow().len();
    let is_enabled = fields.optional("enabled", |value| value.boolean()).unwrap_or(false);
    let name = fields.optional("name", node_name);
    let failure_domain = fields.optional("failure_domain", node_name);
    let secret_file = fields.optional("secret_file", |value| value.path());
    reject_tls_section(&mut fields);
    let mut quota = None;
    let mut options = ClusterOptions {
        name: name.clone().unwrap_or_else(|| default_folder::host_name(environment)),
        failure_domain,
        secret_file,
        membership: fields.nested("membership", network::read_membership),
        client: fields.nested("client", |section| network::read_listener(section, CLIENT_PORT)),
        http: fields.nested("http", |section| network::read_listener(section, HTTP_PORT)),
        raft: fields.nested("raft", |section| engines::read_raft(section, &mut quota)),
        crdt: fields.nested("crdt", engines::read_crdt),
    };
    let grpc = fields.nested("grpc", grpc::read);
    fields.report_unknown_fields();

    // If a field could not be read, checks that compare it with others would report false problems.
    let has_invalid_field = context.problems.borrow().len() > problem_count_before;
    if !is_enabled || has_invalid_field {
        return None;
    }
    check_combinations(&options, grpc.as_ref(), &fields);
    if options.raft.data_dir.as_os_str().is_empty() {
        match default_folder::data_dir(name.as_deref(), environment) {
            Some(folder) => options.raft.data_dir = folder,
            None => {
                let remedy = "the field is missing, and its default needs a home folder; set HOME, \
                              or add one such as data_dir: data";
                fields.section("raft").report("data_dir", Error::invalid(remedy));
            }
        }
    }
    Some((options, grpc, quota))
}

/// Writes the `cluster` section, with `enabled: true`.
pub(super) fn write(options: &ClusterOptions, yaml: &mut YamlMapping) {
    yaml.add_unquoted("enabled", true);
    yaml.add_text("name", &options.name);
    if let Some(domain) = &options.failure_domain {
        yaml.add_text("failure_domain", domain);
    }
    if let Some(file) = &options.secret_file {
        yaml.add_path("secret_file", file);
    }
    network::write_membership(&options.membership, yaml);
    network::write_listener("client", &options.client, CLIENT_PORT, yaml);
    network::write_listener("http", &options.http, HTTP_PORT, yaml);
    engines::write_raft(&options.raft, yaml);
    engines::write_crdt(&options.crdt, yaml);
}

/// Reports combinations of fields with which the node could not work.
fn check_combinations(options: &ClusterOptions, grpc: Option<&GrpcOptions>, fields: &Fields<'_>) {
    let listener =
        |section, address| Listener { section, fields: fields.section(section), address };
    let membership = listener("membership", options.membership.socket_addr());
    let client = listener("client", options.client.socket_addr());
    let http = listener("http", options.http.socket_addr());
    let is_client = options.raft.role == RaftRole::Client;

    membership.check_port_has_address();
    network::check_membership(&options.membership, is_client, &membership.fields);
    client.check_port_has_address();
    client.check_port_differs_from(&[&membership]);
    http.check_port_has_address();
    http.check_port_differs_from(&[&membership, &client]);
    let server = listener("grpc", grpc.map(|grpc| grpc.address));
    server.check_port_has_address();
    server.check_port_differs_from(&[&membership, &client, &http]);
    if let Some(Err(error)) = grpc.map(GrpcOptions::check) {
        server.fields.report("bind_addr", error);
    }

    let raft = fields.section("raft");
    engines::check_members(&options.raft, &raft);
    engines::check_timeouts(&options.raft, &raft);
    check_secret(options, fields);
    check_role(options, &raft);
}

fn check_secret(options: &ClusterOptions, fields: &Fields<'_>) {
    let uses_network = options.membership.bind_addr.is_some()
        || !options.membership.join_addrs.is_empty()
        || options.client.bind_addr.is_some();
    if uses_network && options.secret_file.is_none() {
        let remedy = "the field is missing; connections to other nodes and clients need a shared \
                      secret, so add one such as secret_file: cluster.secret";
        fields.report("secret_file", Error::invalid(remedy));
    }
}

fn check_role(options: &ClusterOptions, raft: &Fields<'_>) {
    let expected_nodes = options.raft.bootstrap_expect;
    if options.raft.role == RaftRole::Client {
        if options.membership.join_addrs.is_empty() {
            let remedy = "a client needs the address of a server; add membership.join_addrs, or \
                          write server";
            raft.report("role", Error::invalid(remedy));
        }
    } else if expected_nodes != 1 && options.membership.bind_addr.is_none() {
        let message = format!(
            "with {expected_nodes} this node waits for other nodes, but they can't connect to it; add \
             membership.bind_addr, or write 1"
        );
        raft.report("bootstrap_expect", Error::invalid(message));
    }
}

/// Reads the section `tls`, and reports that it is not supported.
fn reject_tls_section(fields: &mut Fields<'_>) {
    let Some(mut tls) = fields.mapping("tls") else {
        return;
    };
    // Read the usual TLS fields, so that they are not also reported as unknown.
    for name in ["ca", "cert", "key"] {
        tls.optional(name, |value| value.name().map(str::to_owned));
    }
    let remedy = "TLS between nodes is not supported; remove the section, and name a file with the \
                  secret of the cluster in secret_file";
    fields.report("tls", Error::invalid(remedy));
    tls.report_unknown_fields();
}

fn node_name(value: &FieldValue<'_>) -> Result<String> {
    let name = value.text()?;
    check_name(name).map(|()| name.to_owned())
}

/// Checks the name of a node or of a failure domain.
fn check_name(name: &str) -> Result<()> {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    let starts_well = name.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric());
    if !starts_well || !name.bytes().all(is_inner) {
        return Err(Error::invalid(format!(
            "{name:?} is not a name: it must start with a letter or a digit, followed by those, '.', \
             '_' or '-', such as n1"
        )));
    }
    if name.len() > NODE_NAME_BYTES_MAX {
        let message = format!(
            "the name has {} bytes, the limit is {NODE_NAME_BYTES_MAX}; shorten it",
            name.len()
        );
        return Err(Error::invalid(message).with_detail("limit", NODE_NAME_BYTES_MAX));
    }
    Ok(())
}
