//! Reads the cause out of a failed request.

use super::s3::CHECKSUM_SETTING;
use crate::error::{Error, sources};
use object_store::RetryError;
use reqwest::StatusCode;
use std::io;

/// The final answer of an S3 server to a request that has failed.
struct Answer<'a> {
    status: StatusCode,
    /// XML. The answer to a HEAD request has none.
    body: &'a str,
}

impl<'a> Answer<'a> {
    fn of(error: &'a Error) -> Option<Self> {
        let Error::Target { error, .. } = error else { return None };
        let failure = sources(&**error).find_map(|source| source.downcast_ref::<RetryError>())?;
        Some(Self { status: failure.status()?, body: failure.body().unwrap_or_default() })
    }

    fn element(&self, name: &str) -> Option<&'a str> {
        let (_, rest) = self.body.split_once(&format!("<{name}>"))?;
        rest.split('<').next()
    }

    /// The setting that makes the server refuse the request, and what is wrong with it.
    fn wrong_setting(&self) -> Option<Error> {
        let (field, reason) = match self.element("Code")? {
            "NoSuchBucket" => {
                ("target", "the bucket does not exist; create it, or correct its name")
            }
            "InvalidAccessKeyId" => ("AWS_ACCESS_KEY_ID", "the server does not know it"),
            "SignatureDoesNotMatch" => {
                ("AWS_SECRET_ACCESS_KEY", "it does not belong to the access key")
            }
            "ExpiredToken" | "InvalidToken" | "InvalidTokenId" => {
                ("AWS_SESSION_TOKEN", "it is wrong, or has expired")
            }
            "RequestTimeTooSkewed" => {
                ("clock", "it differs too much from that of the S3 server; synchronize both")
            }
            "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" => {
                return Some(wrong_region(self.element("Region")));
            }
            "NotImplemented" | "InvalidArgument" if self.body.contains("x-amz-checksum") => (
                CHECKSUM_SETTING,
                "the server does not accept checksums; set it to when_required, beside the credentials",
            ),
            _ => return None,
        };
        Some(Error::invalid(field, reason))
    }
}

fn wrong_region(right: Option<&str>) -> Error {
    let reason = match right {
        Some(region) => format!("it is not the region of the bucket; set it to {region:?}"),
        None => "it is not the region of the bucket; the default is us-east-1".to_owned(),
    };
    Error::invalid("AWS_REGION", reason)
}

/// Whether the server knows the credentials, but a policy or a retention rule forbids the request.
pub fn is_refusal(error: &Error) -> bool {
    if let Some(answer) = Answer::of(error) {
        let is_forbidden =
            matches!(answer.status, StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED);
        let code = answer.element("Code").unwrap_or_default();
        let has_other_cause = code == "QuotaExceeded" || answer.wrong_setting().is_some();
        return (is_forbidden || code.starts_with("ObjectLocked")) && !has_other_cause;
    }
    matches!(error, Error::Target { error, .. }
        if matches!(**error, object_store::Error::PermissionDenied { .. }))
}

/// Whether a read has failed in the way that a bad disk below the target causes.
pub fn is_read_fault(error: &Error) -> bool {
    const EIO: i32 = 5;
    if let Some(answer) = Answer::of(error) {
        return answer.status == StatusCode::INTERNAL_SERVER_ERROR;
    }
    let Error::Target { error, .. } = error else { return false };
    let mut causes = sources(&**error).filter_map(|source| source.downcast_ref::<io::Error>());
    causes.any(|cause| cause.raw_os_error() == Some(EIO))
}

/// Replaces the failure of a first request with [`Error::Invalid`] if a setting has caused it.
pub fn name_wrong_setting(error: Error) -> Error {
    if let Some(named) = Answer::of(&error).and_then(|answer| answer.wrong_setting()) {
        return named;
    }
    if is_refusal(&error) {
        return Error::invalid(
            "target",
            "access is denied; check the bucket's name and the credentials",
        );
    }
    // These two have no type that `object_store` exports.
    let text = error.to_string();
    if text.contains("incorrectly configured region") {
        return wrong_region(None);
    }
    if text.contains("UnknownIssuer") {
        return Error::invalid(
            "CA_CERTIFICATE",
            "the server's certificate is from an unknown CA; add that CA to the target's Secret, or pass --ca-file",
        );
    }
    error
}
