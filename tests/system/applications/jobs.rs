//! Queues of jobs and of messages. The applications record what happens to each job or message
//! ([`crate::applications::ledger`]).

use super::programs::Application;

#[test]
fn bullmq_does_every_job_although_a_master_is_killed() {
    let mut bullmq = Application::in_javascript();
    let (cluster, _up) = bullmq.start_cluster();
    bullmq.run("bullmq_jobs.js", |key| cluster.kill_master_of(key));
    bullmq.judge_jobs(0);
}

/// Celery knows no cluster. Its worker takes a task out of the queue (BRPOP) before it notes that it has the
/// task. When the node dies between the two, the task is lost, as with Redis.
#[test]
fn celery_does_every_task_although_its_node_is_killed() {
    let mut celery = Application::in_python();
    let mut node = celery.start_node();
    let worker = ["-m", "celery", "-A", "celery_tasks", "worker", "--concurrency", "2", "--loglevel", "INFO"];
    celery.run_with_worker(&worker, "celery_tasks.py", |_| {
        node.kill();
        node.start();
    });
    celery.judge_jobs(1);
}

/// RQ knows no cluster. Its workers move jobs from list to list, so none is lost.
#[test]
fn rq_does_every_job_although_its_node_is_killed() {
    let mut rq = Application::in_python();
    let mut node = rq.start_node();
    let url = format!("redis://127.0.0.1:{}/0", node.port);
    let pool = ["-m", "rq.cli", "worker-pool", "-n", "2", "-w", "rq_jobs.NotingWorker", "-u", &url, "jobs"];
    rq.run_with_worker(&pool, "rq_jobs.py", |_| {
        node.kill();
        node.start();
    });
    rq.judge_jobs(0);
}

/// Sidekiq knows no cluster. It takes a job out of the queue (BRPOP) before it does the job. So it never does
/// a job again, but loses those that are on their way when the node dies: one for each thread of the worker,
/// and one that was scheduled for this moment.
#[test]
fn sidekiq_does_no_job_twice_although_its_node_is_killed() {
    let mut sidekiq = Application::in_ruby();
    let mut node = sidekiq.start_node();
    let worker = ["-S", "sidekiq", "--concurrency", "5", "--require", "./sidekiq_jobs.rb"];
    sidekiq.run_with_worker(&worker, "sidekiq_jobs.rb", |_| {
        node.kill();
        node.start();
    });
    sidekiq.judge_jobs(5 + 1);
}

/// The layers of Channels know no cluster. A message that is on its way to its receiver (BZPOPMIN) when the
/// node dies is lost.
#[test]
fn channels_delivers_every_message_although_its_node_is_killed() {
    let mut channels = Application::in_python();
    let mut node = channels.start_node();
    channels.run("channels_messages.py", |_| {
        node.kill();
        node.start();
    });
    channels.judge_jobs(1);
}
