//! What web servers keep: caches, sessions, counted requests.

use super::programs::Application;

/// Django's cache knows no cluster.
#[test]
fn django_finds_its_cache_and_its_sessions_after_its_node_was_killed() {
    let mut django = Application::in_python();
    let mut node = django.start_node();
    django.run("django_cache.py", |_| {
        node.kill();
        node.start();
    });
}

#[test]
fn express_rate_limit_forgets_no_request_when_a_master_is_killed() {
    let mut limiter = Application::in_javascript();
    let (cluster, _up) = limiter.start_cluster();
    limiter.run("rate_limit.js", |key| cluster.kill_master_of(key));
}

#[test]
fn each_session_that_ends_is_reported_once_although_a_master_is_killed() {
    let mut sessions = Application::in_python();
    let (cluster, _up) = sessions.start_cluster();
    sessions.run("sessions.py", |key| cluster.kill_master_of(key));
}
