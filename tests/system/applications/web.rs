//! What web servers keep: caches, sessions, counted requests.

use super::programs::Application;

/// Django's cache knows no cluster.
#[test]
#[ignore = "takes long: .ci/long runs it"]
fn django_finds_its_cache_and_its_sessions_after_its_node_was_killed() {
    let Some(mut django) = Application::in_python() else { return };
    let mut node = django.start_node();
    django.run("django_cache.py", |_| {
        node.kill();
        node.start();
    });
}

#[test]
#[ignore = "takes long: .ci/long runs it"]
fn express_rate_limit_forgets_no_request_when_a_master_is_killed() {
    let Some(mut limiter) = Application::in_javascript() else { return };
    let (cluster, _up) = limiter.start_cluster();
    limiter.run("rate_limit.js", |key| cluster.kill_master_of(key));
}

#[test]
#[ignore = "takes long: .ci/long runs it"]
fn each_session_that_ends_is_reported_once_although_a_master_is_killed() {
    let Some(mut sessions) = Application::in_python() else { return };
    let (cluster, _up) = sessions.start_cluster();
    sessions.run("sessions.py", |key| cluster.kill_master_of(key));
}
