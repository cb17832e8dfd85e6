//! What a process shows and trusts at one moment.
//!
//! While the authority changes it has two certificates and trusts both authorities. Either side of a handshake names those that
//! it trusts (RFC 8446, 4.2.4), and is shown the newer certificate if that is among them: nodes may change in any order.

use crate::authority::{SKEW, fingerprint};
use crate::error::Error;
use crate::holder::{Holder, server_name};
use core::ops::Range;
use core::time::Duration;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, UnbufferedClientConnection, WebPkiServerVerifier,
};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{
    ClientHello, ResolvesServerCert, UnbufferedServerConnection, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore,
    ServerConfig, SignatureScheme,
};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use types::{ClusterId, NodeId};
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate, parse_x509_certificate};

/// A certificate is renewed after this part of its life; for the rest the authority may be away.
const RENEWALS: u32 = 7;

/// What a process shows and trusts at the moment.
#[derive(Clone, Debug)]
pub struct Present {
    /// The cluster.
    pub cluster: ClusterId,
    /// Whose certificate it is.
    pub holder: Holder,
    identities: Arc<Identities>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
}

/// One certificate with its key, and whom it comes from.
#[derive(Clone, Debug)]
struct Identity {
    key: Arc<CertifiedKey>,
    /// The name of its authority, in DER.
    issuer: Vec<u8>,
    authority: String,
    trusted: RootCertStore,
    valid: Range<SystemTime>,
    authority_valid: Range<SystemTime>,
}

#[derive(Debug)]
struct Identities {
    current: Identity,
    former: Option<Identity>,
}

fn refuse(what: impl ToString) -> Error {
    Error::Content(what.to_string())
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // The quickest where the processor has instructions for it, which is everywhere.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

impl Present {
    /// From PEM with a key, its certificate, and the authorities to be trusted, its own first. It may have ended.
    ///
    /// # Errors
    /// [`Error::Content`], [`Error::Use`].
    pub fn parse(pem: &str) -> Result<Self, Error> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| refuse("no key"))?;
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let certificates = certificates.map_err(|_| refuse("a damaged certificate"))?;
        let (own, authorities) =
            certificates.split_first().ok_or_else(|| refuse("no certificate"))?;
        let (_, fields) = parse_x509_certificate(own).map_err(refuse)?;
        let (cluster, holder) =
            named(&fields).ok_or_else(|| refuse("the certificate names nobody of a cluster"))?;
        let mut trusted = RootCertStore::empty();
        for authority in authorities {
            trusted.add(authority.clone())?;
        }
        let authority = authorities.first().ok_or_else(|| refuse("no authority"))?;
        let current = Identity {
            key: Arc::new(CertifiedKey::from_der(vec![own.clone()], key, &provider())?),
            issuer: fields.issuer().as_raw().to_vec(),
            authority: fingerprint(authority),
            trusted,
            valid: validity(&fields),
            authority_valid: validity(&parse_x509_certificate(authority).map_err(refuse)?.1),
        };
        Self::of(cluster, holder, Identities { current, former: None })
    }

    fn of(cluster: ClusterId, holder: Holder, identities: Identities) -> Result<Self, Error> {
        let mut trusted = identities.current.trusted.clone();
        trusted.extend(identities.former.iter().flat_map(|former| former.trusted.roots.clone()));
        let (identities, trusted) = (Arc::new(identities), Arc::new(trusted));
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), provider());
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(clients.build().map_err(refuse)?)
            .with_cert_resolver(identities.clone());
        // Whoever was removed must not come back by a session of before.
        server.send_tls13_tickets = 0;
        let authorities = trusted.subjects();
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted, provider())
            .build()
            .map_err(refuse)?;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Hinting { verifier, authorities }))
            .with_client_cert_resolver(identities.clone());
        client.resumption = Resumption::disabled();
        // The data thread hands keys to the kernel.
        server.enable_secret_extraction = true;
        client.enable_secret_extraction = true;
        Ok(Self { cluster, holder, identities, server: Arc::new(server), client: Arc::new(client) })
    }

    /// The same, and beside it the certificate that `before` has of another authority, unless that has ended.
    ///
    /// # Errors
    /// [`Error::Use`].
    pub fn after(&self, before: &Self) -> Result<Self, Error> {
        let Identities { current, former } = &*before.identities;
        let same = (before.cluster, before.holder) == (self.cluster, self.holder);
        let serves = |it: &&Identity| {
            same && it.authority != self.authority() && SystemTime::now() < it.valid.end
        };
        self.beside([current].into_iter().chain(former).find(serves).cloned())
    }

    /// The same without the former authority.
    ///
    /// # Errors
    /// [`Error::Use`].
    pub fn alone(&self) -> Result<Self, Error> {
        self.beside(None)
    }

    fn beside(&self, former: Option<Identity>) -> Result<Self, Error> {
        let current = self.identities.current.clone();
        Self::of(self.cluster, self.holder, Identities { current, former })
    }

    /// The fingerprint of its authority.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.identities.current.authority
    }

    /// Until when at most a former authority is trusted, if one is.
    #[must_use]
    pub fn former_ends(&self) -> Option<SystemTime> {
        self.identities.former.as_ref().map(|former| former.valid.end)
    }

    /// When the certificate ends.
    #[must_use]
    pub fn ends(&self) -> SystemTime {
        self.identities.current.valid.end
    }

    /// When the certificate is valid; that begins a day before it was made.
    #[must_use]
    pub fn validity(&self) -> Range<SystemTime> {
        self.identities.current.valid.clone()
    }

    /// When that of its authority is.
    #[must_use]
    pub fn authority_validity(&self) -> Range<SystemTime> {
        self.identities.current.authority_valid.clone()
    }

    fn issued(&self) -> SystemTime {
        self.identities.current.valid.start + SKEW
    }

    /// From one renewal to the next.
    #[must_use]
    pub fn period(&self) -> Duration {
        self.ends().duration_since(self.issued()).unwrap_or_default() / RENEWALS
    }

    pub(crate) fn is_valid(&self, now: SystemTime) -> bool {
        self.validity().contains(&now)
    }

    /// Whether it is to be renewed: it is old enough, or was made by a clock that was days ahead.
    #[must_use]
    pub fn is_due(&self, now: SystemTime) -> bool {
        !(self.identities.current.valid.start..self.issued() + self.period()).contains(&now)
    }

    /// TLS towards `node`, without any I/O.
    ///
    /// # Errors
    /// What rustls says.
    pub fn towards(&self, node: NodeId) -> Result<UnbufferedClientConnection, rustls::Error> {
        UnbufferedClientConnection::new(Arc::clone(&self.client), self.name(Some(node)))
    }

    /// TLS for somebody who has connected, without any I/O.
    ///
    /// # Errors
    /// What rustls says.
    pub fn welcome(&self) -> Result<UnbufferedServerConnection, rustls::Error> {
        UnbufferedServerConnection::new(Arc::clone(&self.server))
    }

    pub(crate) fn name(&self, node: Option<NodeId>) -> ServerName<'static> {
        server_name(self.cluster, node)
    }

    /// Who showed these certificates, if he is of this cluster. They are verified already.
    #[must_use]
    pub fn holder_of(&self, certificates: Option<&[CertificateDer<'_>]>) -> Option<Holder> {
        let (cluster, holder) = named(&parse_x509_certificate(certificates?.first()?).ok()?.1)?;
        (cluster == self.cluster).then_some(holder)
    }
}

fn validity(certificate: &X509Certificate<'_>) -> Range<SystemTime> {
    let time =
        |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
    time(certificate.validity().not_before)..time(certificate.validity().not_after)
}

fn named(certificate: &X509Certificate<'_>) -> Option<(ClusterId, Holder)> {
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    Holder::named(names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    }))
}

impl Identities {
    /// What is shown to somebody who trusts the authorities of these names.
    fn shown<'n>(&self, mut trusted: impl Iterator<Item = &'n [u8]>) -> Arc<CertifiedKey> {
        let knows_current = trusted.any(|name| name == self.current.issuer);
        let former = self.former.as_ref().filter(|_| !knows_current);
        Arc::clone(&former.unwrap_or(&self.current).key)
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(
            self.shown(
                hello.certificate_authorities().unwrap_or_default().iter().map(AsRef::as_ref),
            ),
        )
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.shown(trusted.iter().copied()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Has a client name its authorities, as a server does anyway. Every check is that of rustls.
#[derive(Debug)]
struct Hinting {
    verifier: Arc<WebPkiServerVerifier>,
    authorities: Vec<DistinguishedName>,
}

impl ServerCertVerifier for Hinting {
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.authorities)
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
