//! Users on one node. `tests/integration/security/users.rs` tests real connections and clusters, and compares
//! random rules with Redis and Valkey.

use crate::node::testing::{TestClient, TestNode, block_on};
use crate::request::Outcome;

/// Runs lines of the form `command => reply`. An expected reply that ends with `…` is matched as a prefix.
#[track_caller]
fn play(client: &mut TestClient, dialogue: &str) {
    for line in dialogue.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" => ").expect("a command and its reply");
        let reply = client.call(command);
        let fits =
            expected.strip_suffix('…').map_or(reply == expected, |beginning| reply.starts_with(beginning));
        assert!(fits, "{command}: {reply}");
    }
}

/// A client with all permissions, and one that has logged in as `app` with these rules.
fn admin_and_app(test: &TestNode, rules: &str) -> (TestClient, TestClient) {
    let (mut admin, mut app) = (test.client(), test.client());
    assert_eq!(admin.call(&format!("ACL SETUSER app reset on >secret {rules}")), "OK");
    assert_eq!(app.call("AUTH app secret"), "OK");
    (admin, app)
}

#[test]
fn a_user_has_only_its_commands_keys_and_channels() {
    for test in [TestNode::standalone(), TestNode::cluster()] {
        let (mut admin, mut app) =
            admin_and_app(&test, "~{a}* %R~{a}x %R~r:* &news.* +@all -@dangerous (+set %W~w:*)");
        play(
            &mut app,
            "ACL WHOAMI => app
            MSET {a}1 1 {a}2 2 => OK
            GET r:1 => nil
            SET r:1 1 => NOPERM No permissions to access a key
            SET w:1 1 => OK
            SET w:1 1 GET => NOPERM No permissions to access a key
            MSET {a}1 1 b 2 => NOPERM No permissions to access a key
            FLUSHALL => NOPERM User app has no permissions to run the 'flushall' command
            CONFIG GET dir => NOPERM User app has no permissions to run the 'config|get' command
            PUBLISH news.1 x => 0
            PUBLISH other x => NOPERM No permissions to access a channel
            PSUBSCRIBE news.1* => NOPERM No permissions to access a channel
            AUTH app wrong => WRONGPASS…
            ACL WHOAMI => app",
        );
        play(&mut admin, "ACL LOG 1 => [[count 1 reason auth context toplevel object AUTH username app …");
        play(
            &mut test.client(),
            "HELLO 2 AUTH app wrong AUTH app secret => …\nACL WHOAMI => app\nRESET => RESET\nACL WHOAMI => default",
        );
        let stats = admin.call("INFO stats");
        for field in ["auth:1", "cmd:2", "key:3", "channel:2"] {
            assert!(stats.contains(&format!("acl_access_denied_{field}")), "{field}: {stats}");
        }
    }
}

#[test]
fn no_command_leads_around_a_users_permissions() {
    let test = TestNode::standalone();
    let (_, mut app) = admin_and_app(&test, "~a* +@all -del db=0,1");
    play(
        &mut app,
        "EVAL return(redis.call('get','b')) 0 => ERR ACL failure in script: No permissions to access a key…
        EVAL return(redis.call('del','a')) 0 => ERR ACL failure in script: User app has no permissions to run the 'del'…
        EVAL return(redis.call('select',2)) 0 => ERR ACL failure in script: No permissions to access database…
        EVAL return{redis.acl_check_cmd('get','a'),redis.acl_check_cmd('get','b')} 0 => [1 nil]
        HF.FENCED a 1 DEL a1 => NOPERM User app has no permissions to run the 'del' command
        HF.FENCED a 1 GET b => NOPERM No permissions to access a key
        HF.FENCED a 1 MOVE a1 2 => NOPERM No permissions to access database
        HF.ZPARTS LIST 0 => NOPERM…
        HF.ZRESTORE a DIRECTORY x => NOPERM…
        HF.ZPARTITION a ALIAS b => NOPERM No permissions to access a key
        XREADGROUP COUNT 1 GROUP streams a STREAMS b > => NOPERM No permissions to access a key
        SORT a BY b* => ERR BY option of SORT denied due to insufficient ACL permissions.
        SORT_RO a GET b* => ERR GET option of SORT denied due to insufficient ACL permissions.
        SORT a STORE b => NOPERM No permissions to access a key
        GEORADIUS a 0 0 1 km STORE a1 STORE b => NOPERM No permissions to access a key
        XREAD STREAMS a b 0 0 => NOPERM No permissions to access a key
        COPY a a1 DB 2 => NOPERM No permissions to access database
        SWAPDB 0 2 => NOPERM No permissions to access database
        FLUSHALL => NOPERM No permissions to access database
        SELECT 1 => OK",
    );
    let (_, mut app) = admin_and_app(&test, "~a* +@all");
    play(&mut app, "HF.ZPARTS LIST 0 => NOPERM…\nHF.ZRESTORE a DIRECTORY x => NOPERM…");
}

#[test]
fn a_transaction_is_checked_when_it_is_queued_and_again_when_it_runs() {
    let test = TestNode::standalone();
    let (mut admin, mut app) = admin_and_app(&test, "~a* +@all db=0 (db=1 +select) (db=1 +get ~b)");
    play(&mut app, "MULTI => OK\nSET b 1 => NOPERM…\nEXEC => EXECABORT…");
    play(
        &mut app,
        "MULTI => OK\nSELECT 1 => QUEUED\nGET b => QUEUED\nSELECT 0 => QUEUED\nEXEC => [OK nil OK]",
    );
    play(&mut app, "MULTI => OK\nSET a 1 => QUEUED\nPING => QUEUED");
    play(&mut admin, "ACL SETUSER app -set => OK");
    play(&mut app, "EXEC => [NOPERM ACLs rules changed between…\nGET a => nil");
}

#[test]
fn a_transaction_of_cluster_commands_is_checked_again_too() {
    let test = TestNode::cluster();
    let (mut admin, mut app) = admin_and_app(&test, "+@all");
    play(&mut app, "MULTI => OK\nCLUSTER DELSLOTS 1 => QUEUED");
    play(&mut admin, "ACL SETUSER app -cluster => OK");
    play(&mut app, "EXEC => [NOPERM ACLs rules changed between…");
}

#[test]
fn a_blocked_client_gets_no_element_after_it_has_lost_permission() {
    let test = TestNode::standalone();
    let (mut admin, mut app) = admin_and_app(&test, "~* +@all");
    let Outcome::Blocked(mut waiting) = app.request("BLPOP jobs 0") else { panic!("not blocked") };
    play(&mut admin, "ACL SETUSER app resetkeys => OK\nRPUSH jobs one => 1\nLLEN jobs => 1");
    assert_eq!(block_on(waiting.wait()), None, "it runs its request again");
}

#[test]
fn a_connection_ends_with_its_user_or_with_its_permission_to_listen() {
    let test = TestNode::standalone();
    for (command, change, reply) in [
        ("PING", "ACL SETUSER app off resetpass", "PONG"),
        ("PING", "ACL DELUSER app", "(disconnected)"),
        ("SUBSCRIBE a", "ACL SETUSER app resetchannels &a*", "[pong ]"),
        ("SUBSCRIBE a", "ACL SETUSER app resetchannels &b", "(disconnected)"),
        ("PSUBSCRIBE ab*", "ACL SETUSER app resetchannels &a*", "(disconnected)"),
        ("MONITOR", "ACL SETUSER app -monitor", "(disconnected)"),
    ] {
        let (mut admin, mut app) = admin_and_app(&test, "&* +@all");
        app.call(command);
        admin.call(change);
        // A user that is recreated under the same name is a different user.
        admin.call("ACL SETUSER app");
        assert_eq!(app.call("PING"), reply, "{command}, {change}");
    }
}

#[test]
fn a_cache_by_prefixes_learns_only_of_keys_that_its_user_may_read() {
    let test = TestNode::standalone();
    let (mut admin, mut app) = admin_and_app(&test, "~a* +@all");
    play(&mut app, "HELLO 3 => …\nCLIENT TRACKING ON BCAST => OK");
    play(&mut admin, "SET b 1 => OK");
    assert_eq!(app.session.info.mail.bytes(), 0);
    play(&mut admin, "SET a 1 => OK");
    assert!(app.session.info.mail.bytes() > 0);
    play(&mut admin, "ACL SETUSER app db=1 => OK\nSET a:secret 1 => OK");
    let mut mail = Vec::new();
    app.session.info.mail.take(usize::MAX, app.session.protocol, &mut mail);
    assert!(mail.ends_with(b"invalidate\r\n_\r\n"), "{}", mail.escape_ascii());
}

#[test]
fn requirepass_is_the_password_of_the_default_user() {
    let test = TestNode::open(&[
        "--port",
        "0",
        "--requirepass",
        "one",
        "--user",
        "default",
        "on",
        "nopass",
        "~*",
        "&*",
        "+@all",
    ]);
    play(
        &mut test.client(),
        "PING => NOAUTH…\nAUTH one => OK\nACL SETUSER app => OK\nCONFIG SET requirepass two => OK",
    );
    play(&mut test.client(), "AUTH one => WRONGPASS…\nAUTH two => OK\nACL SETUSER default >three -del => OK");
    play(&mut test.client(), "AUTH two => OK\nAUTH three => OK\nCONFIG SET requirepass four => OK");
    play(&mut test.client(), "AUTH three => WRONGPASS…\nAUTH four => OK\nDEL k => NOPERM…");
}

#[test]
fn a_node_that_cannot_rely_on_its_users_serves_no_data_but_can_be_looked_at() {
    let test = TestNode::cluster_with(&["--cluster-node-timeout", "1000"]);
    let mut client = test.client();
    play(&mut client, "ACL SETUSER app => OK");
    test.end_lease();
    holdfast_test_support::wait::wait_until("the node is in doubt", || {
        client.call("DBSIZE").starts_with("CLUSTERDOWN This node cannot tell")
    });
    play(
        &mut client,
        "PUBLISH a b => CLUSTERDOWN…\nKEYS * => CLUSTERDOWN…\nPING => PONG\nCONFIG GET hz => [hz 10]",
    );
    play(
        &mut client,
        "SYNC => CLUSTERDOWN This node cannot tell…\nHF.ARCHIVE BACKUP => CLUSTERDOWN This node cannot tell…",
    );
    assert!(client.call("CONFIG SET archive-keep 1").contains("can't set protected config"));
    let (here, elsewhere) = (([10, 0, 0, 1], 1).into(), ([10, 0, 0, 2], 1).into());
    client.session.info = test.node.clients.connect(elsewhere, here, 0);
    play(&mut client, "CONFIG GET hz => CLUSTERDOWN…\nCLUSTER INFO => cluster_state…");
}

#[test]
fn a_request_for_data_waits_when_the_lease_on_the_users_has_only_just_ended() {
    let test = TestNode::cluster_with(&["--cluster-node-timeout", "60000"]);
    let mut client = test.client();
    play(&mut client, "ACL SETUSER app => OK");
    client.session.login.set_in_doubt(true);
    assert!(matches!(client.request_in_same_turn("GET k"), crate::request::Outcome::RetryAfter(_)));
    assert!(matches!(client.request_in_same_turn("PING"), crate::request::Outcome::Done));
}

#[test]
fn a_login_at_a_node_in_doubt_has_to_fit_the_users_that_come() {
    let test = TestNode::cluster_with(&["--cluster-node-timeout", "1000"]);
    let (_, mut before) = admin_and_app(&test, "+@all");
    test.end_lease();
    holdfast_test_support::wait::wait_until("the node is in doubt", || !test.node.is_sure_of_users());
    let (mut after, mut without_password) = (test.client(), test.client());
    play(&mut after, "AUTH app secret => OK");
    let newer = [("app", "on resetpass +@all"), ("default", "off +@all")]
        .map(|(name, rules)| (name.to_owned(), rules.to_owned()));
    test.node.users.follow(&std::sync::Arc::new(newer.into()));
    let answers = [&mut before, &mut after, &mut without_password].map(|client| client.call("PING"));
    assert_eq!(answers, ["PONG", "(disconnected)", "(disconnected)"]);
}

#[test]
fn a_node_goes_by_its_files_only_until_any_node_changes_the_users() {
    let test = TestNode::open(&["--port", "0", "--users-from-file", "yes"]);
    for (rules, answer) in [("off", "PONG"), ("off +ping", "NOAUTH…")] {
        test.node.users.follow(&std::sync::Arc::new([("default".to_owned(), rules.to_owned())].into()));
        play(&mut test.client(), &format!("PING => {answer}"));
    }
}

#[test]
fn rules_that_would_be_stored_with_another_meaning_are_refused() {
    use crate::acl::User;
    let text = |rules: &[&[u8]]| User::new("app", false).with(rules, false).map(|user| user.text());
    assert!(text(&[b"(~a) +get)"]).is_err());
    assert!(text(&[b"+select|0 +get"]).is_err());
    assert!(text(&[b"~a\n"]).is_err());
    assert_eq!(
        text(&[b"~a", b"%R~*", b"%W~*"]).as_deref(),
        Ok("off sanitize-payload ~* resetchannels -@all")
    );
}

#[test]
fn a_file_of_users_is_loaded_whole_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("users.acl");
    std::fs::write(&path, "# Who is who\nuser one on >1 +ping\n").unwrap();
    let test = TestNode::open(&["--port", "0", "--aclfile", path.to_str().unwrap()]);
    let mut admin = test.client();
    play(&mut admin, "ACL SETUSER two => OK\nACL SAVE => OK\nACL DELUSER one two three => 2\nACL LOAD => OK");
    std::fs::write(&path, "user three on\nuser four secret\n").unwrap();
    let refusal = admin.call("ACL LOAD");
    assert!(
        refusal.contains("users.acl:2: Error in user declaration 'four'") && !refusal.contains("secret"),
        "{refusal}"
    );
    play(
        &mut admin,
        "ACL USERS => [default one two]\nFUNCTION FLUSH => OK\nFLUSHALL => OK\nAUTH one 1 => OK",
    );
    play(
        &mut test.client(),
        "ACL SETUSER default >a => OK\nCONFIG SET requirepass b => OK\nACL SAVE => OK\nACL LOAD => OK",
    );
    assert!(
        test.node.users.table().rules.contains_key("default"),
        "other nodes would go by their own requirepass"
    );
}
