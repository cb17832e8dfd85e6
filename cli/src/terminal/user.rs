//! Names the operator in the events that record a salvage, or a decision about an orphan.

/// The `--user` option.
#[derive(Clone, Debug, clap::Args)]
pub struct User {
    /// Your name, for the event that records this command [default: your login name].
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

impl User {
    pub fn name(self) -> String {
        self.user.unwrap_or_else(login)
    }
}

fn login() -> String {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let found = ["SUDO_USER", "USER", "USERNAME"].into_iter().find_map(variable);
    found.unwrap_or_else(|| "an operator".to_owned())
}
