//! A mandate is a statement that a user has signed with the key of their certificate. A node passes it on to
//! prove what it was asked to do. It is valid for as long as the certificate.
//!
//! The encoding is `CERTIFICATE.SIGNATURE`, both in hexadecimal DER. The statement is not part of it: the
//! verifier derives that from what the node requests.

use crate::identity::{Peer, TlsIdentity};
use crate::secret::hexadecimal;
use ring::signature::{ECDSA_P384_SHA384_ASN1, UnparsedPublicKey};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::parse_x509_certificate;

/// Signs `statement`. Returns `None` unless the key is a P-384 key, as all that Holdfast generates are.
#[must_use]
pub fn sign(identity: &TlsIdentity, statement: &str) -> Option<String> {
    let own = identity.certified_key();
    let signer = own.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP384_SHA384])?;
    let signature = signer.sign(&signed_bytes(statement)).ok()?;
    Some(format!("{}.{}", hexadecimal(own.cert.first()?), hexadecimal(&signature)))
}

/// The signer of `mandate`, if it is for `statement` and `identity` would accept the signer as a client now.
#[must_use]
pub fn verify(identity: &TlsIdentity, statement: &str, mandate: &str) -> Option<Peer> {
    let (certificate, signature) = mandate.split_once('.')?;
    let certificate = CertificateDer::from(bytes_of(certificate)?);
    identity.client_verifier.verify_client_cert(&certificate, &[], UnixTime::now()).ok()?;
    let (_, fields) = parse_x509_certificate(&certificate).ok()?;
    let key = &fields.public_key().subject_public_key.data;
    UnparsedPublicKey::new(&ECDSA_P384_SHA384_ASN1, key)
        .verify(&signed_bytes(statement), &bytes_of(signature)?)
        .ok()?;
    identity.peer(&certificate)
}

/// The prefix separates mandates from the handshakes that the same key signs (RFC 8446, 4.4.3).
fn signed_bytes(statement: &str) -> Vec<u8> {
    format!("Holdfast mandate: {statement}").into_bytes()
}

fn bytes_of(digits: &str) -> Option<Vec<u8>> {
    let byte_at = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte_at).collect()
}
