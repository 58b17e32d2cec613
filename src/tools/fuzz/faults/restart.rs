//! Starts the servers again, and tells a store that does not recover from a wrong start command.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use tokio::time::sleep;

use super::{Injector, Server};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{Driver, is_breakdown, wait_until_available};

/// Pause before a second attempt. A killed process may have held a port or a lock.
pub const SECOND_ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

impl Injector {
    /// Starts the servers that do not run.
    pub fn restart(&mut self) -> Result<()> {
        self.is_down = true;
        self.servers.iter_mut().try_for_each(Server::restart)
    }

    /// Waits until the store answers after a restart. It gets two attempts.
    pub async fn await_return(&mut self, driver: &dyn Driver) -> Result<()> {
        match self.await_start(driver).await {
            Err(error) if is_breakdown(&error) => {
                sleep(SECOND_ATTEMPT_PAUSE).await;
                self.restart()?;
                self.await_start(driver).await?;
            }
            result => result?,
        }
        (self.is_down, self.has_ever_returned) = (false, true);
        Ok(())
    }

    pub async fn await_start(&mut self, driver: &dyn Driver) -> Result<()> {
        self.while_servers_run(wait_until_available(driver, true)).await
    }

    /// Creates a folder that outlasts the run, on the file system of the store's folders.
    pub fn new_crash_folder(&self) -> Result<PathBuf> {
        let root = self.folders().find_map(|folder| folder.path.ancestors().nth(2));
        let root = root.map_or_else(env::temp_dir, Path::to_owned);
        let folder = tempfile::Builder::new().prefix("plimsoll-crash-").tempdir_in(root);
        Ok(folder.map_err(cannot_keep)?.keep())
    }

    /// Kills the servers, and gives them empty folders. Moves the old ones into `crashed`, if that is given.
    pub fn empty_folders(&mut self, crashed: Option<&Path>) -> Result<()> {
        self.servers.iter_mut().for_each(Server::kill);
        for (number, folder) in (1..).zip(self.folders()) {
            let removed = match crashed {
                Some(crashed) => fs::rename(&folder.path, crashed.join(format!("disk-{number}"))),
                None => fs::remove_dir_all(&folder.path),
            };
            removed.and_then(|()| fs::create_dir(&folder.path)).map_err(cannot_keep)?;
        }
        Ok(())
    }

    /// Returns the reason why the start command may be to blame if the servers do not return.
    ///
    /// Unless they have returned before, they start on empty folders, get SIGTERM, and start again.
    pub async fn doubt_of_start_command(
        &mut self,
        driver: &dyn Driver,
    ) -> Result<Option<&'static str>> {
        if self.has_ever_returned || self.servers.is_empty() {
            return Ok(None);
        }
        self.empty_folders(None)?;
        self.restart()?;
        driver.replace_shared_client();
        // Without the command of `--setup`, a cluster runs but may not answer.
        let has_answered = self.await_start(driver).await.is_ok();
        if self.check_servers_run().is_err() {
            return Ok(Some(
                "it does not start on an empty {dir} either; keep all its data there, and let it reuse its port",
            ));
        }
        for server in &mut self.servers {
            server.terminate().await;
        }
        self.restart()?;
        let is_worse = self.await_start(driver).await.is_err() && has_answered;
        Ok((is_worse || self.check_servers_run().is_err()).then_some(
            "it also fails after a harmless restart, so --start is wrong: the command must work again on its own {dir}",
        ))
    }
}

fn cannot_keep(error: io::Error) -> Error {
    Error::unavailable(format!("the crashed folder can't be kept: {error}"))
}
