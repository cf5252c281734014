//! The layout of the help: commands in groups, examples, and the global options in one place.

use clap::Command;

/// One command on each line. The help of a command shows the first ones that begin with its name.
const EXAMPLES: &str = include_str!("examples.txt");
const SHOWN_EXAMPLES: usize = 3;

/// The rules and limits of commands, for `--help` and the manual pages. Each section begins with `# duet COMMAND`.
const DETAILS: &str = include_str!("details.txt");

pub(super) const GROUPS: [(&str, &[&str]); 7] = [
    ("Getting started", &["playground", "demo", "join", "context", "completion", "version"]),
    ("Data", &["put", "get", "del", "scan", "expire", "add", "set", "map", "watch", "conflicts", "deferred"]),
    ("Coordination", &["cas", "txn", "lock", "timestamp"]),
    ("Cluster", &["ns", "node", "site", "balance", "upgrade"]),
    ("Monitoring", &["status", "top", "web", "bench"]),
    ("Backup and recovery", &["rewind", "import", "export", "snapshot", "backup", "restore", "recover"]),
    ("Security", &["whoami", "client", "invitation", "user", "role", "grant", "revoke", "audit", "pki"]),
];

/// The commands of every day, for `duet --help`.
const EVERYDAY: [(&str, &str); 13] = [
    ("playground", "Run a cluster on this machine until Ctrl-C"),
    ("context", "Choose the cluster that the other commands use"),
    ("ns", "Create, list, switch and delete namespaces"),
    ("put, get, del", "Write, read or delete a value"),
    ("scan, watch", "List keys, or follow their changes"),
    ("add, set, map", "Change or read a counter, a set or a map"),
    ("deferred", "See the writes that wait or were refused"),
    ("status, web", "Check the cluster here, or in a browser"),
    ("node, site", "Invite, list and remove servers and sites"),
    ("client, grant", "Give a program its identity and its permissions"),
    ("import, export", "Read or write a file of records"),
    ("snapshot", "Save or restore the cluster"),
    ("rewind", "Put keys back as they were"),
];

/// Adds details and examples to all commands below one, whose full name is `path`.
pub(super) fn with_texts(command: Command, path: &str) -> Command {
    command.mut_subcommands(|inner| {
        let path = format!("{path} {}", inner.get_name());
        let lines: String = examples(&path).take(SHOWN_EXAMPLES).flat_map(|line| ["\n  ", line]).collect();
        with_texts(append(with_details(inner, &path), &format!("Examples:{lines}")), &path)
    })
}

/// Returns the help that fits one screen.
pub(crate) fn first_screen() -> String {
    let commands = String::from_iter(EVERYDAY.map(|(names, purpose)| format!("  {names:<16}{purpose}\n")));
    format!(
        "{}\n\nUsage: duet COMMAND [--context NAME] [--json]\n\n{commands}\n\
         `duet COMMAND --help` explains a command, with examples.\n\
         `duet help --all` lists all commands, options and exit codes.\n",
        super::command().get_about().map(ToString::to_string).unwrap_or_default()
    )
}

/// Returns the definition for `--help`. Manual pages and completion scripts keep the global options with each command.
pub(crate) fn for_terminal() -> Command {
    let root = super::command();
    let groups = GROUPS
        .map(|(title, names)| {
            let members = names.iter().filter_map(|name| root.find_subcommand(name)).enumerate();
            let group =
                Command::new("duet").subcommands(members.map(|(at, member)| member.clone().display_order(at)));
            group
                .disable_help_subcommand(true)
                .help_template(format!("{title}:\n{{subcommands}}"))
                .render_help()
                .to_string()
        })
        .join("\n");
    let mut root = root.help_template(format!(
        "{{about}}\n\nUsage: {{usage}}\n\n{groups}\nOptions of every command:\n{{options}}{{after-help}}"
    ));
    // This copies the global options to the commands.
    root.build();
    root.mut_subcommands(without_globals)
}

fn without_globals(command: Command) -> Command {
    append(command, "`duet help --all` lists the options for the connection and the output.")
        .mut_args(|argument| if argument.is_global_set() { argument.hide(true) } else { argument })
        .mut_subcommands(without_globals)
}

fn with_details(command: Command, path: &str) -> Command {
    let Some((_, text)) = details().find(|(name, _)| *name == path) else { return command };
    // The terminal decides where the lines of a paragraph end. Indented paragraphs keep their lines.
    let paragraphs = text
        .trim_end()
        .split("\n\n")
        .map(|lines| if lines.starts_with(' ') { lines.into() } else { lines.replace('\n', " ") });
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string);
    command.long_about(Vec::from_iter(about.into_iter().chain(paragraphs)).join("\n\n"))
}

/// Returns the full name and the text of each command that has details.
fn details() -> impl Iterator<Item = (&'static str, &'static str)> {
    DETAILS.trim_start_matches("# ").split("\n# ").filter_map(|section| section.split_once('\n'))
}

pub(super) fn examples(path: &str) -> impl Iterator<Item = &'static str> {
    EXAMPLES
        .lines()
        .filter(move |line| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')))
}

fn append(command: Command, paragraph: &str) -> Command {
    let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    command.after_help(before + paragraph)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::command;

    fn shown(command: &Command) -> impl Iterator<Item = &Command> {
        command.get_subcommands().filter(|inner| !inner.is_hide_set())
    }

    #[test]
    fn each_command_is_in_one_group() {
        let root = command();
        let mut names = Vec::from_iter(shown(&root).map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }

    #[test]
    fn the_first_screen_fits_and_names_real_commands() {
        let text = first_screen();
        assert!(text.lines().count() < 24 && text.lines().all(|line| line.len() <= 80), "{text}");
        for name in EVERYDAY.iter().flat_map(|(names, _)| names.split(", ")) {
            assert!(command().find_subcommand(name).is_some(), "{name}");
        }
    }

    #[test]
    fn each_command_has_an_example() {
        fn check(command: &Command, path: &str) {
            assert!(examples(path).next().is_some(), "{path} has no example");
            shown(command).for_each(|inner| check(inner, &format!("{path} {}", inner.get_name())));
        }
        check(&command(), "duet");
    }

    #[test]
    fn all_details_belong_to_a_command() {
        let root = command();
        for (path, _) in details() {
            let found = path.split(' ').skip(1).try_fold(&root, |command, name| command.find_subcommand(name));
            assert!(found.and_then(Command::get_long_about).is_some(), "{path} is not a command");
        }
    }

    #[test]
    fn each_example_is_a_valid_command() {
        for line in EXAMPLES.lines() {
            let words = line
                .split('\'')
                .enumerate()
                .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
            command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}
