//! The list of commands in `--help`, grouped by task. clap has only one heading for them.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Get started", &["demo", "stores", "info", "check-config", "completions"]),
    ("Read and write", &["get", "entry", "has", "list", "set", "put", "delete", "watch", "lock"]),
    ("Run Lua", &["run", "repl"]),
    ("Move and save data", &["copy", "export", "import", "backup", "restore"]),
    ("Run a cluster", &["init", "node", "status", "member", "bench"]),
    ("Repair", &["check-data", "recover", "repair-clock"]),
    ("Find bugs", &["fuzz", "explore", "check-history", "sim", "models"]),
];

pub(super) fn with_groups(cli: Command) -> Command {
    let (header, literal) = (cli.get_styles().get_header(), cli.get_styles().get_literal());
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        _ = writeln!(text, "\n{header}{task}:{header:#}");
        for command in names.iter().filter_map(|name| cli.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            _ = writeln!(text, "  {literal}{name:<13}{literal:#}  {about}");
        }
    }
    _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    cli.help_template(text)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn help_lists_each_command_once() {
        let cli = crate::tools::cli::args::Cli::command();
        let help = super::with_groups(cli.clone()).render_help().to_string();
        for name in cli.get_subcommands().map(clap::Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
    }
}
