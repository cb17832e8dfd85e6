//! A bucket as an object store.

use crate::error::{Error, Result};
use client::credentials::Cipher;
use core::time::Duration;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore};
use reqwest::StatusCode;
use reqwest::header::CONTENT_RANGE;
use std::collections::BTreeMap;

type Settings = BTreeMap<String, String>;

const REQUIRED: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const PASSED_ON: [(&str, AmazonS3ConfigKey); 5] = [
    ("AWS_ACCESS_KEY_ID", AmazonS3ConfigKey::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", AmazonS3ConfigKey::SecretAccessKey),
    ("AWS_SESSION_TOKEN", AmazonS3ConfigKey::Token),
    ("AWS_DEFAULT_REGION", AmazonS3ConfigKey::DefaultRegion),
    ("AWS_REGION", AmazonS3ConfigKey::Region),
];
/// The variable with which AWS's own tools are told to leave the checksum out.
pub const CHECKSUM_SETTING: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";

pub struct Address<'a> {
    /// `None` on AWS.
    endpoint: Option<String>,
    bucket: &'a str,
    prefix: &'a str,
}

impl<'a> Address<'a> {
    /// Parses `//BUCKET[/PREFIX]` or `http[s]://HOST/BUCKET[/PREFIX]`.
    pub fn parse(url: &'a str, settings: &Settings) -> Option<Self> {
        let (endpoint, path) = match url.split_once("//")? {
            ("", path) => (settings.get("AWS_ENDPOINT_URL").cloned(), path),
            (scheme @ ("http:" | "https:"), rest) => {
                let (host, path) = rest.split_once('/')?;
                (Some(format!("{scheme}//{host}")), path)
            }
            _ => return None,
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.is_empty() || !is_plain(path) || !endpoint.as_deref().is_none_or(is_url) {
            return None;
        }
        Some(Self { endpoint, bucket, prefix })
    }
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/[]".contains(c))
}

fn is_url(text: &str) -> bool {
    is_plain(text) && reqwest::Url::parse(text).is_ok_and(|url| url.has_host())
}

pub fn store(
    address: Address<'_>,
    settings: &Settings,
    timeout: Duration,
) -> Result<impl ObjectStore + use<>> {
    // An error means that there is a provider already.
    let _ = Cipher::of_this_processor().provider().install_default();
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client_options(settings, timeout)?)
        .with_http_connector(Connector)
        .with_disable_bulk_delete(true)
        .with_bucket_name(address.bucket);
    if let Some(endpoint) = address.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    for (name, key) in PASSED_ON {
        match settings.get(name).map(|value| value.trim()) {
            Some(value) if value.contains(char::is_control) => {
                return Err(Error::invalid(name, "it must be one line"));
            }
            Some(value) => builder = builder.with_config(key, value),
            None if REQUIRED.contains(&name) => {
                return Err(Error::invalid(
                    name,
                    "it is missing; set it in the target's Secret, in --s3-credentials or in the environment",
                ));
            }
            None => {}
        }
    }
    // With Object Lock, AWS refuses an upload without a checksum. The signature needs this hash anyway.
    if sends_checksum(settings)? {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let store = builder.build().map_err(|error| Error::invalid("target", error))?;
    Ok(PrefixStore::new(store, address.prefix.to_owned()))
}

fn sends_checksum(settings: &Settings) -> Result<bool> {
    let value = settings.get(CHECKSUM_SETTING).map(|value| value.trim().to_lowercase());
    match value.as_deref() {
        None | Some("when_supported") => Ok(true),
        Some("when_required") => Ok(false),
        Some(other) => Err(Error::invalid(
            CHECKSUM_SETTING,
            format!("{other:?} is not accepted; accepted: when_supported, when_required"),
        )),
    }
}

fn client_options(settings: &Settings, timeout: Duration) -> Result<ClientOptions> {
    let mut options = ClientOptions::new().with_allow_http(true).with_timeout(timeout);
    if let Some(pem) = settings.get("CA_CERTIFICATE") {
        let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
        if certificates.is_empty() {
            return Err(Error::invalid("CA_CERTIFICATE", "accepted: certificates in PEM"));
        }
        for certificate in certificates {
            options = options.with_root_certificate(certificate);
        }
    }
    Ok(options)
}

#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(PartialContent(client)))
    }
}

/// Corrects the status of `rclone serve s3`, which sends a range with 200 instead of 206
/// (findings/rclone-range-status.sh). `object_store` still compares the range with the one it asked for.
#[derive(Debug)]
struct PartialContent(HttpClient);

#[tonic::async_trait]
impl HttpService for PartialContent {
    async fn call(&self, request: HttpRequest) -> core::result::Result<HttpResponse, HttpError> {
        let mut response = self.0.execute(request).await?;
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}
