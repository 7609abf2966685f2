//! TLS for clients' connections, as the `tls-…` directives configure it. Certificate, key and authorities are
//! read again when their files change, so that a renewed certificate needs no restart.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

use crate::certificate;
use crate::config::{CertificateUser, Config, TlsAuthClients};
use crate::node::Node;
use crate::platform;

/// Time between two checks whether a file has changed.
const CHECK_PERIOD_MS: u64 = 30_000;

/// The TLS configuration for new connections.
#[derive(Clone)]
pub struct Tls {
    current: Arc<ArcSwap<ServerConfig>>,
    settings: Arc<Settings>,
}

/// The values of the directives.
struct Settings {
    certificate: PathBuf,
    key: PathBuf,
    authorities: Vec<PathBuf>,
    authority_directory: Option<PathBuf>,
    auth_clients: TlsAuthClients,
    versions: Vec<&'static SupportedProtocolVersion>,
}

/// The contents of all files.
#[derive(PartialEq, Eq)]
struct Files {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<Vec<u8>>,
}

impl Tls {
    /// The TLS of this configuration; `None` without `tls-port`.
    ///
    /// # Errors
    /// The directive or file that cannot be used.
    pub fn of(config: &Config) -> Result<Option<Self>, String> {
        if config.tls_port == 0 {
            return Ok(None);
        }
        let settings = Settings::of(config)?;
        let current = Arc::new(ArcSwap::new(settings.build(&settings.read()?)?));
        Ok(Some(Self { current, settings: Arc::new(settings) }))
    }

    /// The configuration for a connection that begins now.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.current.load_full()
    }

    /// Reads the files again when they have changed, for as long as this future is polled.
    /// INFO shows when the certificate ends.
    pub async fn follow_files(self, node: Arc<Node>) {
        let note_end = |files: &Files| {
            let first = certificates_in(&files.certificate).into_iter().next();
            node.stats.certificate_ends_at_s.set(first.and_then(|it| certificate::end_s(&it)).unwrap_or(0));
        };
        let mut last = self.settings.read().ok();
        last.iter().for_each(note_end);
        loop {
            platform::sleep_ms(CHECK_PERIOD_MS).await;
            let files = match self.settings.read() {
                Ok(files) => files,
                Err(error) => {
                    tracing::warn!(
                        error,
                        "the TLS files cannot be read; new connections use the previous ones"
                    );
                    continue;
                }
            };
            if last.as_ref() == Some(&files) {
                continue;
            }
            match self.settings.build(&files) {
                Ok(config) => {
                    self.current.store(config);
                    note_end(&files);
                    tracing::info!(certificate = %self.settings.certificate.display(), "new connections use the changed TLS files");
                }
                Err(error) => tracing::warn!(
                    error,
                    "the changed TLS files cannot be used; new connections use the previous ones"
                ),
            }
            last = Some(files);
        }
    }
}

impl Settings {
    fn of(config: &Config) -> Result<Self, String> {
        for (name, value) in
            [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)]
        {
            if value.is_empty() {
                return Err(format!("tls-port is set and {name} is not"));
            }
        }
        let path = |text: &String| (!text.is_empty()).then(|| PathBuf::from(text));
        let authorities: Vec<PathBuf> = path(&config.tls_ca_cert_file).into_iter().collect();
        let authority_directory = path(&config.tls_ca_cert_dir);
        if config.tls_auth_clients != TlsAuthClients::No
            && authorities.is_empty()
            && authority_directory.is_none()
        {
            return Err(format!(
                "tls-auth-clients {} asks clients for certificates, and there is no authority to check them: set tls-ca-cert-file or \
                 tls-ca-cert-dir, or tls-auth-clients no",
                config.tls_auth_clients
            ));
        }
        if config.tls_auth_clients == TlsAuthClients::No
            && config.tls_auth_clients_user != CertificateUser::Off
        {
            return Err("tls-auth-clients-user needs certificates: set tls-auth-clients to yes or optional"
                .to_owned());
        }
        let versions = match config.tls_protocols.as_slice() {
            [] => vec![&TLS12, &TLS13],
            names => names.iter().map(|name| version(name)).collect::<Result<_, _>>()?,
        };
        Ok(Self {
            certificate: config.tls_cert_file.clone().into(),
            key: config.tls_key_file.clone().into(),
            authorities,
            authority_directory,
            auth_clients: config.tls_auth_clients,
            versions,
        })
    }

    fn read(&self) -> Result<Files, String> {
        let read = |path: &Path| {
            platform::read_file(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        let mut authorities =
            self.authorities.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
        if let Some(directory) = &self.authority_directory {
            let unreadable = |error| format!("cannot read tls-ca-cert-dir {}: {error}", directory.display());
            for name in platform::list_directory(directory).map_err(unreadable)? {
                match platform::read_file(&directory.join(name)) {
                    Ok(bytes) => authorities.push(bytes),
                    Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
                    Err(error) => return Err(unreadable(error)),
                }
            }
        }
        Ok(Files { certificate: read(&self.certificate)?, key: read(&self.key)?, authorities })
    }

    fn build(&self, files: &Files) -> Result<Arc<ServerConfig>, String> {
        let certificates = certificates(&files.certificate)
            .map_err(|error| format!("tls-cert-file {}: {error}", self.certificate.display()))?;
        let key = PrivateKeyDer::from_pem_slice(&files.key).map_err(|error| {
            let hint = "a key in PEM is needed, without a passphrase";
            format!("tls-key-file {}: {error}: {hint}", self.key.display())
        })?;
        let provider = Arc::new(provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?;
        let verifier = match self.auth_clients {
            TlsAuthClients::No => WebPkiClientVerifier::no_client_auth(),
            wanted => {
                let mut roots = RootCertStore::empty();
                for file in &files.authorities {
                    // The directory may contain other files.
                    roots.add_parsable_certificates(certificates_in(file));
                }
                let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let builder = match wanted {
                    TlsAuthClients::Optional => builder.allow_unauthenticated(),
                    _ => builder,
                };
                builder.build().map_err(|error| format!("tls-ca-cert-file, tls-ca-cert-dir: {error}"))?
            }
        };
        let config = builder.with_client_cert_verifier(verifier).with_single_cert(certificates, key);
        let mut config = config.map_err(|error| format!("tls-cert-file and tls-key-file: {error}"))?;
        // A resumed session would let a client in whose certificate has ended since.
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
        Ok(Arc::new(config))
    }
}

/// The cryptography of clients' connections.
#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange; the provider that has one needs cmake and takes three times as long to build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn version(name: &str) -> Result<&'static SupportedProtocolVersion, String> {
    match name {
        "TLSv1.2" => Ok(&TLS12),
        "TLSv1.3" => Ok(&TLS13),
        _ => Err(format!(
            "tls-protocols: {name:?} is refused: TLSv1.2 and TLSv1.3 are spoken, older versions are broken"
        )),
    }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) }
}

fn certificates_in(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect()
}
