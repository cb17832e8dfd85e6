//! Runs kubectl, so that Kubernetes is reached with the administrator's own configuration and
//! authentication plugins.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// Timeout of [`Kubectl::query_list`].
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// A kubectl program with the options that select the cluster.
///
/// Every method fails with kubectl's error output if kubectl exits with an error.
#[derive(Clone, Debug)]
pub struct Kubectl {
    program: PathBuf,
    options: Vec<String>,
    /// Holdfast's namespace, once it has been found.
    pub own_namespace: OnceLock<String>,
}

impl Kubectl {
    /// `options` are put before the arguments of every invocation.
    pub fn new(program: &Path, options: Vec<String>) -> Self {
        Self { program: program.to_owned(), options, own_namespace: OnceLock::new() }
    }

    /// A command that has not been started, for callers that need to control its streams.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.options).args(arguments);
        command
    }

    /// The error context for a kubectl that cannot be started.
    pub fn cannot_start(&self) -> String {
        format!("cannot run {}, which is needed to reach Kubernetes", self.program.display())
    }

    /// Blocks until kubectl exits, and returns its standard output.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        self.run_with(arguments, "")
    }

    /// Like [`Self::run`], with `input` on standard input.
    pub fn run_with(&self, arguments: &[&str], input: &str) -> Result<String> {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| self.cannot_start())?;
        child.stdin.take().context("no standard input")?.write_all(input.as_bytes())?;
        stdout_of(arguments, &child.wait_with_output()?)
    }

    /// Gets one object, or `None` if it does not exist.
    pub fn find(&self, arguments: &[&str]) -> Result<Option<Value>> {
        let all = [&["get", "--ignore-not-found", "-o", "json"][..], arguments].concat();
        let text = self.run(&all)?;
        if text.trim().is_empty() { Ok(None) } else { Ok(Some(serde_json::from_str(&text)?)) }
    }

    /// Gets a list of objects.
    pub fn list(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        items(&self.run(&[&["get", "-o", "json"][..], arguments].concat())?)
    }

    /// Like [`Self::run`], but kills kubectl after `timeout` or when the future is dropped.
    /// kubectl's own timeout does not cover a hung kubelet.
    pub async fn query(&self, arguments: &[&str], timeout: Duration) -> Result<String> {
        self.query_with(arguments, "", timeout).await
    }

    /// Like [`Self::query`], with a short `input` on standard input.
    pub async fn query_with(
        &self,
        arguments: &[&str],
        input: &str,
        timeout: Duration,
    ) -> Result<String> {
        let mut command = tokio::process::Command::from(self.command(arguments));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let running = async {
            let mut child = command.kill_on_drop(true).spawn()?;
            if let Some(mut stdin) = child.stdin.take() {
                // If kubectl has exited early, its error output says why.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
            child.wait_with_output().await
        };
        let late = || format!("kubectl {}: timed out after {timeout:?}", arguments.join(" "));
        let output = tokio::time::timeout(timeout, running).await.ok().with_context(late)?;
        stdout_of(arguments, &output.with_context(|| self.cannot_start())?)
    }

    /// Like [`Self::list`], using [`Self::query`].
    pub async fn query_list(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        items(&self.query(&[&["get", "-o", "json"][..], arguments].concat(), LIST_TIMEOUT).await?)
    }
}

fn stdout_of(arguments: &[&str], output: &Output) -> Result<String> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "kubectl {}: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn items(text: &str) -> Result<Vec<Value>> {
    let mut list: Value = serde_json::from_str(text)?;
    match list["items"].take() {
        Value::Array(items) => Ok(items),
        _ => Ok(Vec::new()),
    }
}
