//! Joining a cluster without Kubernetes, and renewing certificates afterwards.
//!
//! A join token has been copied between machines, so it works only once. It is exchanged for an
//! enrolment secret that is generated on the joining machine and authenticates all later
//! certificate requests.

use crate::error::Error;
use crate::file::{self, ENROLMENT};
use crate::registrar::{Registrar, Token};
use crate::renewal::{self, Issuer};
use crate::secret::{self, on_disk, with_suffix};
use crate::service::{CaRequest, call};
use crate::shared::Credentials;
use crate::subject::Subject;
use core::time::Duration;
use std::path::{Path, PathBuf};

/// How often to check whether manually installed credentials have been enrolled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The file with the enrolment secret. It is read for each request, because an administrator may
/// join again while the process runs.
struct Enrolment(PathBuf);

impl Enrolment {
    fn of(credentials: &Path) -> Self {
        Self(with_suffix(credentials, ENROLMENT))
    }

    async fn read(&self) -> Result<Token, Error> {
        on_disk(&self.0, Token::read).await
    }

    async fn call(&self, request: Option<String>) -> Result<String, Error> {
        let own = self.read().await?;
        call(&own, &CaRequest { secret: own.secret.clone(), token: None, request }).await
    }
}

impl Issuer for Enrolment {
    async fn ca(&self) -> Result<Option<String>, Error> {
        self.call(None).await.map(Some)
    }

    async fn sign(&self, request: &str) -> Result<String, Error> {
        self.call(Some(request.to_owned())).await
    }
}

/// Redeems `token` and writes credentials to `path`. If it is interrupted, it can be repeated with
/// the same arguments.
///
/// # Errors
/// [`Error::Refused`], [`Error::Unreachable`], [`Error::Write`]. A refused token leaves an earlier
/// enrolment unchanged.
pub async fn join(token: &Token, path: &Path) -> Result<(), Error> {
    // The seed must be durable before the token is spent on the secret derived from it.
    let pending = with_suffix(path, "joining");
    let seed = secret::read(&pending).or_else(|_| secret::random())?;
    secret::write(&pending, &seed)?;
    let secret = secret::digest((seed + &token.secret).as_bytes());
    let message = CaRequest { secret, token: Some(token.secret.clone()), request: None };
    call(token, &message).await?;
    Token { secret: message.secret, ..token.clone() }.write(&Enrolment::of(path).0)?;
    refresh(path).await?;
    secret::remove(&pending)
}

/// As [`join`], for a caller with direct access to the registrar's directory.
///
/// # Errors
/// The errors of reading and writing the files.
pub fn join_locally(registrar: &Registrar, subject: Subject, path: &Path) -> Result<(), Error> {
    let own = registrar.member(subject)?;
    own.write(&Enrolment::of(path).0)?;
    file::install(path, &registrar.ca()?.issue(own.cluster, subject)?)
}

/// Whether the credentials at `path` were obtained with a join token.
#[must_use]
pub fn is_enrolled(path: &Path) -> bool {
    Enrolment::of(path).0.exists()
}

/// Renews the credentials at `path` if they are due.
///
/// # Errors
/// As [`renewal::refresh`]; [`Error::Read`] if they were not obtained with a join token.
pub async fn refresh(path: &Path) -> Result<(), Error> {
    let enrolment = Enrolment::of(path);
    let own = enrolment.read().await?;
    renewal::refresh(&enrolment, path, own.cluster, own.subject).await.map(drop)
}

/// Waits until the file that `credentials` follow is enrolled, then renews it forever.
pub async fn renew_forever(credentials: Credentials) {
    let Some(path) = credentials.path() else { return };
    let Some(own) = credentials.current() else { return };
    let enrolment = Enrolment::of(path);
    while let Err(Error::Read { .. }) = enrolment.read().await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    renewal::renew_forever(&enrolment, path, own.cluster, own.subject).await;
}
