//! The kind `db.sql.postgres`: a PostgreSQL database for `store.sql` entries.

use std::time::Duration;

use super::fields::{Example, FieldValue, Fields};
use super::nodes::YamlMapping;
use crate::adapters::sql::postgres::TIMEOUT_MAX;
use crate::adapters::sql::{Password, PoolOptions, PostgresOptions, RootCertificates, SslMode};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::POSTGRES_CONNECTIONS_MAX;

/// Reads the options of a PostgreSQL database. Returns None if a required field is missing or invalid.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<PostgresOptions> {
    // Fill in the required database and username last, so that the other fields are checked even without them.
    let mut options = PostgresOptions::new("", "", "");
    fields.read_into("host", &mut options.host, parse_host);
    fields.read_into("port", &mut options.port, |value| value.port(5432));
    let database = fields.required("database", Example("app"), parse_name);
    let username = fields.required("username", Example("app"), parse_name);
    options.password = fields.secret("password").and_then(|password| {
        // `.env` files and YAML block scalars can leave a line ending after the password.
        let password = password.trim_end_matches(['\r', '\n']);
        (!password.is_empty()).then(|| Password::new(password))
    });
    options.pool = fields.nested("pool", read_pool);
    fields.nested("options", |section| read_options(section, &mut options));

    options.database = database?;
    options.username = username?;
    Some(options)
}

fn read_pool(fields: &mut Fields<'_>) -> PoolOptions {
    let default = PoolOptions::default();
    // 0 means the default.
    let max_open = fields.optional("max_open", parse_connections).filter(|count| *count > 0);
    let max_open = max_open.unwrap_or(default.max_open);
    let max_idle = fields.optional("max_idle", |value| match parse_connections(value)? {
        count if count > max_open => Err(Error::invalid(format!(
            "{count} is more than max_open, which is {max_open}; write at most as many"
        ))),
        count => Ok(count),
    });
    let max_lifetime = fields.optional("max_lifetime", |value| value.interval());
    PoolOptions {
        max_open,
        max_idle: max_idle.unwrap_or(max_open),
        max_lifetime: max_lifetime.unwrap_or(default.max_lifetime),
    }
}

fn read_options(fields: &mut Fields<'_>, options: &mut PostgresOptions) {
    let certificates = fields.optional("sslrootcert", |value| value.path()).map(RootCertificates);
    fields.read_into("sslmode", &mut options.ssl_mode, |value| {
        let missing = || Error::invalid("it needs the certificates to trust; add sslrootcert");
        match value.text()? {
            "disable" => Ok(SslMode::Disable),
            // Both modes connect with or without encryption; they differ only in what they try first.
            "allow" | "prefer" => Ok(SslMode::Prefer),
            // As in libpq, `require` also checks the server if there are certificates.
            "require" => match &certificates {
                Some(certificates) => Ok(SslMode::VerifyCa(certificates.clone())),
                None => Ok(SslMode::Require),
            },
            "verify-ca" => certificates.clone().map(SslMode::VerifyCa).ok_or_else(missing),
            "verify-full" => certificates.clone().map(SslMode::VerifyFull).ok_or_else(missing),
            other => Err(Error::invalid(format!(
                "{other:?} is unknown; write disable, allow, prefer, require, verify-ca or \
                 verify-full"
            ))),
        }
    });
    let uses_certificates =
        matches!(options.ssl_mode, SslMode::VerifyCa(_) | SslMode::VerifyFull(_));
    if certificates.is_some() && !uses_certificates {
        let remedy = "the certificates are used by require, verify-ca and verify-full only; write one \
                      of them as sslmode, or remove sslrootcert";
        fields.context.report(fields.origin.clone(), Error::invalid(remedy));
    }
    fields.read_into("connect_timeout", &mut options.connect_timeout, parse_timeout);
    fields.read_into("statement_timeout", &mut options.statement_timeout, parse_timeout);
    fields.read_into("application_name", &mut options.application_name, parse_name);
}

/// Writes the fields of a `db.sql.postgres`.
pub(super) fn write(options: &PostgresOptions, yaml: &mut YamlMapping) {
    if !options.host.is_empty() {
        yaml.add_text("host", &options.host);
    }
    yaml.add_unquoted("port", options.port);
    yaml.add_text("database", &options.database);
    yaml.add_text("username", &options.username);
    if let Some(password) = &options.password {
        yaml.add_text("password", password.reveal());
    }
    let mut pool = yaml.new_section();
    pool.add_unquoted("max_open", options.pool.max_open);
    pool.add_unquoted("max_idle", options.pool.max_idle);
    pool.add_interval("max_lifetime", options.pool.max_lifetime);
    yaml.add_mapping("pool", pool);
    let mut further = yaml.new_section();
    let (ssl_mode, certificates) = match &options.ssl_mode {
        SslMode::Disable => ("disable", None),
        SslMode::Prefer => ("prefer", None),
        SslMode::Require => ("require", None),
        SslMode::VerifyCa(certificates) => ("verify-ca", Some(certificates)),
        SslMode::VerifyFull(certificates) => ("verify-full", Some(certificates)),
    };
    if let Some(RootCertificates(file)) = certificates {
        further.add_path("sslrootcert", file);
    }
    further.add_text("sslmode", ssl_mode);
    further.add_duration("connect_timeout", options.connect_timeout);
    further.add_duration("statement_timeout", options.statement_timeout);
    further.add_text("application_name", &options.application_name);
    yaml.add_mapping("options", further);
}

fn parse_host(value: &FieldValue<'_>) -> Result<String> {
    let host = parse_name(value)?;
    if host.contains("://") || host.contains(',') || host.contains(char::is_whitespace) {
        return Err(Error::invalid(format!(
            "{host:?} is not a host; write one name, one address, or the folder of a Unix socket"
        )));
    }
    Ok(host)
}

fn parse_name(value: &FieldValue<'_>) -> Result<String> {
    value.name().map(str::to_owned)
}

fn parse_connections(value: &FieldValue<'_>) -> Result<usize> {
    value.count_up_to(POSTGRES_CONNECTIONS_MAX, "connections")
}

fn parse_timeout(value: &FieldValue<'_>) -> Result<Duration> {
    match value.interval()? {
        None => Err(Error::invalid("the timeout can't be turned off; write 1ms or longer")),
        Some(timeout) if timeout > TIMEOUT_MAX => {
            Err(Error::invalid("too long; write 24h or less"))
        }
        Some(timeout) => Ok(timeout),
    }
}
