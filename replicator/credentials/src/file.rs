//! Credentials on disk. Next to the credentials `FILE` there may be:
//!
//! - `FILE.previous`, during a CA rotation: the credentials from the previous CA.
//! - `FILE.enrolment`, without Kubernetes: the CA's address and the secret for renewals.
//! - On a node, a [`mirror`] of each of these.

use crate::error::Error;
use crate::identity::TlsIdentity;
use crate::mirror::{self, Validator};
use crate::registrar::Token;
use crate::secret::with_suffix;
use std::path::{Path, PathBuf};

pub(crate) const PREVIOUS: &str = "previous";
pub(crate) const ENROLMENT: &str = "enrolment";

/// The contents of `FILE` and `FILE.previous`.
#[derive(PartialEq, Eq)]
pub(crate) struct Texts {
    current: String,
    previous: Option<String>,
}

impl Texts {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        // Read in the opposite order to `install`, so new credentials are never seen without the
        // previous ones.
        let current = read_pem(path)?;
        Ok(Self { current, previous: read_pem(&with_suffix(path, PREVIOUS)).ok() })
    }

    pub(crate) fn parse(&self) -> Result<TlsIdentity, Error> {
        let current = TlsIdentity::parse(&self.current)?;
        match self.previous.as_deref().map(TlsIdentity::parse) {
            Some(Ok(previous)) => current.with_previous_ca(&previous),
            _ => Ok(current),
        }
    }
}

fn is_pem(text: &str) -> bool {
    TlsIdentity::parse(text).is_ok()
}

fn read_pem(path: &Path) -> Result<String, Error> {
    mirror::read(path, is_pem).map_err(|source| Error::Read { path: path.to_owned(), source })
}

/// The files that may belong to the credentials at `path`, for [`mirror::scrub`].
#[must_use]
pub fn all(path: &Path) -> [(PathBuf, Validator); 3] {
    [
        (path.to_owned(), is_pem),
        (with_suffix(path, PREVIOUS), is_pem),
        (with_suffix(path, ENROLMENT), Token::is_valid),
    ]
}

/// Reads the credentials at `path`.
///
/// # Errors
/// [`Error::Read`], [`Error::Content`], [`Error::Use`].
pub fn read(path: &Path) -> Result<TlsIdentity, Error> {
    Texts::read(path)?.parse()
}

/// Writes the credentials `pem` to `path`. Existing credentials from another CA are kept in
/// `FILE.previous`.
///
/// # Errors
/// [`Error::Write`], or an error of [`TlsIdentity::parse`], in which case nothing is changed.
pub fn install(path: &Path, pem: &str) -> Result<(), Error> {
    let new = TlsIdentity::parse(pem)?;
    if let Ok(text) = read_pem(path)
        && TlsIdentity::parse(&text).is_ok_and(|old| old.ca() != new.ca())
    {
        mirror::write(&with_suffix(path, PREVIOUS), &text)?;
    }
    mirror::write(path, pem)
}
