//! The target for scripts: EVAL_RO on a node without workers. It finds panics and crashes. The integration
//! tests in `scripts::safety` run scripts of the same grammar under AddressSanitizer, which finds more.

use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};

use holdfast_server::acl::Users;
use holdfast_server::client::session::Session;
use holdfast_server::config::{Invocation, SharedConfig};
use holdfast_server::node::{BusParts, Node};
use holdfast_server::request::reply_gate::Output;
use holdfast_server::request::{RunScratch, run_request};
use holdfast_storage::store::{Store, StoreConfig};
use holdfast_test_support::lua_grammar;

/// The same stack size as a worker's.
const STACK_BYTES: usize = 8 << 20;

static NODE: LazyLock<Arc<Node>> = LazyLock::new(|| {
    let args = ["--busy-reply-threshold", "20"].map(Into::into).to_vec();
    let Ok(Invocation::Run { options, .. }) = Invocation::parse(args) else { panic!("valid options") };
    let config = SharedConfig::load(None, &options).expect("valid options");
    // The scripts write nothing, so the directory may go at once.
    let directory = tempfile::tempdir().expect("a directory");
    let (store, _) = Store::open(directory.path(), StoreConfig::default()).expect("an empty store");
    store.slots().open_to_commands();
    let parts = BusParts::new(Users::from_files(&config).expect("the default user"), &store);
    Node::new(store, config, None, None, parts, 1, tokio::sync::mpsc::unbounded_channel().0)
});

/// Runs the script that the bytes stand for.
pub fn script(input: &[u8]) {
    let script = lua_grammar::script(input);
    let run = || {
        let address = (Ipv4Addr::LOCALHOST, 1).into();
        let mut session = Session::new(NODE.clients.connect(address, address, 0), NODE.new_login());
        let (mut output, mut scratch) = (Output::default(), RunScratch::new(&NODE));
        scratch.begin_turn();
        run_request(&NODE, &mut session, &[b"EVAL_RO", script.as_bytes(), b"0"], &mut output, &mut scratch);
        NODE.clients.disconnect(session.info.id);
        let reply = String::from_utf8_lossy(&output.bytes);
        let has_run = !reply.is_empty() && !reply.starts_with("-ERR Error compiling");
        assert!(has_run, "the reply is {reply:?} for\n{script}");
    };
    // A new thread has a new Lua state, so that a failure does not depend on earlier inputs.
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run).expect("a thread");
    });
}
