//! Libraries for locks. Redlock takes its locks on three servers; here a cluster is one of them.

use super::programs::Application;

#[test]
fn lock_libraries_for_python_forget_no_lock_when_a_master_is_killed() {
    let mut locks = Application::in_python();
    let (cluster, _up) = locks.start_cluster();
    let _nodes = [locks.start_node(), locks.start_node()];
    locks.run("locks.py", |key| cluster.kill_master_of(key));
}

#[test]
fn node_redlock_forgets_no_lock_when_a_master_is_killed() {
    let mut redlock = Application::in_javascript();
    let (cluster, _up) = redlock.start_cluster();
    let _nodes = [redlock.start_node(), redlock.start_node()];
    redlock.run("redlock.js", |key| cluster.kill_master_of(key));
}
