//! Certificates for tests of TLS.

use std::path::Path;
use std::process::Command;

use crate::cluster::text_of;

/// Makes a certificate authority, certificates signed by it for the node and for clients, and the certificate
/// of a stranger.
///
/// # Panics
/// When openssl fails.
pub fn make_certificates(directory: &Path) {
    let script = "
        new() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout $1.key -subj /CN=$1 \"${@:2}\" 2>&1; }
        new ca -x509 -days 30 -out ca.crt
        new stranger -x509 -days 30 -out stranger.crt
        for name in node client; do
            new $name -out $name.csr
            printf 'subjectAltName=IP:127.0.0.1,DNS:*.shop-nodes.default.svc,URI:spiffe://shop/%s' $name > names
            openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -extfile names -out $name.crt 2>&1
        done";
    let output = Command::new("bash").args(["-euc", script]).current_dir(directory).output();
    let output = output.expect("bash is installed");
    assert!(output.status.success(), "{}", text_of(&output));
}
