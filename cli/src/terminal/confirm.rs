//! The `--dry-run` and `--yes` options of the commands that cannot be undone, and their one question.

use anyhow::{Result, ensure};
use std::io::{self, Write as _};

const NOT_CONFIRMED: &str = "not confirmed, so nothing was changed; answer \"yes\" or pass --yes";

/// Options of a command that shows what it will do and then asks once.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Confirmation {
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

impl Confirmation {
    /// Whether to go ahead: `false` for a dry run. Asks `question` on standard error unless `--yes`
    /// was given.
    ///
    /// # Errors
    /// If the user does not answer "yes", or cannot be asked.
    pub fn ask(self, question: &str) -> Result<bool> {
        if self.dry_run {
            eprintln!("Dry run: nothing was changed.");
            return Ok(false);
        }
        if !self.yes {
            write!(io::stderr(), "{question} Type \"yes\" to continue: ")?;
            let mut answer = String::new();
            io::stdin().read_line(&mut answer)?;
            ensure!(answer.trim() == "yes", NOT_CONFIRMED);
        }
        Ok(true)
    }
}
