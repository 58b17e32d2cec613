//! Names the tested store in reports and errors, without its password.

use crate::cli::Exit;
use crate::cli::args::FuzzArgs;
use crate::error::Error;

/// Returns the exit with code 2, for a store that could not be tested.
pub fn failed_to_test(args: &FuzzArgs, problem: &str) -> Exit {
    Exit::Failed(Error::invalid(format!("{}: {problem}", without_password(&args.target))))
}

/// Replaces the password in a URL, because reports end up in logs.
pub fn without_password(target: &str) -> String {
    let Some((scheme, rest)) = target.split_once("://").filter(|(scheme, _)| !scheme.contains(':'))
    else {
        return target.to_owned();
    };
    let rest = match rest.split_once("password=") {
        Some((before, after)) => {
            let other_parameters = after.find('&').map_or("", |start| &after[start..]);
            format!("{before}password=PASSWORD{other_parameters}")
        }
        None => rest.to_owned(),
    };
    let Some((login, server)) = rest.rsplit_once('@') else { return format!("{scheme}://{rest}") };
    match login.split_once(':') {
        Some((user, _password)) => format!("{scheme}://{user}:PASSWORD@{server}"),
        // In a Redis URL, a login without a colon is a password.
        None if scheme.starts_with("redis") => format!("{scheme}://PASSWORD@{server}"),
        None => format!("{scheme}://{rest}"),
    }
}
