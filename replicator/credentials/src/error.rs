//! The errors of this crate. No message contains a key or a token.

use std::path::PathBuf;
use thiserror::Error;

/// Why credentials could not be loaded, issued or renewed.
#[derive(Debug, Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("credentials {}: {source}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The PEM text is malformed or incomplete.
    #[error(
        "invalid credentials: {0}; expected PEM with a key, its certificate and the trusted CAs"
    )]
    Content(String),
    /// rustls rejects the key or a certificate.
    #[error("the credentials cannot be used: {0}")]
    Use(#[from] rustls::Error),
    /// A key or certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// A file cannot be written or removed.
    #[error("writing {}: {source}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// A token or one of the CA's files cannot be parsed.
    #[error("{} is damaged or of the wrong type (line {line}); expected a file written by `holdfast cluster`", path.display())]
    Damaged {
        path: PathBuf,
        /// The line of the parse error, counted from 1.
        line: usize,
    },
    /// The CA does not answer.
    #[error("cannot reach the cluster's CA: {0}")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A newly signed certificate is not valid at the local time.
    #[error(
        "the new certificate is not valid at this machine's time; set the clock to within one day of the CA's"
    )]
    Clock,
    /// The CA rejected the request.
    #[error("the cluster's CA refused the request: {0}")]
    Refused(String),
}
