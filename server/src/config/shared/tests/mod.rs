//! Loading, getting, setting and rewriting, with real files.

mod shipped_files;

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::config::{AppendFsync, Invocation, MaxmemoryPolicy};

fn load(words: &[&str]) -> Result<SharedConfig, ConfigErrors> {
    match Invocation::parse(words.iter().map(OsString::from))? {
        Invocation::Run { source, options } => SharedConfig::load(source.as_ref(), &options),
        other => panic!("{other:?}"),
    }
}

fn written(text: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("holdfast.conf");
    std::fs::write(&path, text).unwrap();
    (directory, path.to_str().unwrap().to_owned())
}

fn set(config: &SharedConfig, pairs: &[(&str, &str)]) -> Result<Vec<&'static str>, String> {
    let pairs: Vec<(&[u8], &[u8])> =
        pairs.iter().map(|(name, text)| (name.as_bytes(), text.as_bytes())).collect();
    config.set(&pairs, Caller::ADMINISTRATOR).map_err(|error| error.to_string())
}

#[test]
fn options_win_over_the_file_and_the_file_over_the_defaults() {
    let (_directory, path) = written("port 7000\nappendfsync always\nmaxmemory 1gb\n");
    let config = load(&[&path, "--port", "7001", "--bind", "127.0.0.1", "-::1"]).unwrap();
    let now = config.snapshot();
    assert_eq!((now.port, now.appendfsync, now.maxmemory, now.hz), (7001, AppendFsync::Always, 1 << 30, 10));
    assert_eq!(now.bind, ["127.0.0.1", "-::1"]);
    assert_eq!(config.file(), Some(Path::new(&path)));
}

#[test]
fn a_redis_conf_is_accepted_with_notes_on_what_is_not_needed() {
    let (_directory, path) = written("bind 127.0.0.1 -::1\nsave 900 1\nrdbcompression yes\nmaxmemory 1gb\n");
    let config = load(&[&path]).unwrap();
    assert_eq!(config.snapshot().bind, ["127.0.0.1", "-::1"]);
    assert!(config.not_needed().iter().any(|note| note.contains("'rdbcompression'")));
    assert!(!config.not_needed().iter().any(|note| note.contains("'maxmemory'")));
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn debians_redis_conf_is_accepted() {
    let text = std::fs::read_to_string("/etc/redis/redis.conf").expect("Debian's redis-server is installed");
    let (_directory, path) = written(&text);
    let count = load(&[&path]).unwrap().not_needed().len();
    assert!((30..80).contains(&count), "{count}");
}

#[test]
fn the_directives_of_valkey_9_and_redis_8_are_accepted_with_a_note() {
    let (_directory, path) = written(include_str!("../newer-directives.conf"));
    let config = load(&[&path, "--maxmemory-policy", "allkeys-lrm", "--primaryauth", "secret"]).unwrap();
    let now = config.snapshot();
    assert_eq!((now.maxmemory_policy.name(), now.masterauth.as_str()), ("allkeys-lrm", "secret"));
    for note in ["'locale-collate' is accepted", "'log-format legacy' is taken as 'text'"] {
        assert!(config.not_needed().iter().any(|line| line.contains(note)), "{note}");
    }
}

#[test]
fn any_list_of_the_slot_statistics_of_redis_enables_all_of_them() {
    for value in ["mem", "cpu NET", "\"cpu net\""] {
        let (_directory, path) = written(&format!("cluster-slot-stats-enabled {value}\n"));
        assert!(load(&[&path]).unwrap().snapshot().cluster_slot_stats_enabled, "{value}");
    }
    let config = load(&[]).unwrap();
    for value in ["", "cpu disk"] {
        assert!(set(&config, &[("cluster-slot-stats-enabled", value)]).is_err(), "{value}");
    }
    set(&config, &[("cluster-slot-stats-enabled", "cpu net")]).unwrap();
    assert!(config.snapshot().cluster_slot_stats_enabled);
}

#[test]
fn a_rewrite_replaces_the_lines_of_users() {
    let (_directory, path) = written("requirepass abc\nuser default on >abc ~* &* +@all\n");
    let config = load(&[&path]).unwrap();
    set(&config, &[("requirepass", "new")]).unwrap();
    config.rewrite("user app on ~it's\n").unwrap();
    let again = load(&[&path]).unwrap();
    let users: Vec<_> = again.user_lines().iter().map(|line| line.words.join(" ")).collect();
    assert_eq!(
        (again.snapshot().requirepass.as_str(), &users[..]),
        ("new", &["user app on ~it's".to_owned()][..])
    );
}

#[test]
fn all_errors_are_listed_at_once() {
    let (_directory, path) =
        written("port 70000\nhz 10\nrequirepass \"a\nmaxmemroy 1gb\ninclude /nowhere/x.conf\n");
    let refusal = load(&[&path, "--timeout", "soon"]).unwrap_err().to_string();
    let places: Vec<_> = refusal.lines().map(|line| line.split(": ").next().unwrap().to_owned()).collect();
    let in_file = [1, 3, 4, 5].map(|number| format!("{path}:{number}"));
    assert_eq!(places, [&in_file[..], &["command line".to_owned()]].concat(), "{refusal}");
}

#[test]
fn a_configuration_file_that_cannot_be_written_is_left_to_a_person_who_is_told_the_lines() {
    let (directory, path) = written("hz 10\n");
    let config = load(&[&path, "--port", "7001"]).unwrap();
    drop(directory);
    let refusal = || config.rewrite("").unwrap_err().to_string();
    assert!(refusal().contains("no value has changed"), "{}", refusal());
    set(&config, &[("maxmemory", "2mb"), ("requirepass", "geheim")]).unwrap();
    let refusal = refusal();
    assert!(refusal.contains(&path) && refusal.contains("maxmemory 2097152"), "{refusal}");
    assert!(refusal.contains("requirepass (redacted)") && !refusal.contains("port 7001"), "{refusal}");
}

#[test]
fn an_unknown_or_malformed_directive_is_refused_with_its_line() {
    let (_directory, path) = written("port 7000\n\nmaxmemroy 1gb\n");
    let refusal = load(&[&path]).unwrap_err().to_string();
    assert_eq!(
        refusal,
        format!("{path}:3: 'maxmemroy 1gb': unknown directive 'maxmemroy'; did you mean 'maxmemory'?")
    );
    let refusal = load(&["--timeout", "soon"]).unwrap_err().to_string();
    assert_eq!(
        refusal,
        "command line: 'timeout soon': argument couldn't be parsed into an integer; correct the value"
    );
}

#[test]
fn only_a_value_whose_missing_effect_users_would_notice_gets_a_warning() {
    let (_directory, path) = written("slave-read-only no\ndaemonize no\nrdbcompression no\n");
    let [warning] = &load(&[&path]).unwrap().warnings()[..] else { panic!("there must be one warning") };
    assert!(warning.starts_with("'replica-read-only no' has no effect: "), "{warning}");
}

#[test]
fn an_unneeded_directive_is_reported_once_with_its_origin() {
    let (_directory, path) = written("save 900 1\nsave 300 10\n");
    let config = load(&[&path, "--save", "60", "1"]).unwrap();
    let [note] = config.not_needed() else { panic!("{:?}", config.not_needed()) };
    assert!(note.starts_with(&format!("{path}:1: 'save' is accepted and has no effect: ")), "{note}");
    assert_eq!(config.get(&[b"save"], Caller::ADMINISTRATOR), [("save", "900 1 300 10 60 1".to_owned())]);
}

#[test]
fn get_answers_patterns_and_older_names() {
    let config = load(&["--maxmemory", "1mb"]).unwrap();
    assert_eq!(
        config.get(&[b"MAXMEMORY", b"maxmem?ry"], Caller::ADMINISTRATOR),
        [("maxmemory", "1048576".to_owned())]
    );
    assert_eq!(config.get(&[b"slave-p*"], Caller::ADMINISTRATOR), [("slave-priority", "100".to_owned())]);
    assert_eq!(
        config.get(&[b"*"], Caller::ADMINISTRATOR).len(),
        DIRECTIVES.iter().filter(|row| row.secrecy != Secrecy::Hidden).count()
            + DIRECTIVES.iter().filter(|row| row.alias.is_some()).count()
    );
    assert!(config.get(&[b"nothing"], Caller::ADMINISTRATOR).is_empty());
}

#[test]
fn set_changes_all_or_nothing() {
    let config = load(&[]).unwrap();
    assert_eq!(
        set(&config, &[("maxmemory", "2mb"), ("hz", "10"), ("MAXMEMORY-policy", "allkeys-lru")]),
        Ok(vec!["maxmemory", "maxmemory-policy"])
    );
    assert_eq!(config.snapshot().maxmemory_policy, MaxmemoryPolicy::AllkeysLru);
    for (pairs, refusal) in [
        (
            &[("hz", "20"), ("foo", "bar")][..],
            "ERR Unknown option or number of arguments for CONFIG SET - 'foo'",
        ),
        (
            &[("hz", "20"), ("maxmemory", "xx")],
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a memory value",
        ),
        (
            &[("hz", "20"), ("hz", "30")],
            "ERR CONFIG SET failed (possibly related to argument 'hz') - duplicate parameter",
        ),
        (
            &[("hz", "20"), ("databases", "1")],
            "ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config",
        ),
    ] {
        assert_eq!(set(&config, pairs), Err(refusal.to_owned()));
        assert_eq!(config.snapshot().hz, 10);
    }
}

#[test]
fn rewrite_keeps_comments_and_permissions_and_reads_back_the_same() {
    let (directory, path) = written("# mine\nport 7000\nmaxmemory 1mb\n");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let config = load(&[&path, "--hz", "20"]).unwrap();
    set(&config, &[("requirepass", "top \"secret\""), ("maxmemory", "2mb")]).unwrap();
    config.rewrite("").unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(
        text.starts_with("# mine\nport 7000\nmaxmemory 2097152\n\n# Generated by CONFIG REWRITE\n"),
        "{text}"
    );
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "nothing is left beside the file");
    assert_eq!(**load(&[&path]).unwrap().snapshot(), **config.snapshot());
}

#[test]
fn rewrite_without_a_file_says_so() {
    let error = load(&[]).unwrap().rewrite("").unwrap_err();
    assert_eq!(error.to_string(), "The server is running without a config file");
}

#[test]
fn rewrite_puts_no_secret_where_other_users_can_read_it() {
    let (_directory, path) = written("port 7000\n");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    let mode = || std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    let config = load(&[&path, "--cluster-secret", "of-the-bus"]).unwrap();
    config.rewrite("").unwrap();
    assert_eq!((std::fs::read_to_string(&path).unwrap().as_str(), mode()), ("port 7000\n", 0o644));
    set(&config, &[("requirepass", "password")]).unwrap();
    config.rewrite("").unwrap();
    assert_eq!(mode(), 0o640);
}

#[test]
fn a_line_with_a_mistake_shows_no_secret() {
    for line in [
        "cluster_secret hunter2",
        "cluster-secret=hunter2",
        "requirepas hunter2",
        "cluster-secret hunter2 more",
        "archive s3://id:hunter2@bucket",
        "archive \"s3://id:hunter2@bucket",
    ] {
        let (_directory, path) = written(line);
        let error = format!("{:?}", load(&[&path]).unwrap_err());
        assert!(!error.contains("hunter2"), "{error}");
    }
}
