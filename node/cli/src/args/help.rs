//! The top-level help, which groups the commands by task.

use clap::Command;
use std::fmt::Write;

pub(super) const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    ("Set up a mesh", &["init", "up", "ticket", "join", "start", "down", "demo"]),
    ("Develop applications", &["new", "build", "dev", "inspect", "convert"]),
    (
        "Run workloads",
        &["deploy", "plan", "scale", "rollout", "part", "delete", "job", "schedule", "call", "sign", "push"],
    ),
    ("Inspect workloads", &["get", "ps", "top", "describe", "why", "logs", "events", "messages", "ui"]),
    ("Manage data", &["store", "sql", "voters", "provider", "secret", "cert", "backup", "restore"]),
    (
        "Manage nodes",
        &["nodes", "zones", "sites", "contacts", "route", "plugin", "cordon", "drain", "uncordon"],
    ),
    ("Control access", &["namespace", "invite", "access", "policy", "audit", "grant", "revoke", "quota"]),
    ("Work remotely", &["accept", "context"]),
    ("Troubleshoot", &["status", "doctor", "support-bundle"]),
    ("Set up editors and shells", &["schema", "completion", "man"]),
];

/// Returns `command` with a help template that lists the subcommands in groups under headings, instead of in
/// clap's flat list.
pub(super) fn with_grouped_help(command: Command) -> Command {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in COMMAND_GROUPS {
        let _ = writeln!(template, "\n{header}{title}:{header:#}");
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let (name, about) = (subcommand.get_name(), subcommand.get_about().cloned().unwrap_or_default());
            let _ = writeln!(template, "  {literal}{name:16}{literal:#}{about}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}\n\n");
    command.help_template(template + "Run `orbweave help COMMAND` for the options of a command.")
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_is_listed_once_and_fits_a_line() {
        let command = crate::args::line::build_command();
        let help = command.clone().render_help().to_string();
        for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            let start = format!("  {} ", subcommand.get_name());
            assert_eq!(help.lines().filter(|line| line.starts_with(&start)).count(), 1, "{start}");
        }
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }
}
