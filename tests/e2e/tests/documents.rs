//! The documents against real programs: their commands, and their site in a browser.
//!
//! The commands of `holdfast` are checked in `cli`, and links, scripts and targets in `tests/tidy`.

use std::path::{Path, PathBuf};
use std::process::Command;
use tidy::{Example, root};

fn tool(name: &str) -> PathBuf {
    let folder = e2e::installed("documents", "tools", &[name]);
    folder.unwrap_or_else(|| panic!("{name} cannot be installed")).join(name)
}

fn own_program(name: &str) -> PathBuf {
    lab::daemons::programs().unwrap().join(name)
}

fn is_placeholder(word: &str) -> bool {
    word.starts_with(|letter: char| letter.is_ascii_uppercase() || letter == '$')
}

/// The message of `program`, if it refuses a subcommand or an option of the example.
///
/// The program gets `--help`, so it parses its arguments but does nothing. The option is given twice,
/// because an example in a sentence may end with an option that takes the first as its value.
fn refusal(program: &Path, example: &Example) -> Option<String> {
    // What follows these words is the command line of another program.
    let is_own = |word: &&String| !["--", "kubectl"].contains(&word.as_str());
    let arguments = example.arguments.iter().take_while(is_own);
    let mut command = Command::new(program);
    command.args(arguments).args(["--help", "--help"]).env("KUBECONFIG", "/dev/null");
    let output = command.output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    let value = message.split(['\'', '"']).nth(1).unwrap_or_default();
    let refuses_placeholder = message.contains("invalid") && is_placeholder(value);
    let lacks_value = example.in_sentence && message.contains("a value is required");
    (!output.status.success() && !refuses_placeholder && !lacks_value).then_some(message)
}

#[test]
fn commands_of_other_programs_are_accepted() {
    let programs = [
        own_program("holdfast-lab"),
        own_program("replicator"),
        tool("kubectl"),
        tool("helm"),
        tool("restic"),
    ];
    let mut refused = Vec::new();
    for program in programs {
        let name = program.file_name().unwrap().to_str().unwrap();
        let mut commands = tidy::documented_commands(name);
        commands.retain(|(_, example)| example.arguments.first().is_some_and(|a| a != "holdfast"));
        assert!(!commands.is_empty(), "no document uses {name}");
        for (guide, example) in commands {
            if let Some(message) = refusal(&program, &example) {
                let arguments = example.arguments.join(" ");
                refused.push(format!("{}: {name} {arguments}\n{message}", guide.display()));
            }
        }
    }
    tidy::report(&refused);
}

#[test]
fn wrong_commands_of_other_programs_are_found() {
    for (program, markdown, accepted) in [
        (tool("kubectl"), "`kubectl -n shop exec pg-0 -- psql --wrong`", true),
        (tool("kubectl"), "`kubectl get pods --wrong`", false),
        (tool("kubectl"), "`kubectl wrong pods`", false),
        (own_program("holdfast-lab"), "`holdfast-lab up --nodes COUNT`", true),
        (own_program("holdfast-lab"), "`holdfast-lab up --wrong 3`", false),
    ] {
        let name = program.file_name().unwrap().to_str().unwrap();
        let example = tidy::examples_in(markdown, name).remove(0);
        assert_eq!(refusal(&program, &example).is_none(), accepted, "{markdown}");
    }
}

/// browser/site.js has the steps.
#[test]
#[ignore = "only in `make prove`"]
fn site_works_offline_on_a_desktop_and_a_phone() {
    let Some(modules) = e2e::installed("site", "browser", &[]) else { return };
    let site = Path::new(env!("CARGO_TARGET_TMPDIR")).join("site");
    assert!(Command::new(root().join("scripts/docs")).arg(&site).status().unwrap().success());
    let mut node = Command::new("node");
    node.arg(root().join("tests/e2e/browser/site.js")).arg(&site);
    node.env("NODE_PATH", modules);
    assert!(node.status().unwrap().success());
}
