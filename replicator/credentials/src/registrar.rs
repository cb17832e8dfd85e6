//! The CA of a cluster without Kubernetes, stored in a directory:
//!
//! ```text
//! settings.json      the cluster, the service's address, the lifetime of certificates
//! ca.pem             the CA's key and certificate; may be replaced at any time
//! service.pem        the service's key and certificate; tokens contain the certificate
//! tokens/DIGEST      an unused join token, named by the SHA-256 of its secret
//! members/DIGEST     an enrolled member, named by the SHA-256 of the secret that it generated
//! ```
//!
//! Joining is a single `rename` from `tokens` to `members`, so only one of several clients with the
//! same token succeeds. Nothing is cached, so CLI commands can change the directory while the
//! service runs.

use crate::ca::CertificateAuthority;
use crate::error::Error;
use crate::mirror;
use crate::secret::{self, digest, read_json, write_json};
use crate::subject::Subject;
use core::net::SocketAddr;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use types::ClusterId;

const SETTINGS: &str = "settings.json";
const CA: &str = "ca.pem";
const SERVICE: &str = "service.pem";
const TOKENS: &str = "tokens";
const MEMBERS: &str = "members";
/// The name in the service's certificate.
pub(crate) const SERVICE_NAME: &str = "ca.holdfast.internal";

/// The settings of a CA, chosen when it is created.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub cluster: ClusterId,
    /// Where nodes reach the CA's service.
    pub address: SocketAddr,
    /// How long issued certificates are valid.
    pub lifetime_seconds: u64,
}

/// A join token or an enrolment: what a client needs to get certificates for one subject. It does
/// not implement `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    pub cluster: ClusterId,
    pub subject: Subject,
    pub(crate) address: SocketAddr,
    /// The service's certificate, in PEM. The secret is sent to no other server.
    pub(crate) service: String,
    pub(crate) secret: String,
}

impl Token {
    /// Reads a token from a file.
    ///
    /// # Errors
    /// [`Error::Read`], [`Error::Damaged`].
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = mirror::read(path, Self::is_valid);
        secret::parse_json(path, &text.map_err(|source| Error::Read { path: path.into(), source })?)
    }

    pub(crate) fn is_valid(text: &str) -> bool {
        serde_json::from_str::<Self>(text).is_ok()
    }

    /// Writes the token to a file that only its owner can read.
    ///
    /// # Errors
    /// [`Error::Write`].
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        mirror::write(path, &secret::format_json(path, self)?)
    }
}

/// A file of `tokens` or `members`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    pub subject: Subject,
    /// See [`crate::Terms::name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    join_before: SystemTime,
}

/// A CA's directory, with its join tokens and enrolled members.
#[derive(Clone, Debug)]
pub struct Registrar(PathBuf);

/// # Errors
/// [`Error::Read`], [`Error::Damaged`] and [`Error::Write`] name the file.
impl Registrar {
    /// Refers to `directory` without accessing it.
    #[must_use]
    pub fn at(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    /// Creates any missing files and stores `settings`. Existing keys are kept.
    pub fn init(&self, settings: &Settings) -> Result<(), Error> {
        for name in [TOKENS, MEMBERS] {
            let path = self.0.join(name);
            secret::sync_parent(
                &path,
                DirBuilder::new().recursive(true).mode(0o700).create(&path),
            )?;
        }
        if !self.0.join(SERVICE).exists() {
            let generated = rcgen::generate_simple_self_signed([SERVICE_NAME.to_owned()])?;
            secret::write(
                &self.0.join(SERVICE),
                &(generated.signing_key.serialize_pem() + &generated.cert.pem()),
            )?;
        }
        write_json(&self.0.join(SETTINGS), settings)?;
        if !self.0.join(CA).exists() {
            self.rotate()?;
        }
        Ok(())
    }

    /// Reads the stored settings.
    pub fn settings(&self) -> Result<Settings, Error> {
        read_json(&self.0.join(SETTINGS))
    }

    /// Loads the current CA.
    pub fn ca(&self) -> Result<CertificateAuthority, Error> {
        let lifetime = Duration::from_secs(self.settings()?.lifetime_seconds);
        Ok(CertificateAuthority::from_pem(&secret::read(&self.0.join(CA))?)?
            .with_lifetime(lifetime))
    }

    /// Replaces the CA with a new one and returns its fingerprint. The previous key is not needed.
    pub fn rotate(&self) -> Result<String, Error> {
        let ca = CertificateAuthority::new(self.settings()?.cluster)?;
        secret::write(&self.0.join(CA), &ca.to_pem())?;
        Ok(ca.fingerprint().to_owned())
    }

    /// Creates a join token for `subject` that can be used once within `valid`.
    pub fn token(&self, subject: Subject, valid: Duration) -> Result<Token, Error> {
        self.named_token(subject, None, valid)
    }

    /// Like [`Self::token`], for certificates that carry `name`.
    pub fn named_token(
        &self,
        subject: Subject,
        name: Option<String>,
        valid: Duration,
    ) -> Result<Token, Error> {
        self.enter(TOKENS, subject, name, valid)
    }

    /// Enrols `subject` directly, without a join token.
    pub(crate) fn member(&self, subject: Subject) -> Result<Token, Error> {
        self.enter(MEMBERS, subject, None, Duration::ZERO)
    }

    fn enter(
        &self,
        kind: &str,
        subject: Subject,
        name: Option<String>,
        valid: Duration,
    ) -> Result<Token, Error> {
        let Settings { cluster, address, .. } = self.settings()?;
        let secret = secret::random()?;
        let service = self.service()?.1;
        let grant = Grant { subject, name, join_before: SystemTime::now() + valid };
        write_json(&self.entry(kind, &secret), &grant)?;
        Ok(Token { cluster, subject, address, service, secret })
    }

    /// Deletes all tokens and enrolments of `subject` and returns their number. The subject needs a
    /// new token to get another certificate.
    pub fn revoke(&self, subject: Subject) -> Result<usize, Error> {
        let mut revoked = 0;
        // Tokens first, so that a token that is redeemed meanwhile is found among the members.
        for directory in [TOKENS, MEMBERS].map(|name| self.0.join(name)) {
            let explain = |source| Error::Read { path: directory.clone(), source };
            for entry in fs::read_dir(&directory).map_err(explain)? {
                let path = entry.map_err(explain)?.path();
                if path.extension().is_none()
                    && grant(&path)?.is_some_and(|grant| grant.subject == subject)
                {
                    secret::remove(&path)?;
                    revoked += 1;
                }
            }
        }
        Ok(revoked)
    }

    /// Returns the grant that is enrolled with `secret`. An unknown secret is enrolled by
    /// redeeming `token`, if that is unused.
    pub(crate) fn admit(&self, secret: &str, token: Option<&str>) -> Result<Grant, Error> {
        let member = self.entry(MEMBERS, secret);
        if let Some(grant) = grant(&member)? {
            return Ok(grant);
        }
        let refuse = |why| {
            Error::Refused(format!("{why}: create a new token with `holdfast cluster token`"))
        };
        let token = self
            .entry(TOKENS, token.ok_or_else(|| refuse("this enrolment is revoked or unknown"))?);
        let used = || refuse("this token is used or unknown");
        let grant = grant(&token)?.ok_or_else(used)?;
        if grant.join_before <= SystemTime::now() {
            return Err(refuse("this token has expired"));
        }
        match fs::rename(&token, &member) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(used()),
            // The rename must be durable in both directories before anything is signed.
            renamed => {
                secret::sync_parent(&member, renamed)?;
                secret::sync_parent(&token, Ok(()))?;
            }
        }
        tracing::info!(subject = %grant.subject, "join token redeemed");
        Ok(grant)
    }

    /// The key and the certificate of the service, in PEM.
    pub(crate) fn service(&self) -> Result<(String, String), Error> {
        let path = self.0.join(SERVICE);
        let mut key = secret::read(&path)?;
        let at = key.find("-----BEGIN CERTIFICATE-----").ok_or(Error::Damaged { path, line: 1 })?;
        let certificate = key.split_off(at);
        Ok((key, certificate))
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    /// The secret is hashed, so no input from a client can name a path outside the directory.
    fn entry(&self, kind: &str, secret: &str) -> PathBuf {
        self.0.join(kind).join(digest(secret.as_bytes()))
    }
}

fn grant(path: &Path) -> Result<Option<Grant>, Error> {
    match read_json(path) {
        Err(Error::Read { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}
