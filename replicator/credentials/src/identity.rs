//! The certificate that a process presents and the CAs that it trusts.
//!
//! During a CA rotation a process has two certificates and trusts both CAs. Each side of a
//! handshake lists the CAs that it trusts (RFC 8446, 4.2.4), and receives the newer certificate if
//! its CA is listed. Nodes can therefore rotate in any order.

use crate::ca::{NAME_ATTRIBUTE, SKEW, fingerprint};
use crate::ciphers::Cipher;
use crate::error::Error;
use crate::subject::{Subject, server_name};
use core::ops::Range;
use core::time::Duration;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, UnbufferedClientConnection, WebPkiServerVerifier,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, ResolvesServerCert, UnbufferedServerConnection, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme,
};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use types::{ClusterId, NodeId};
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate, parse_x509_certificate};

/// A certificate is renewed after 1/`RENEWALS` of its lifetime. The CA may be unavailable for the
/// rest of it.
const RENEWALS: u32 = 7;

/// An immutable snapshot of a process's certificates and trusted CAs, with the TLS configurations
/// built from them.
#[derive(Clone, Debug)]
pub struct TlsIdentity {
    pub cluster: ClusterId,
    pub subject: Subject,
    /// See [`crate::Terms::name`].
    pub name: Option<String>,
    own_certificates: Arc<CertificateSet>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
}

/// What the verified certificate of another process says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub subject: Subject,
    /// See [`crate::Terms::name`].
    pub name: Option<String>,
    pub expires_at: SystemTime,
}

/// One certificate with its key and its CA.
#[derive(Clone, Debug)]
struct Certificate {
    key: Arc<CertifiedKey>,
    name: Option<String>,
    /// The name of its CA, in DER.
    issuer: Vec<u8>,
    ca: String,
    trusted: RootCertStore,
    valid: Range<SystemTime>,
    ca_valid: Range<SystemTime>,
}

#[derive(Debug)]
struct CertificateSet {
    current: Certificate,
    previous: Option<Certificate>,
}

fn refuse(what: impl ToString) -> Error {
    Error::Content(what.to_string())
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Cipher::of_this_processor().provider().into()
}

impl TlsIdentity {
    /// Parses PEM with a key, its certificate and the trusted CAs, starting with the issuing CA. An
    /// expired certificate is accepted.
    ///
    /// # Errors
    /// [`Error::Content`], [`Error::Use`].
    pub fn parse(pem: &str) -> Result<Self, Error> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| refuse("no key"))?;
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let certificates = certificates.map_err(|_| refuse("a damaged certificate"))?;
        let (own, cas) = certificates.split_first().ok_or_else(|| refuse("no certificate"))?;
        let (_, fields) = parse_x509_certificate(own).map_err(refuse)?;
        let (cluster, subject) =
            named(&fields).ok_or_else(|| refuse("the certificate has no Holdfast subject name"))?;
        let mut trusted = RootCertStore::empty();
        for ca in cas {
            trusted.add(ca.clone())?;
        }
        let ca = cas.first().ok_or_else(|| refuse("no CA"))?;
        let current = Certificate {
            key: Arc::new(CertifiedKey::from_der(vec![own.clone()], key, &provider())?),
            name: name_in(&fields),
            issuer: fields.issuer().as_raw().to_vec(),
            ca: fingerprint(ca),
            trusted,
            valid: validity(&fields),
            ca_valid: validity(&parse_x509_certificate(ca).map_err(refuse)?.1),
        };
        Self::of(cluster, subject, CertificateSet { current, previous: None })
    }

    fn of(
        cluster: ClusterId,
        subject: Subject,
        own_certificates: CertificateSet,
    ) -> Result<Self, Error> {
        let mut trusted = own_certificates.current.trusted.clone();
        trusted.extend(
            own_certificates.previous.iter().flat_map(|previous| previous.trusted.roots.clone()),
        );
        let own_certificates = Arc::new(own_certificates);
        let trusted = Arc::new(trusted);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), provider());
        let client_verifier = clients.build().map_err(refuse)?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&client_verifier))
            .with_cert_resolver(own_certificates.clone());
        Cipher::of_this_processor().apply_to(&mut server);
        // Disable session resumption, so that a removed node cannot come back through an old
        // session.
        server.send_tls13_tickets = 0;
        let cas = trusted.subjects();
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted, provider())
            .build()
            .map_err(refuse)?;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Hinting { verifier, cas }))
            .with_client_cert_resolver(own_certificates.clone());
        client.resumption = Resumption::disabled();
        Ok(Self {
            cluster,
            subject,
            name: own_certificates.current.name.clone(),
            own_certificates,
            client_verifier,
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }

    /// Returns this identity together with the certificate that `before` has from another CA,
    /// unless that one has expired.
    ///
    /// # Errors
    /// [`Error::Use`].
    pub fn with_previous_ca(&self, before: &Self) -> Result<Self, Error> {
        let CertificateSet { current, previous } = &*before.own_certificates;
        let is_same_subject = before.cluster == self.cluster && before.subject == self.subject;
        let is_usable = |certificate: &&Certificate| {
            is_same_subject
                && certificate.ca != self.ca()
                && SystemTime::now() < certificate.valid.end
        };
        let mut newest_first = [current].into_iter().chain(previous);
        self.with_previous(newest_first.find(is_usable).cloned())
    }

    /// Returns this identity without the previous CA.
    ///
    /// # Errors
    /// [`Error::Use`].
    pub fn without_previous_ca(&self) -> Result<Self, Error> {
        self.with_previous(None)
    }

    fn with_previous(&self, previous: Option<Certificate>) -> Result<Self, Error> {
        let current = self.own_certificates.current.clone();
        Self::of(self.cluster, self.subject, CertificateSet { current, previous })
    }

    /// The fingerprint of the current CA.
    #[must_use]
    pub fn ca(&self) -> &str {
        &self.own_certificates.current.ca
    }

    /// The latest time until which a previous CA is trusted, if there is one.
    #[must_use]
    pub fn previous_ca_expires_at(&self) -> Option<SystemTime> {
        self.own_certificates.previous.as_ref().map(|previous| previous.valid.end)
    }

    /// When the current certificate expires.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.own_certificates.current.valid.end
    }

    /// The validity period of the certificate, which starts one day before it was issued.
    #[must_use]
    pub fn validity(&self) -> Range<SystemTime> {
        self.own_certificates.current.valid.clone()
    }

    /// The validity period of the CA's certificate.
    #[must_use]
    pub fn ca_validity(&self) -> Range<SystemTime> {
        self.own_certificates.current.ca_valid.clone()
    }

    fn issued(&self) -> SystemTime {
        self.own_certificates.current.valid.start + SKEW
    }

    /// The time between two renewals.
    #[must_use]
    pub fn renewal_interval(&self) -> Duration {
        self.expires_at().duration_since(self.issued()).unwrap_or_default() / RENEWALS
    }

    pub(crate) fn is_valid(&self, now: SystemTime) -> bool {
        self.validity().contains(&now)
    }

    /// Whether the certificate should be renewed: it is old enough, or it was issued by a clock
    /// that was days ahead.
    #[must_use]
    pub fn is_due(&self, now: SystemTime) -> bool {
        let valid_from = self.own_certificates.current.valid.start;
        let renew_at = self.issued() + self.renewal_interval();
        now < valid_from || now >= renew_at
    }

    /// A sans-I/O client connection that accepts only `node` as its peer.
    ///
    /// # Errors
    /// The errors of rustls.
    pub fn client_connection(
        &self,
        node: NodeId,
    ) -> Result<UnbufferedClientConnection, rustls::Error> {
        UnbufferedClientConnection::new(Arc::clone(&self.client), self.name(Some(node)))
    }

    /// A sans-I/O server connection.
    ///
    /// # Errors
    /// The errors of rustls.
    pub fn server_connection(&self) -> Result<UnbufferedServerConnection, rustls::Error> {
        UnbufferedServerConnection::new(Arc::clone(&self.server))
    }

    pub(crate) fn name(&self, node: Option<NodeId>) -> ServerName<'static> {
        server_name(self.cluster, node)
    }

    /// The subject of a peer's certificates, if it belongs to this cluster. The certificates must
    /// already be verified.
    #[must_use]
    pub fn subject_of(&self, certificates: Option<&[CertificateDer<'_>]>) -> Option<Subject> {
        Some(self.peer(certificates?.first()?)?.subject)
    }

    /// Reads a verified certificate, if it belongs to this cluster.
    pub(crate) fn peer(&self, certificate: &CertificateDer<'_>) -> Option<Peer> {
        let (_, fields) = parse_x509_certificate(certificate).ok()?;
        let (cluster, subject) = named(&fields)?;
        let peer = Peer { subject, name: name_in(&fields), expires_at: validity(&fields).end };
        (cluster == self.cluster).then_some(peer)
    }

    /// The current certificate with its private key.
    pub(crate) fn certified_key(&self) -> &CertifiedKey {
        &self.own_certificates.current.key
    }
}

fn name_in(certificate: &X509Certificate<'_>) -> Option<String> {
    let attribute = certificate.subject().iter_attributes().find(|attribute| {
        attribute.attr_type().iter().is_some_and(|arcs| arcs.eq(NAME_ATTRIBUTE))
    })?;
    attribute.as_str().ok().map(str::to_owned)
}

fn validity(certificate: &X509Certificate<'_>) -> Range<SystemTime> {
    let time =
        |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
    time(certificate.validity().not_before)..time(certificate.validity().not_after)
}

fn named(certificate: &X509Certificate<'_>) -> Option<(ClusterId, Subject)> {
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    Subject::named(names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    }))
}

impl CertificateSet {
    /// Selects the certificate for a peer that trusts the CAs with these names.
    fn select<'n>(&self, mut trusted: impl Iterator<Item = &'n [u8]>) -> Arc<CertifiedKey> {
        let knows_current = trusted.any(|name| name == self.current.issuer);
        match &self.previous {
            Some(previous) if !knows_current => Arc::clone(&previous.key),
            _ => Arc::clone(&self.current.key),
        }
    }
}

impl ResolvesServerCert for CertificateSet {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(
            self.select(
                hello.certificate_authorities().unwrap_or_default().iter().map(AsRef::as_ref),
            ),
        )
    }
}

impl ResolvesClientCert for CertificateSet {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.select(trusted.iter().copied()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Makes a client list its trusted CAs, as a server always does. All verification is delegated to
/// rustls.
#[derive(Debug)]
struct Hinting {
    verifier: Arc<WebPkiServerVerifier>,
    cas: Vec<DistinguishedName>,
}

impl ServerCertVerifier for Hinting {
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.cas)
    }

    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier.verify_server_cert(own, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
