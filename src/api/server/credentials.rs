//! Keeps the certificate and the tokens of a running server equal to their files.
//!
//! The server reads the files regularly and compares their content. Unlike notifications or times
//! of modification, that also works for swapped symbolic links and for network file systems.
//!
//! An unusable certificate leaves the former one in use. An unusable token file admits nobody.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsAcceptor;
use tracing::{info, warn};

use super::caller::{Caller, Shared};
use super::stores::Stores;
use super::tls;
use super::tokens::{Callers, Tokens};
use crate::adapters::transport::Secret;
use crate::core::policy::Actor;
use crate::core::types::error::{Cause, Error, Result};
use crate::stores::config::{Config, GrpcOptions};

const READ_PERIOD: Duration = Duration::from_secs(1);
/// Time for which changed files must stay the same, so that a half-written one has no effect.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Places from which a server reads its credentials.
#[derive(Clone)]
pub(super) struct Sources {
    pub options: GrpcOptions,
    /// Configuration from which `options` are read again, if any.
    pub config: Option<PathBuf>,
    pub cluster_secret: Option<Secret>,
}

/// Content of the [`Sources`] at one time.
#[derive(PartialEq)]
struct Content {
    config_problem: Option<String>,
    certificate_and_key: Option<[Option<Vec<u8>>; 2]>,
    tokens: Tokens,
}

pub(super) struct Credentials {
    sources: Sources,
    content: Content,
    pub tls: watch::Sender<Option<TlsAcceptor>>,
}

impl Sources {
    fn read_files(&self) -> Content {
        let files = self.options.tls.as_ref().map(|files| [&files.cert, &files.key]);
        Content {
            config_problem: None,
            certificate_and_key: files.map(|files| files.map(|file| std::fs::read(file).ok())),
            tokens: Tokens::read(&self.options.tokens, self.cluster_secret.as_ref()),
        }
    }

    fn read_config_and_files(&mut self) -> Content {
        // The node may run with `--skip-foreign-kinds`, and no foreign entry has a say in the credentials.
        let config = self.config.as_deref().map(Config::load_shared);
        if let Some(Ok(config)) = &config {
            let newest = config.grpc();
            self.options.tokens = newest.map(|it| it.tokens.clone()).unwrap_or_default();
            // Switching TLS on or off takes a restart.
            if let Some((files, newest)) =
                self.options.tls.as_mut().zip(newest.and_then(|it| it.tls.clone()))
            {
                *files = newest;
            }
        }
        if matches!(&config, Some(Err(error)) if error.cause() == Some(Cause::NoTokens)) {
            self.options.tokens.clear();
        }
        let config_problem = config.and_then(Result::err).map(|error| error.message().to_owned());
        Content { config_problem, ..self.read_files() }
    }

    /// Returns true if a file is a pipe or a device, which gives its content only once.
    fn has_stream(&self) -> bool {
        let tls = self.options.tls.iter().flat_map(|files| [&files.cert, &files.key]);
        let mut paths =
            tls.chain(self.options.tokens.iter().map(|it| &it.file)).chain(&self.config);
        paths.any(|path| path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir()))
    }
}

impl Credentials {
    /// Reads the credentials of a server that starts. Fails if any of them is unusable.
    pub fn read(sources: Sources, node: &str) -> Result<Self> {
        let mut compared = sources.clone();
        compared.options.tls.take_if(|_| sources.has_stream());
        let content = compared.read_files();
        let tls =
            sources.options.tls.as_ref().map(|files| tls::acceptor(files, node)).transpose()?;
        if let Some(problem) = content.tokens.problems.first() {
            return Err(Error::invalid(problem.clone()).with_detail("field", "cluster.grpc.tokens"));
        }
        Ok(Self { sources, content, tls: watch::Sender::new(tls) })
    }

    /// Returns the callers, and a future that keeps them and the certificate up to date.
    pub fn follow(
        mut self,
        stores: Stores,
        shared: Arc<Shared>,
    ) -> (watch::Receiver<Callers>, impl Future<Output = Infallible>) {
        let anonymous = Caller::new(&stores, Actor::anonymous(), Arc::clone(&shared));
        let mut callers = Callers::Anonymous(Arc::new(anonymous));
        if !self.sources.options.tokens.is_empty() {
            callers.replace(&self.content.tokens, &stores, &shared);
        }
        let (callers, receiver) = watch::channel(callers);
        let follow = async move {
            loop {
                tokio::time::sleep(READ_PERIOD).await;
                let node = stores.node_name();
                let Ok(refreshed) = spawn_blocking(move || (self.refresh(&node), self)).await
                else {
                    // The runtime is shutting down.
                    return std::future::pending().await;
                };
                let have_tokens_changed;
                (have_tokens_changed, self) = refreshed;
                if have_tokens_changed {
                    callers.send_modify(|it| it.replace(&self.content.tokens, &stores, &shared));
                    info!(target: "plimsoll::server", node = stores.node_name(), "has read changed tokens");
                }
            }
        };
        (receiver, follow)
    }

    /// Reads all files, and installs a changed certificate. Returns true if the tokens have changed.
    fn refresh(&mut self, node: &str) -> bool {
        if self.sources.has_stream() {
            return false;
        }
        let mut sources = self.sources.clone();
        let new = sources.read_config_and_files();
        if new != self.content {
            std::thread::sleep(SETTLE_TIME);
            if sources.read_config_and_files() != new {
                return false;
            }
        }
        self.sources = sources;
        let old = std::mem::replace(&mut self.content, new);
        let new = &self.content;

        if let Some(why) =
            new.config_problem.as_ref().filter(|_| new.config_problem != old.config_problem)
        {
            warn!(target: "plimsoll::server", node, why, "cannot load its changed configuration");
        }
        for why in new.tokens.problems.iter().filter(|it| !old.tokens.problems.contains(it)) {
            warn!(target: "plimsoll::server", node, why, "ignores a token file");
        }
        if let Some(files) = &self.sources.options.tls
            && new.certificate_and_key != old.certificate_and_key
        {
            match tls::acceptor(files, node) {
                Ok(acceptor) => {
                    self.tls.send_replace(Some(acceptor));
                    info!(target: "plimsoll::server", node, "serves a new certificate");
                }
                Err(error) => {
                    warn!(target: "plimsoll::server", node, why = error.message(), "keeps its former certificate");
                }
            }
        }
        new.tokens != old.tokens
    }
}
