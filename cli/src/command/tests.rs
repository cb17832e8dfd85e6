//! Every command has help, and every command in the guides is one that the parser accepts.

use super::Arguments;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use tidy::Example;

fn check_help(command: &clap::Command) {
    let name = command.get_name();
    let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
    assert!((1..=90).contains(&summary.len()), "{name} needs a one-line summary: {summary}");
    for argument in command.get_arguments() {
        assert!(argument.get_help().is_some(), "{name}: {} has no help", argument.get_id());
    }
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).for_each(check_help);
}

#[test]
fn every_command_and_option_has_help() {
    Arguments::command().debug_assert();
    check_help(&Arguments::command());
}

#[test]
fn connection_options_work_anywhere_and_are_described_once() -> Result<(), clap::Error> {
    for line in ["holdfast --timeout 7 volume get db", "holdfast volume get db --timeout 7"] {
        let matches = super::definition().try_get_matches_from(line.split(' '))?;
        assert_eq!(Arguments::from_arg_matches(&matches)?.target.timeout, Some(7), "{line}");
    }
    for (line, is_described) in [
        ("holdfast --help", true),
        ("holdfast status --help", false),
        ("holdfast volume get --help", false),
    ] {
        let help = super::definition().try_get_matches_from(line.split(' ')).expect_err("the help");
        assert_eq!(help.to_string().contains("--kubeconfig"), is_described, "{line}");
    }
    Ok(())
}

/// Values for the placeholders that the parser would refuse as they are.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("ID", "1"),
    ("IP:7420", "10.0.0.1:7420"),
    ("CLASS", "high"),
    ("NAMESPACE/NAME", "shop/data"),
    ("NAMESPACE/OTHER", "shop/other"),
];

const PROGRAM: &str = "(?:kubectl[ -])?holdfast";

/// The parser's message, if it refuses the example.
fn refusal(example: &Example) -> Option<String> {
    let mut words = vec!["holdfast"];
    for word in example.arguments.iter().map(String::as_str) {
        let placeholder = PLACEHOLDERS.iter().find(|(name, _)| *name == word);
        words.push(placeholder.map_or(word, |(_, value)| *value));
    }
    let error = Arguments::command().try_get_matches_from(words).err()?;
    let no_value = ContextValue::String(String::new());
    let incomplete = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => return None,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        ErrorKind::InvalidValue => error.get(ContextKind::InvalidValue) == Some(&no_value),
        _ => false,
    };
    if incomplete && example.in_sentence { None } else { Some(error.to_string()) }
}

#[test]
fn commands_in_the_guides_are_accepted() {
    let commands = tidy::documented_commands(PROGRAM);
    let mut refused = Vec::new();
    for (guide, example) in &commands {
        if let Some(message) = refusal(example) {
            let arguments = example.arguments.join(" ");
            refused.push(format!("{}: {arguments}\n{message}", guide.display()));
        }
    }
    tidy::report(&refused);
    assert!(commands.len() > 200, "only {} commands were found", commands.len());
}

#[test]
fn wrong_commands_are_found_in_sentences_and_blocks() {
    for (markdown, accepted) in [
        ("Run `holdfast uninstall\n--set image=IMAGE`.", false),
        ("Use `holdfast volume create`, not `helm install holdfast chart`.", true),
        ("```sh\nholdfast volume create\n```", false),
        ("```sh\ncat key | kubectl holdfast status \\\n  --wrong\n```", false),
        ("```console\n$ A=b target/lab/holdfast status > file # --wrong\n```", true),
    ] {
        let examples = tidy::examples_in(markdown, PROGRAM);
        assert_eq!(examples.len(), 1, "{markdown}");
        assert_eq!(refusal(&examples[0]).is_none(), accepted, "{markdown}");
    }
}
