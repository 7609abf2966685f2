//! Decides which certificate a node presents on the bus, and which certificates it accepts. A certificate
//! alone never admits a node, because the hello handshake always requires the secret.
//!
//! By default, a node presents a self-signed certificate and accepts any certificate. If the operator has
//! configured certificate authorities, the node accepts only certificates that they have signed and not
//! revoked. Even the dialing node's certificate must be valid for server authentication; a client-only
//! certificate is rejected. Names are not compared, because nodes change their addresses.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, NamedGroup, OtherError,
    PeerIncompatible, RootCertStore, ServerConfig, SignatureScheme,
};
use webpki::{
    CertRevocationList, EndEntityCert, KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder,
    UnknownStatusPolicy,
};

use crate::platform;
use crate::wire::self_signed::self_signed;

/// The name of the bus in ALPN.
const PROTOCOL: &[u8] = b"holdfast-bus";

/// The TLS setup of nodes for which the operator has configured no certificate.
static SELF_SIGNED: LazyLock<Result<Arc<TlsSetup>, Error>> = LazyLock::new(|| {
    let (certificate, key) = self_signed()?;
    TlsSetup::new(vec![certificate], key, None).map(Arc::new)
});

/// The cryptography provider for all TLS connections.
#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange; the provider that has one needs cmake and takes three times as long to build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The provider for the bus. It prefers X25519 for the key exchange, because rustls's first choice, P-384,
/// takes four times the processor time, and a restarted node connects to all other nodes at once. The other
/// groups are still accepted: version 1.0 offers P-384 first.
fn bus_provider() -> CryptoProvider {
    let mut provider = provider();
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    provider
}

/// The operator's authorities, and the certificates that they have revoked.
#[derive(Debug)]
pub struct Authorities {
    roots: RootCertStore,
    revoked: Vec<CertRevocationList<'static>>,
}

impl Authorities {
    /// Authorities with these certificates and revocation lists.
    ///
    /// # Errors
    /// When there is no authority, or a list cannot be read.
    pub fn new(roots: RootCertStore, lists: &[CertificateRevocationListDer<'_>]) -> Result<Self, String> {
        if roots.is_empty() {
            return Err("no CA certificate was found".to_owned());
        }
        let revoked = lists.iter().map(|list| OwnedCertRevocationList::from_der(list).map(Into::into));
        let revoked = revoked.collect::<Result<_, _>>().map_err(|error| {
            format!(
                "a revocation list cannot be read ({error}): the list must be a version 2 CRL that contains \
                 a CRL number"
            )
        })?;
        Ok(Self { roots, revoked })
    }
}

/// A node's TLS configuration for dialing and listening.
#[derive(Clone, Debug)]
pub struct TlsSetup {
    pub(super) dialer: Arc<ClientConfig>,
    pub(super) listener: Arc<ServerConfig>,
    /// For dialers that prefer X25519. Among the groups that both sides support, a listener of rustls always
    /// chooses P-384, whatever their order, so this one supports no other group.
    pub(super) x25519_listener: Arc<ServerConfig>,
    check: Arc<PeerCheck>,
}

impl TlsSetup {
    /// Presents `chain`. With `authorities`, peers must present a certificate signed by one of them.
    ///
    /// # Errors
    /// When the certificate or the key cannot be used.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        authorities: Option<Authorities>,
    ) -> Result<Self, Error> {
        let provider = Arc::new(bus_provider());
        let clock = Arc::new(PlatformClock);
        let check =
            Arc::new(PeerCheck { authorities, algorithms: provider.signature_verification_algorithms });
        let mut dialer = ClientConfig::builder_with_details(provider.clone(), clock.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(check.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        dialer.alpn_protocols = vec![PROTOCOL.into()];
        // A resumed session would skip the check of the certificate.
        dialer.resumption = Resumption::disabled();
        let listener_with = |provider| -> Result<Arc<ServerConfig>, Error> {
            let mut listener = ServerConfig::builder_with_details(provider, clock.clone())
                .with_protocol_versions(&[&TLS13])?
                .with_client_cert_verifier(check.clone())
                .with_single_cert(chain.clone(), key.clone_key())?;
            listener.alpn_protocols = vec![PROTOCOL.into()];
            listener.send_tls13_tickets = 0;
            Ok(Arc::new(listener))
        };
        let mut only_x25519 = bus_provider();
        only_x25519.kx_groups.truncate(1);
        let x25519_listener = listener_with(Arc::new(only_x25519))?;
        let listener = listener_with(provider)?;
        Ok(Self { dialer: Arc::new(dialer), listener, x25519_listener, check })
    }

    /// Makes the dialer offer the key exchange groups in rustls's own order, as version 1.0 does.
    #[cfg(test)]
    pub(super) fn dial_like_version_1_0(&mut self) {
        let dialer = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(self.check.clone())
            .with_client_cert_resolver(self.dialer.client_auth_cert_resolver.clone());
        self.dialer = Arc::new(dialer);
    }

    /// Checks the certificate chain that a node has presented. The node's own certificate comes first.
    ///
    /// # Errors
    /// The reason why the certificates are not accepted at `time`.
    pub fn check(&self, chain: &[CertificateDer<'_>], time: UnixTime) -> Result<(), Error> {
        match chain.split_first() {
            Some((own, intermediates)) => self.check.check(own, intermediates, time),
            None if self.check.authorities.is_some() => Err(Error::NoCertificatesPresented),
            None => Ok(()),
        }
    }
}

/// A node's [`TlsSetup`], shared by all its connections. The default value has no certificate from the
/// operator.
#[derive(Clone, Debug, Default)]
pub struct Certificates(Arc<ArcSwapOption<TlsSetup>>);

impl Certificates {
    /// Uses `setup` from now on, also in all clones. Open connections verify their peers' certificates again.
    pub fn replace(&self, setup: Option<Arc<TlsSetup>>) {
        self.0.store(setup);
    }

    /// The setup for a connection that begins now.
    pub(super) fn current(&self) -> Result<Arc<TlsSetup>, Error> {
        self.0.load_full().map_or_else(|| SELF_SIGNED.clone(), Ok)
    }

    /// The operator's TLS setup that has replaced `known`, or `None` if `known` has not been replaced.
    pub(super) fn newer_than(&self, known: &Arc<TlsSetup>) -> Option<Arc<TlsSetup>> {
        self.0.load().as_ref().filter(|current| !Arc::ptr_eq(current, known)).cloned()
    }
}

/// The time by the platform's clock, which a simulation replaces.
pub fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(platform::wall_clock_ms()))
}

#[derive(Debug)]
struct PlatformClock;

impl TimeProvider for PlatformClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

/// Checks the other node's certificate, in the same way for dialers and listeners.
#[derive(Debug)]
struct PeerCheck {
    authorities: Option<Authorities>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PeerCheck {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        time: UnixTime,
    ) -> Result<(), Error> {
        let Some(Authorities { roots, revoked }) = &self.authorities else { return Ok(()) };
        let certificate = EndEntityCert::try_from(certificate).map_err(refusal)?;
        let verify = |lists: &[&CertRevocationList<'_>]| {
            // An authority need not have a revocation list.
            let revocation = RevocationOptionsBuilder::new(lists)
                .ok()
                .map(|options| options.with_status_policy(UnknownStatusPolicy::Allow).build());
            let algorithms = self.algorithms.all;
            let usage = KeyUsage::server_auth();
            certificate
                .verify_for_usage(algorithms, &roots.roots, intermediates, time, usage, revocation, None)
                .map(drop)
                .map_err(refusal)
        };
        verify(&[])?;
        // Check the revocation lists one by one, because webpki reads only the first list of each authority.
        revoked.iter().try_for_each(|list| verify(&[list]))
    }
}

/// Converts the error for rustls. Its variant decides which TLS alert the peer gets.
fn refusal(error: webpki::Error) -> Error {
    Error::InvalidCertificate(match error {
        webpki::Error::CertRevoked => CertificateError::Revoked,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::CertExpired { .. } => CertificateError::Expired,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

impl ServerCertVerifier for PeerCheck {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerCheck {
    fn offer_client_auth(&self) -> bool {
        self.authorities.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bus_offers_x25519_first_and_accepts_every_group() {
        let groups =
            |provider: &CryptoProvider| Vec::from_iter(provider.kx_groups.iter().map(|it| it.name()));
        let setup = SELF_SIGNED.as_ref().unwrap();
        assert_eq!(groups(setup.dialer.crypto_provider())[0], NamedGroup::X25519);
        let accepted = groups(setup.listener.crypto_provider());
        assert!(groups(&provider()).iter().all(|group| accepted.contains(group)), "{accepted:?}");
    }
}
