//! Runs external programs. Success returns their output; an error includes the command line and the
//! end of their standard error.

use anyhow::{Context as _, Result, bail};
use std::ffi::OsStr;
use std::io::Write as _;
use std::iter;
use std::process::{Command, Output, Stdio};

/// Sets `PR_SET_PDEATHSIG` (prctl(2)) without unsafe code. No signal is sent if the parent died
/// before that, so the shell runs the command only if its parent pid still equals the next
/// argument.
const WRAPPER: [&str; 6] =
    ["setpriv", "--pdeathsig", "KILL", "sh", "-c", r#"[ "$PPID" = "$0" ] && exec "$@""#];

/// Runs `program` with `args` and returns its standard output.
///
/// # Errors
/// If it cannot be started or exits with a failure status.
pub fn run<A: AsRef<OsStr>>(program: &str, args: &[A]) -> Result<String> {
    finish(command(program, args).stdin(Stdio::null()))
}

/// Like [`run`], but passes standard error through, for commands that take minutes.
///
/// # Errors
/// As [`run`].
pub fn run_verbose<A: AsRef<OsStr>>(program: &str, args: &[A]) -> Result<String> {
    finish(command(program, args).stdin(Stdio::null()).stderr(Stdio::inherit()))
}

/// Like [`run`] with `input` on standard input.
///
/// # Errors
/// As [`run`].
pub fn run_with_input<A: AsRef<OsStr>>(program: &str, args: &[A], input: &str) -> Result<String> {
    let mut command = command(program, args);
    let what = describe(&command);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {what}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).with_context(|| format!("writing to {what}"))?;
    }
    output(&what, child.wait_with_output().with_context(|| format!("waiting for {what}"))?)
}

/// Runs a tokio command to completion. The process is killed if the future is dropped.
///
/// # Errors
/// As [`run`].
pub async fn run_async(mut command: tokio::process::Command) -> Result<String> {
    let what = describe(command.as_std());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let result = command.output().await.with_context(|| format!("cannot start {what}"))?;
    output(&what, result)
}

/// Builds a command that is killed when the calling thread exits. A killed `holdfast-lab` therefore
/// cannot create resources after `down` has searched for them.
fn command<A: AsRef<OsStr>>(program: &str, args: &[A]) -> Command {
    let mut command = Command::new(WRAPPER[0]);
    command.args(&WRAPPER[1..]).arg(std::process::id().to_string()).arg(program).args(args);
    command
}

fn finish(command: &mut Command) -> Result<String> {
    let what = describe(command);
    let result = command.output().with_context(|| format!("cannot start {what}"))?;
    output(&what, result)
}

fn describe(command: &Command) -> String {
    let args: Vec<_> = iter::once(command.get_program())
        .chain(command.get_args())
        .map(OsStr::to_string_lossy)
        .collect();
    let own = if args.starts_with(&WRAPPER.map(Into::into)) { WRAPPER.len() + 1 } else { 0 };
    format!("`{}`", args[own..].join(" "))
}

fn output(what: &str, result: Output) -> Result<String> {
    if !result.status.success() {
        let stderr = String::from_utf8_lossy(&result.stderr);
        let tail: Vec<&str> = stderr.trim().lines().rev().take(5).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        bail!("{what} ended with {}: {}", result.status, tail.join(" / "));
    }
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::process::wait_until;
    use std::os::unix::process::ExitStatusExt as _;
    use std::time::Duration;

    #[test]
    fn error_includes_command_line_and_stderr() {
        let error = run("sh", &["-c", "echo disk full >&2; exit 3"]).unwrap_err().to_string();
        assert!(error.contains("exit 3") && error.contains("disk full"), "{error}");
        assert!(error.starts_with("`sh -c echo"), "{error}");
        assert_eq!(run_with_input("cat", &["-"], "words").unwrap(), "words");
    }

    #[test]
    fn command_is_killed_when_calling_thread_exits() {
        let begun = std::thread::spawn(|| {
            let child = command("sleep", &["1000"]).spawn().unwrap();
            let name = format!("/proc/{}/comm", child.id());
            let runs = || std::fs::read_to_string(&name).unwrap() == "sleep\n";
            assert!(wait_until(Duration::from_secs(120), runs));
            child
        });
        let ended = begun.join().unwrap().wait().unwrap();
        assert_eq!(ended.signal(), Some(9));
    }
}
