//! The network service of a [`Registrar`]: TLS 1.3 with one line of JSON in each direction.
//!
//! A client of this service has no certificate yet, or an expired one. It verifies the server's
//! certificate and then authenticates with a secret.

use crate::ca::Terms;
use crate::error::Error;
use crate::handshake_limit::HandshakeLimit;
use crate::identity::provider;
use crate::registrar::{Registrar, SERVICE_NAME, Token};
use crate::secret::on_disk;
use core::time::Duration;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The default port.
pub const PORT: u16 = 7422;
/// The maximum length of a line in bytes.
const MAX_LINE: u64 = 16 << 10;
/// The time limit for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
pub(crate) struct CaRequest {
    pub secret: String,
    /// The secret of a join token, in the first request only.
    pub token: Option<String>,
    /// The signing request (PKCS #10, in PEM). Without it, the answer is the CA's fingerprint.
    pub request: Option<String>,
}

/// The requested text, or the reason for the refusal.
type CaResponse = Result<String, String>;

/// Serves requests forever.
///
/// # Errors
/// Fails at once if the registrar's files are missing or invalid.
pub async fn serve(registrar: Registrar, listener: TcpListener) -> Result<(), Error> {
    let (key, own) = registrar.service()?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| Error::Content("no key".into()))?;
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![certificate(&own)?], key)?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let mut handshakes = HandshakeLimit::default();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let exchange = timeout(
                    CONNECTION_TIMEOUT,
                    exchange(registrar.clone(), acceptor.clone(), stream),
                );
                // A client that gets no answer retries.
                handshakes.spawn(async { drop(exchange.await) });
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn exchange(
    registrar: Registrar,
    acceptor: TlsAcceptor,
    stream: TcpStream,
) -> io::Result<()> {
    let address = stream.peer_addr()?;
    let mut stream = acceptor.accept(stream).await?;
    let message = receive(&mut stream).await?;
    let answered = on_disk(registrar.directory(), move |at| answer(&Registrar::at(at), &message));
    let answered: CaResponse = answered.await.map_err(|error| {
        tracing::warn!(%address, %error, "refused a request");
        match error {
            Error::Refused(reason) => reason,
            _ => "internal error; see the log of `holdfast ca serve`".to_owned(),
        }
    });
    send(&mut stream, &answered).await
}

fn answer(registrar: &Registrar, message: &CaRequest) -> Result<String, Error> {
    let grant = registrar.admit(&message.secret, message.token.as_deref())?;
    let ca = registrar.ca()?;
    let terms = Terms { name: grant.name, lifetime: None };
    match &message.request {
        Some(request) => {
            ca.sign_with(registrar.settings()?.cluster, grant.subject, request, &terms)
        }
        None => Ok(ca.fingerprint().to_owned()),
    }
}

/// Sends `message` to the service that `token` names.
pub(crate) async fn call(token: &Token, message: &CaRequest) -> Result<String, Error> {
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate(&token.service)?)?;
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(trusted)
        .with_no_client_auth();
    let asking = async {
        let name = ServerName::try_from(SERVICE_NAME).map_err(io::Error::other)?;
        let stream = TcpStream::connect(token.address).await?;
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        send(&mut stream, message).await?;
        receive::<CaResponse>(&mut stream).await
    };
    let answered =
        timeout(CONNECTION_TIMEOUT, asking).await.unwrap_or_else(|late| Err(late.into()));
    let explain =
        |error| format!("{}: {error}; is `holdfast ca serve` running there?", token.address);
    answered.map_err(|error| Error::Unreachable(explain(error).into()))?.map_err(Error::Refused)
}

fn certificate(pem: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| Error::Content("no certificate".into()))
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), what: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(what)? + "\n";
    stream.write_all(line.as_bytes()).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(MAX_LINE)).read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}
