//! The client library's errors in plain words. Its own texts contain the names of its types.

use redis::{ErrorKind, RedisError, ServerError};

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
        ErrorKind::UnexpectedReturnType => "the reply is not the one that holdfast gives".into(),
        _ => describe_tls(&text).map_or(text, str::to_owned),
    }
}

/// The usual errors of TLS, which rustls prints as the names of its variants.
fn describe_tls(text: &str) -> Option<&'static str> {
    const TEXTS: [(&str, &str); 10] = [
        ("corrupt message", "the port does not speak TLS"),
        ("UnknownIssuer", "the node's certificate is from an unknown authority: name it with --cacert"),
        ("BadSignature", "the node's certificate is not signed by the authority in --cacert"),
        (
            "not valid for name",
            "the node's certificate is not valid for this host: use a name that the certificate has",
        ),
        ("certificate expired", "the node's certificate has expired"),
        (
            "invalid peer certificate",
            "the node's certificate is not accepted: check --cacert and the clock; a CA's own certificate cannot serve a node",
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

/// An error with all its causes, for the screen.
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
