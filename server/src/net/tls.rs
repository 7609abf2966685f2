//! TLS for clients' connections, and the certificates of the bus, as the `tls-…` directives configure them.
//! Certificate, key and authorities are read again when their files change, so that neither a renewal nor a
//! revocation needs a restart.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
pub use holdfast_net::wire::certificates::provider;
use holdfast_net::wire::certificates::{Authorities, Certificates, TlsSetup, now};
use holdfast_storage::platform::locks::Mutex;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::certificate;
use crate::config::{CertificateUser, Config, TlsAuthClients};
use crate::node::Node;
use crate::platform;

/// Time between two checks whether a file has changed.
const CHECK_PERIOD_MS: u64 = 5_000;
/// The directives that name the authorities, for errors.
const AUTHORITIES: &str = "tls-ca-cert-file, tls-ca-cert-dir";

/// The TLS configuration for new connections.
#[derive(Clone, Default)]
pub struct Tls {
    /// `None` until the configuration has needed a certificate.
    current: Arc<ArcSwapOption<ServerConfig>>,
    bus: Certificates,
    /// `None` while the configuration needs no certificate.
    loaded: Arc<Mutex<Option<Loaded>>>,
}

/// The settings in use, and what their files held when they were last read.
struct Loaded {
    settings: Settings,
    files: Result<Files, String>,
    /// When the certificate in use expires, seconds since 1970.
    ends_at_s: u64,
}

/// The values of the directives.
#[derive(PartialEq)]
struct Settings {
    certificate: PathBuf,
    key: PathBuf,
    authorities: Vec<PathBuf>,
    authority_directory: Option<PathBuf>,
    auth_clients: TlsAuthClients,
    /// Other nodes must present a certificate from one of the configured certificate authorities.
    checks_nodes: bool,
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
    /// Loads the TLS certificates and settings that this configuration names.
    ///
    /// # Errors
    /// The directive or file that cannot be used.
    pub fn of(config: &Config) -> Result<Self, String> {
        let tls = Self::default();
        tls.configure(config).map(|()| tls)
    }

    /// Uses this configuration for all new connections.
    ///
    /// # Errors
    /// The directive or file that cannot be used. The previous configuration then stays in use.
    pub fn configure(&self, config: &Config) -> Result<(), String> {
        let (wanted, mut loaded) = (Settings::of(config)?, self.loaded.lock());
        match wanted {
            None => {
                *loaded = None;
                self.bus.replace(None);
            }
            Some(settings) if loaded.as_ref().is_some_and(|loaded| loaded.settings == settings) => {}
            Some(settings) => {
                if config.tls_cluster && config.cluster_enabled && !settings.checks_nodes {
                    tracing::warn!(
                        "tls-cluster is set without a certificate authority: nodes use TLS and authenticate with cluster-secret, but their certificates are not checked. To check them, set tls-ca-cert-file"
                    );
                }
                let files = settings.read()?;
                let ends_at_s = self.replace(&settings, &files)?;
                *loaded = Some(Loaded { settings, files: Ok(files), ends_at_s });
            }
        }
        Ok(())
    }

    /// The certificates that the bus presents and accepts.
    pub fn of_bus(&self) -> Certificates {
        self.bus.clone()
    }

    /// Uses these files from now on, for clients and for the bus, and returns the certificate's expiry time.
    /// On an error, neither the clients' nor the bus's configuration is changed.
    fn replace(&self, settings: &Settings, files: &Files) -> Result<u64, String> {
        let for_clients = settings.build(files)?;
        // A node presents its certificate even if it checks none, so a running cluster can turn checks on.
        let has_authority = !settings.authorities.is_empty() || settings.authority_directory.is_some();
        self.bus.replace(has_authority.then(|| settings.build_for_bus(files)).transpose()?);
        self.current.store(Some(for_clients));
        let first = certificates_in(&files.certificate).into_iter().next();
        Ok(first.and_then(|first| certificate::end_s(&first)).unwrap_or(0))
    }

    /// The configuration for a connection that begins now, on a port that speaks TLS.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.current.load_full().expect("the certificate is loaded before tls-port is set")
    }

    /// Reloads the files when they change, for as long as this future is polled. Also records the
    /// certificate's expiry time for INFO.
    pub async fn follow_files(self, node: Arc<Node>) {
        loop {
            node.stats.certificate_ends_at_s.set(self.reload().unwrap_or(0));
            platform::sleep_ms(CHECK_PERIOD_MS).await;
        }
    }

    /// Reloads the files if they have changed. Returns the expiry time of the certificate in use, if there is
    /// one.
    fn reload(&self) -> Option<u64> {
        let mut loaded = self.loaded.lock();
        let Loaded { settings, files: last, ends_at_s } = loaded.as_mut()?;
        let files = settings.read();
        if files != *last {
            match files.as_ref().map_err(String::clone).and_then(|files| self.replace(settings, files)) {
                Ok(end_s) => {
                    *ends_at_s = end_s;
                    tracing::info!(certificate = %settings.certificate.display(), "new connections use the changed TLS files");
                }
                Err(error) => tracing::warn!(
                    error,
                    "the changed TLS files cannot be used; new connections use the previous ones"
                ),
            }
            *last = files;
        }
        Some(*ends_at_s)
    }
}

impl Settings {
    /// `None` if this configuration needs no certificate.
    fn of(config: &Config) -> Result<Option<Self>, String> {
        let has_authority = !config.tls_ca_cert_file.is_empty() || !config.tls_ca_cert_dir.is_empty();
        if config.tls_replication && !has_authority {
            return Err(
                "tls-replication yes asks nodes for certificates, and there is no certificate authority to \
                 check them: set tls-ca-cert-file or tls-ca-cert-dir"
                    .to_owned(),
            );
        }
        let is_tls_cluster = config.tls_cluster && config.cluster_enabled;
        let checks_nodes = has_authority && (config.tls_replication || is_tls_cluster);
        if config.tls_port == 0 && !checks_nodes {
            return Ok(None);
        }
        for (name, value) in
            [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)]
        {
            if value.is_empty() {
                return Err(match config.tls_port {
                    0 => format!("tls-replication or tls-cluster is set and {name} is not: set {name}, too"),
                    _ => format!("tls-port is set and {name} is not: set {name}, too"),
                });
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
        Ok(Some(Self {
            certificate: config.tls_cert_file.clone().into(),
            key: config.tls_key_file.clone().into(),
            authorities,
            authority_directory,
            auth_clients: config.tls_auth_clients,
            checks_nodes,
            versions,
        }))
    }

    fn read(&self) -> Result<Files, String> {
        let read = |path: &Path| {
            platform::read_regular_file(path)
                .map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        let mut authorities =
            self.authorities.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
        if let Some(directory) = &self.authority_directory {
            let unreadable = |error| format!("cannot read tls-ca-cert-dir {}: {error}", directory.display());
            for name in platform::list_directory(directory).map_err(unreadable)? {
                match platform::read_regular_file(&directory.join(name)) {
                    Ok(bytes) => authorities.push(bytes),
                    Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
                    Err(error) => return Err(unreadable(error)),
                }
            }
        }
        Ok(Files { certificate: read(&self.certificate)?, key: read(&self.key)?, authorities })
    }

    fn chain_and_key(
        &self,
        files: &Files,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
        let certificates = certificates(&files.certificate)
            .map_err(|error| format!("tls-cert-file {}: {error}", self.certificate.display()))?;
        let key = PrivateKeyDer::from_pem_slice(&files.key).map_err(|error| {
            let hint = "the file must contain a key in PEM format, without a passphrase";
            format!("tls-key-file {}: {error}: {hint}", self.key.display())
        })?;
        Ok((certificates, key))
    }

    fn build_for_bus(&self, files: &Files) -> Result<Arc<TlsSetup>, String> {
        let (chain, key) = self.chain_and_key(files)?;
        let authorities =
            self.checks_nodes.then(|| Authorities::new(files.roots(), &files.revocation_lists()?));
        let authorities = authorities.transpose().map_err(|error| format!("{AUTHORITIES}: {error}"))?;
        let setup = TlsSetup::new(chain.clone(), key, authorities)
            .map_err(|error| format!("tls-cert-file and tls-key-file: {error}"))?;
        if let Err(error) = setup.check(&chain, now()) {
            tracing::warn!(
                %error,
                "other nodes that use the same tls-ca-cert-file will refuse this node's certificate: \
                 tls-cert-file must be a server certificate issued by an authority in tls-ca-cert-file"
            );
        }
        Ok(Arc::new(setup))
    }

    fn build(&self, files: &Files) -> Result<Arc<ServerConfig>, String> {
        let (certificates, key) = self.chain_and_key(files)?;
        let provider = Arc::new(provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?;
        let verifier = match self.auth_clients {
            TlsAuthClients::No => WebPkiClientVerifier::no_client_auth(),
            wanted => {
                // Reverse the CRLs: rustls uses only the first CRL of each authority, but the newest one
                // comes last.
                let lists = files.revocation_lists().map_err(|error| format!("{AUTHORITIES}: {error}"))?;
                let builder = WebPkiClientVerifier::builder_with_provider(files.roots().into(), provider)
                    .with_crls(lists.into_iter().rev())
                    .allow_unknown_revocation_status();
                let builder = match wanted {
                    TlsAuthClients::Optional => builder.allow_unauthenticated(),
                    _ => builder,
                };
                builder.build().map_err(|error| format!("{AUTHORITIES}: {error}"))?
            }
        };
        let config = builder.with_client_cert_verifier(verifier).with_single_cert(certificates, key);
        let mut config = config.map_err(|error| format!("tls-cert-file and tls-key-file: {error}"))?;
        // Disable TLS session resumption: it would admit a client whose certificate has expired since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

impl Files {
    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        // The directory may contain other files.
        roots.add_parsable_certificates(self.authorities.iter().flat_map(|file| certificates_in(file)));
        roots
    }

    /// The revocation lists in the authorities' files. A malformed list is an error, because skipping it
    /// would revoke nothing.
    fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
        let has_list = |file: &&Vec<u8>| memchr::memmem::find(file, b"X509 CRL-----").is_some();
        let files = self.authorities.iter().filter(has_list);
        let lists = files.flat_map(|file| CertificateRevocationListDer::pem_slice_iter(file));
        lists.collect::<Result<_, _>>().map_err(|error| format!("a revocation list cannot be read: {error}"))
    }
}

fn version(name: &str) -> Result<&'static SupportedProtocolVersion, String> {
    match name {
        "TLSv1.2" => Ok(&TLS12),
        "TLSv1.3" => Ok(&TLS13),
        _ => Err(format!(
            "tls-protocols: {name:?} is refused: holdfast supports TLSv1.2 and TLSv1.3; older versions are not safe"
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
