//! The ways in which a program names its stores.

use std::io::{Write as _, stderr};
use std::path::{Path, PathBuf};

use plimsoll::Config;
use plimsoll::config::LoadOptions;
use plimsoll::error::{Error, Result};

/// Warning for a program that opens the built-in stores, while the command line would use others.
pub const IGNORED_CONFIG: &str = "PLIMSOLL_CONFIG is set, but open without an argument uses the built-in stores in \
                                  .plimsoll; pass the variable's value to open";

/// Where a configuration comes from.
pub enum Source {
    /// The built-in stores.
    Builtin,
    /// A configuration file, or a folder of them.
    File(PathBuf),
    /// A configuration as JSON or YAML.
    Text(String),
    /// A data folder.
    Folder(PathBuf),
    /// The addresses of a cluster, and the file of its secret.
    Cluster(String, PathBuf),
}

impl Source {
    /// Returns the source that Python or JavaScript describes by the name of its variant.
    ///
    /// # Errors
    /// `INVALID` for another name.
    pub fn named(kind: &str, text: String, path: PathBuf) -> Result<Self> {
        Ok(match kind {
            "builtin" => Self::Builtin,
            "file" => Self::File(path),
            "text" => Self::Text(text),
            "folder" => Self::Folder(path),
            "cluster" => Self::Cluster(text, path),
            _ => return Err(Error::invalid(format!("{kind:?} is not a kind of configuration"))),
        })
    }

    /// Returns the configuration. Its paths start at `base`, so the program may change its working directory later.
    ///
    /// # Errors
    /// `INVALID` if the configuration is wrong, or can't be read.
    pub fn load_in(&self, base: &Path, options: LoadOptions) -> Result<Config> {
        // An empty path usually comes from an unset variable, and would mean the working directory.
        let at = |what: &str, path: &Path| match path.as_os_str().is_empty() {
            true => Err(Error::invalid(format!("the path of the {what} is empty"))),
            false => Ok(base.join(path)),
        };
        match self {
            Self::Builtin => Ok(Config::builtin(base)),
            Self::File(path) => Config::load(at("configuration", path)?, options),
            Self::Text(text) => Config::parse(text, base, "configuration", options),
            Self::Folder(path) => Config::for_folder(at("data folder", path)?),
            Self::Cluster(addresses, secret) => {
                Config::for_cluster(addresses, at("secret", secret)?)
            }
        }
    }

    /// Loads the configuration in the working directory, for a language without warnings of its own.
    ///
    /// # Errors
    /// As [`Source::load_in`].
    pub fn load(&self) -> Result<Config> {
        let is_set = std::env::var_os("PLIMSOLL_CONFIG").is_some_and(|it| !it.is_empty());
        if matches!(self, Self::Builtin)
            && is_set
            && !crate::warnings::report(false, IGNORED_CONFIG)
        {
            _ = writeln!(stderr(), "plimsoll: warning: {IGNORED_CONFIG}");
        }
        self.load_in(&std::env::current_dir().unwrap_or_default(), LoadOptions::default())
    }
}
