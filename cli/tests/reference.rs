//! The generated reference, and the words of the help.

use std::{env, fs};

use clap::Command;

#[test]
fn the_reference_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");
    let page = duet_cli::reference();
    if env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        fs::write(path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).is_ok_and(|saved| saved == page),
        "docs/commands.md is out of date; to renew it, run: UPDATE_GOLDENFILES=1 cargo test -p duet-cli reference"
    );
    assert!(!page.contains(env!("CARGO_PKG_VERSION")), "a new version must not change the reference");
}

#[test]
fn only_the_long_help_has_the_details() {
    let mut lock = duet_cli::command().find_subcommand("lock").unwrap().clone();
    assert!(lock.render_long_help().to_string().contains("SIGKILL"));
    assert!(!lock.render_help().to_string().contains("SIGKILL"));
}

#[test]
fn the_help_speaks_of_permissions_and_ttl() {
    fn check(command: &mut Command) {
        let help = command.render_long_help().to_string().to_lowercase();
        assert!(!help.contains("rights") && !help.contains("lifetime"), "{help}");
        command.get_subcommands_mut().for_each(check);
    }
    check(&mut duet_cli::command());
}
