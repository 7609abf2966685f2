//! Uses a folder or an S3 bucket as the archive's storage, and provides the threads that read ahead in that
//! storage.

use std::collections::VecDeque;
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, GetOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};

use crate::encryption::{Encryption, KeySource, Keys};
use crate::error::{ArchiveError, Result};
use crate::objects::{Listed, Objects};

/// Base timeout of a request. It grows by a second for each [`SLOWEST_BYTES_PER_S`] bytes of the object.
const TIMEOUT: Duration = Duration::from_secs(20);
const SLOWEST_BYTES_PER_S: u64 = 256 << 10;

/// Where an archive is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location<'u> {
    /// `file:///path`
    Folder(&'u str),
    /// `s3://bucket/path`: the bucket and the path.
    Bucket(&'u str, &'u str),
}

impl<'u> Location<'u> {
    /// Reads a URL.
    ///
    /// # Errors
    /// When the URL is invalid. The message describes the format and omits the URL, which may contain a
    /// password.
    pub fn parse(url: &'u str) -> Result<Self, &'static str> {
        match url.split_once("://") {
            _ if url.contains(char::is_control) => Err("the URL must not contain control characters"),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Folder(path)),
            Some(("s3", rest)) if rest.contains(['@', ':', '?']) => Err(
                "s3://bucket/path must not contain a host, password or option: set the endpoint and credentials with AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ),
            Some(("s3", rest)) => {
                let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
                let is_valid = !bucket.is_empty() && bucket.chars().all(is_name) && Path::parse(path).is_ok();
                is_valid.then_some(Self::Bucket(bucket, path)).ok_or("this is not a valid s3://bucket/path")
            }
            _ => Err("the URL must be s3://bucket/path, or file:///path with three slashes"),
        }
    }
}

struct Storage {
    store: Box<dyn ObjectStore>,
    /// The storage's path, if the storage is a folder.
    root: Option<PathBuf>,
    runtime: Option<tokio::runtime::Runtime>,
}

/// Reads a key file.
///
/// # Errors
/// When the file cannot be read, or contains no keys.
pub fn read_keys(path: &str) -> Result<Keys> {
    const BYTES_MAX: u64 = 64 << 10;
    let unusable = |why: &str| ArchiveError::Key(format!("cannot use the archive's key file {path}: {why}"));
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 == BYTES_MAX => Err(unusable("the file is too long to be a key file")),
        Ok(_) => Keys::parse(&bytes).map_err(unusable),
        Err(error) => Err(unusable(&error.to_string())),
    }
}

/// Random bytes of the system, for the encryption of one object.
pub(crate) fn new_salt() -> Result<[u8; 32]> {
    let salt = ring::rand::generate(&ring::rand::SystemRandom::new()).map(ring::rand::Random::expose);
    salt.map_err(|_| ArchiveError::Key("the system cannot provide random numbers for encryption".into()))
}

/// As [`open_as_stored`], but objects are encrypted with the keys in `key_file`, unless that is empty.
///
/// # Errors
/// As [`open_as_stored`] and [`read_keys`].
pub fn open(url: &str, creates: bool, key_file: &str) -> Result<Arc<dyn Objects>> {
    let source = |path: String| -> Result<KeySource> {
        let keys = read_keys(&path)?;
        // A pipe, for example from a secret store, can be read only once.
        let is_file = std::path::Path::new(&path).is_file();
        Ok(Box::new(move || if is_file { read_keys(&path) } else { Ok(keys.clone()) }))
    };
    let keys = (!key_file.is_empty()).then(|| source(key_file.to_owned())).transpose()?;
    Ok(Arc::new(Encryption { stored: open_as_stored(url, creates)?, keys, new_salt }))
}

/// Opens the storage at this URL. It sends no request yet. With `creates` a missing folder is made, and only
/// its owner may read it.
///
/// # Errors
/// When the URL is not valid, the folder cannot be used, or an `AWS_…` variable is wrong.
pub fn open_as_stored(url: &str, creates: bool) -> Result<Arc<dyn Objects>> {
    let mut root = None;
    let store: Box<dyn ObjectStore> = match Location::parse(url)
        .map_err(|why| ArchiveError::Storage(why.into()))?
    {
        Location::Folder(path) => {
            let made = if creates {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
            } else {
                Ok(())
            };
            let is_readable = made.and_then(|()| std::fs::read_dir(path));
            is_readable
                .map_err(|error| ArchiveError::Storage(format!("cannot use the folder {path}: {error}")))?;
            let folder = LocalFileSystem::new_with_prefix(path).map_err(|error| failed("open", &error))?;
            root = Some(path.into());
            Box::new(folder.with_fsync(true))
        }
        Location::Bucket(bucket, path) => {
            // This fails only if a provider is already installed.
            #[expect(deprecated, reason = "as for clients' connections, in `server/src/tls.rs`")]
            rustls::crypto::ring::default_provider().install_default().ok();
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
                .iter()
                .find_map(|key| builder.get_config_value(key));
            let is_url = |endpoint: &String| {
                reqwest::Url::parse(endpoint).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
            };
            // Validate these here: an invalid value makes the library panic at its first request.
            let is_text = |key| {
                builder
                    .get_config_value(&key)
                    .is_none_or(|value| value.bytes().all(|byte| byte.is_ascii_graphic()))
            };
            if !endpoint.as_ref().is_none_or(|endpoint| {
                is_url(endpoint) && endpoint.bytes().all(|byte| byte.is_ascii_graphic())
            }) {
                return Err(ArchiveError::Storage(
                    "AWS_ENDPOINT_URL must be http://HOST:PORT or https://HOST".into(),
                ));
            }
            if ![AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Region, AmazonS3ConfigKey::Token]
                .into_iter()
                .all(is_text)
            {
                return Err(ArchiveError::Storage(
                    "AWS_ACCESS_KEY_ID, AWS_REGION or AWS_SESSION_TOKEN has a space or a control character"
                        .into(),
                ));
            }
            let bucket = builder
                // An endpoint without TLS is taken as the operator's deliberate choice.
                .with_allow_http(endpoint.is_none_or(|endpoint| endpoint.starts_with("http://")))
                .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "1day")
                .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
                .with_retry(RetryConfig { max_retries: 3, retry_timeout: TIMEOUT, ..RetryConfig::default() })
                .build();
            Box::new(PrefixStore::new(bucket.map_err(|error| failed("open", &error))?, path))
        }
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().thread_name("archive-io").build();
    Ok(Arc::new(Storage { store, root, runtime: Some(runtime.map_err(|error| failed("open", &error))?) }))
}

/// Formats an error in one line with its root cause, which is the most informative.
fn failed(action: &str, error: &(dyn std::error::Error + 'static)) -> ArchiveError {
    let cause =
        std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string();
    let within = |tag: &str| cause.split_once(&format!("<{tag}>"))?.1.split_once('<').map(|(text, _)| text);
    let mut text = match within("Code").zip(within("Message")) {
        Some((code, message)) => format!("{code}: {message}"),
        None => cause.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    if error.to_string().contains("169.254.169.254") {
        text = format!(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (this machine has no IAM role: {text})"
        );
    }
    ArchiveError::Storage(format!("cannot {action} the archive: {text}"))
}

impl Storage {
    /// Waits for a request that transfers this many bytes. Returns `None` if the object does not exist.
    fn wait<T>(
        &self,
        action: &str,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let timeout = TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S);
        let runtime = self.runtime.as_ref().expect("it is taken only at the end");
        match runtime.block_on(async { tokio::time::timeout(timeout, request).await }) {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(object_store::Error::NotFound { .. })) if matches!(action, "read" | "delete in") => {
                Ok(None)
            }
            Ok(Err(error)) => Err(failed(action, &error)),
            Err(_) => Err(ArchiveError::Storage(format!(
                "cannot {action} the archive: no answer in {} s",
                timeout.as_secs()
            ))),
        }
    }
}

impl Objects for Storage {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.wait("write to", bytes.len() as u64, self.store.put(&name.into(), bytes.into())).map(drop)
    }

    fn get(&self, name: &str, part: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let options = GetOptions { range: part.map(Into::into), ..GetOptions::default() };
        let found = self.wait("read", 0, self.store.get_opts(&name.into(), options));
        let named = |error| ArchiveError::Storage(format!("{error} ({name})"));
        let Some(found) = found.map_err(named)? else { return Ok(None) };
        self.wait("read", found.range.end - found.range.start, found.bytes()).map_err(named)
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>> {
        let folder = Path::from(folder);
        let mut all = Vec::new();
        let begin = async {
            Ok(match after {
                "" => self.store.list(Some(&folder)),
                after => self.store.list_with_offset(Some(&folder), &after.into()),
            })
        };
        let Some(mut stream) = self.wait("list", 0, begin)? else { return Ok(all) };
        while let Some(object) = self.wait("list", 0, stream.try_next())?.flatten() {
            let written_ms = u64::try_from(object.last_modified.timestamp_millis()).ok();
            all.push(Listed { name: object.location.into(), bytes: object.size, written_ms });
        }
        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    fn folders(&self) -> Result<Vec<String>> {
        let listed = self.wait("list", 0, self.store.list_with_delimiter(None))?;
        Ok(listed.into_iter().flat_map(|listed| listed.common_prefixes).map(String::from).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.wait("delete in", 0, self.store.delete(&name.into())).map(drop)
    }

    fn delete_unfinished(&self, folder: &str, before_ms: u64) -> Result<()> {
        let before = SystemTime::UNIX_EPOCH + Duration::from_millis(before_ms);
        let deleted = self.root.iter().try_for_each(|root| delete_staged(&root.join(folder), before));
        deleted.map_err(|error| failed("delete in", &error))
    }
}

/// Deletes unfinished uploads older than `before`. `object_store` writes a file as `name#1`, then renames it.
fn delete_staged(path: &std::path::Path, before: SystemTime) -> std::io::Result<()> {
    let is_staged =
        |name: &str| name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
    let deleted = std::fs::read_dir(path).and_then(|entries| {
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                delete_staged(&entry.path(), before)?;
            } else if entry.file_name().to_str().is_some_and(is_staged)
                && entry.metadata()?.modified()? < before
            {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    });
    // `NotFound` means that an upload has just finished. The next pass handles the remaining files.
    deleted.or_else(|error| if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Does not wait for a request that hangs, as on a network file system whose server is gone.
impl Drop for Storage {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

type Fetch<T> = Box<dyn FnOnce() -> Result<T> + Send>;

/// Fetches several objects at a time, and returns them in order. For a small object, most of the time is the
/// round trip to the storage.
pub(crate) struct ReadAhead<T> {
    /// Queued fetches, each with the bytes of memory that its result takes.
    waiting: VecDeque<(u64, Fetch<T>)>,
    running: VecDeque<(u64, std::io::Result<JoinHandle<Result<T>>>)>,
}

impl<T> Default for ReadAhead<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), running: VecDeque::new() }
    }
}

impl<T: Send + 'static> ReadAhead<T> {
    const REQUESTS_MAX: usize = 16;
    const BYTES_MAX: u64 = 32 << 20;

    pub(crate) fn push(&mut self, bytes: u64, fetch: impl FnOnce() -> Result<T> + Send + 'static) {
        self.waiting.push_back((bytes, Box::new(fetch)));
    }

    pub(crate) fn pop(&mut self) -> Result<Option<T>> {
        while self.running.len() < Self::REQUESTS_MAX
            && self.running.iter().map(|(bytes, _)| bytes).sum::<u64>() < Self::BYTES_MAX
            && let Some((bytes, fetch)) = self.waiting.pop_front()
        {
            self.running
                .push_back((bytes, std::thread::Builder::new().name("archive-read".into()).spawn(fetch)));
        }
        let Some((_, thread)) = self.running.pop_front() else { return Ok(None) };
        let thread = thread.map_err(|error| failed("read", &error))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_checked_and_no_error_repeats_a_password() {
        assert_eq!(Location::parse("s3://backups/shop/eu"), Ok(Location::Bucket("backups", "shop/eu")));
        assert_eq!(Location::parse("file:///mnt/a b"), Ok(Location::Folder("/mnt/a b")));
        for wrong in [
            "/mnt",
            "file://mnt",
            "s3://",
            "s3://a b",
            "s3://a//b/../c",
            "s3://key:hunter2@b",
            "http://a",
            "file:///a\n",
        ] {
            assert!(!Location::parse(wrong).expect_err(wrong).contains("hunter2"));
        }
    }
}
