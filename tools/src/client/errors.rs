//! Describes why a request to a node has failed: as a [`Failure`] for the code, and in plain words for the
//! user. The client library's own messages are not used because they contain the names of its types.

use holdfast_ids::frozen_texts;
use redis::{ErrorKind, RedisError, ServerError};

const NOT_TLS: &str = "the port does not speak TLS";

/// The reason why a request to a node has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The host refuses the connection: no process listens on the port.
    NotListening,
    /// The node cannot be reached, or does not answer in time.
    NoAnswer,
    /// The connection has ended, and cannot be used again.
    ConnectionLost,
    /// The port answers, but not with TLS.
    NotTls,
    /// The node has answered with an error: its code, such as `NOPERM`, and the text after the code.
    Reply { code: String, details: String },
    /// Anything else, such as a certificate that is refused. The node may well be running.
    Other,
}

impl Failure {
    /// The failure that has caused `error`, whatever context was added since.
    pub fn of(error: &anyhow::Error) -> &Self {
        error.downcast_ref::<ClientError>().map_or(&Self::Other, |error| &error.failure)
    }

    /// An error with this cause, and with `message` for the user.
    pub fn saying(self, message: String) -> anyhow::Error {
        ClientError { failure: self, message }.into()
    }

    /// Whether the node has answered with one of these codes.
    pub fn has_code(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Reply { code, .. } if codes.contains(&code.as_str()))
    }

    /// Whether the node has answered with an `ERR` reply that contains these words. Such replies can be told
    /// apart only by their text.
    pub fn is_err_with(&self, words: &str) -> bool {
        matches!(self, Self::Reply { code, details } if code == "ERR" && details.contains(words))
    }

    /// Whether the password is missing or wrong.
    pub fn is_refused_login(&self) -> bool {
        self.has_code(&["NOAUTH", "WRONGPASS"])
    }

    /// Whether the server does not support the command.
    pub fn is_unknown_command(&self) -> bool {
        self.is_err_with(frozen_texts::UNKNOWN_COMMAND)
    }

    /// Whether the port has refused CLUSTER: such a port belongs to a lone node, or is a `service-port`.
    pub fn is_without_cluster(&self) -> bool {
        self.is_err_with(frozen_texts::CLUSTER_DISABLED)
    }

    /// Whether there is no sign that the node runs.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::NotListening | Self::NoAnswer)
    }
}

impl From<&ServerError> for Failure {
    fn from(answer: &ServerError) -> Self {
        Self::Reply { code: answer.code().into(), details: answer.details().unwrap_or_default().into() }
    }
}

impl From<&RedisError> for Failure {
    fn from(error: &RedisError) -> Self {
        if let Some(answer) = answer_of(error) {
            return Self::from(&answer);
        }
        match describe_tls(&error.to_string()) {
            Some(NOT_TLS) => Self::NotTls,
            Some(_) => Self::Other,
            None if error.is_connection_refusal() => Self::NotListening,
            None if error.is_timeout() => Self::NoAnswer,
            None if error.is_connection_dropped() => Self::ConnectionLost,
            None if error.is_io_error() => Self::NoAnswer,
            None => Self::Other,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ClientError {
    failure: Failure,
    message: String,
}

/// The error with which the server has answered a command of a batch; `None` when the connection has failed.
pub(crate) fn answer_of(error: &RedisError) -> Option<ServerError> {
    error.clone().into_server_errors()?.first().map(|(_, answer)| answer.clone())
}

/// The server's error text.
pub(crate) fn text_of(answer: &ServerError) -> String {
    [answer.code(), answer.details().unwrap_or_default()].join(" ")
}

/// What the server has answered, or what has happened to the connection.
pub(crate) fn describe(error: &RedisError) -> String {
    if let Some(answer) = answer_of(error) {
        return text_of(&answer);
    }
    let text = error.to_string().replace(&format!(" - {:?}", error.kind()), "");
    match error.kind() {
        ErrorKind::Parse => {
            "the reply is not in Redis's protocol. Check the port; if it speaks TLS, add --tls".into()
        }
        ErrorKind::UnexpectedReturnType => {
            "the reply does not have the type that a holdfast node would return".into()
        }
        _ => describe_tls(&text).map_or(text, str::to_owned),
    }
}

/// Describes the common TLS errors, which rustls prints only as the names of its enum variants.
fn describe_tls(text: &str) -> Option<&'static str> {
    const TEXTS: [(&str, &str); 10] = [
        ("corrupt message", NOT_TLS),
        (
            "UnknownIssuer",
            "the node's certificate is from an unknown authority: give the authority's certificate with --cacert",
        ),
        ("BadSignature", "the node's certificate is not signed by the authority in --cacert"),
        (
            "not valid for name",
            "the node's certificate is not valid for this host: use a name that is listed in the certificate",
        ),
        ("certificate expired", "the node's certificate has expired"),
        (
            "invalid peer certificate",
            "the node's certificate is not accepted: check --cacert and the clock; a CA's own certificate cannot be used as a node's certificate",
        ),
        ("KeyMismatch", "--key is not the key of --cert"),
        ("CertificateRequired", "the node asks for a certificate: give --cert and --key"),
        ("UnknownCA", "the node does not trust the authority of the certificate in --cert"),
        (
            "received fatal alert",
            "the node has refused the TLS handshake: check --cert, --key and tls-protocols",
        ),
    ];
    TEXTS.into_iter().find(|(part, _)| text.contains(part)).map(|(_, plain)| plain)
}

/// Formats an error with all its causes for the user.
pub(crate) fn chain_of(error: &anyhow::Error) -> String {
    let mut causes = Vec::new();
    for cause in error.chain() {
        if let Some(error) = cause.downcast_ref() {
            causes.push(describe(error));
            break;
        }
        causes.push(cause.to_string());
    }
    causes.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_known_by_its_cause_and_not_by_the_words_of_its_message() {
        use std::io::{Error, ErrorKind::*};
        let reply = redis::parse_redis_value(b"-NOPERM it does not answer\r\n").unwrap().extract_error();
        let error = Failure::from(&reply.unwrap_err()).saying("NOAUTH".into()).context("more");
        let failure = Failure::of(&error);
        assert!(failure.has_code(&["NOPERM"]) && !failure.is_refused_login() && !failure.is_unreachable());
        for (kind, text, is_unreachable) in [
            (ConnectionRefused, "", true),
            (TimedOut, "", true),
            (InvalidData, "invalid peer certificate: UnknownIssuer", false),
            (InvalidData, "received corrupt message", false),
        ] {
            let failure = Failure::from(&RedisError::from(Error::new(kind, text)));
            assert_eq!(failure.is_unreachable(), is_unreachable, "{failure:?}");
        }
    }

    #[test]
    fn no_error_has_the_name_of_a_type() {
        let refusal =
            |reply: &str| redis::parse_redis_value(reply.as_bytes()).and_then(redis::Value::extract_error);
        for (error, text) in [
            (refusal("-ERR no such key\r\n").unwrap_err(), "ERR no such key"),
            (refusal("-MASTERDOWN no master\r\n").unwrap_err(), "MASTERDOWN no master"),
            (redis::Client::open("redis://a:1:2").unwrap_err(), "Redis URL did not parse"),
        ] {
            assert_eq!(chain_of(&anyhow::Error::from(error).context("a:1")), format!("a:1: {text}"));
        }
        assert!(describe(&refusal("HTTP/1.1 400\r\n").unwrap_err()).contains("not in Redis's protocol"));
    }
}
