# Sidekiq with JOBS dead jobs and as many waiting ones (system/applications/backlog.rs).
require_relative "with_sidekiq"
require "sidekiq/api"

JOBS = Integer(ENV.fetch("JOBS"))

# Waits until the block returns true. The client reports the kill, and gives up on a reply after 5 s.
def await
  sleep 0.1 until yield
rescue Redis::BaseConnectionError => error
  warn error.inspect
  sleep 0.1
  retry
end

def began = File.read(LEDGER.path).scan(/^began (\d+)$/).flatten.map(&:to_i)

# Runs a worker until the block returns. Without Sidekiq Pro, a queue is paused by stopping its workers.
def with_worker
  worker = spawn(RbConfig.ruby, "-S", "sidekiq", "--require", "./with_sidekiq.rb")
  yield
ensure
  Process.kill("TERM", worker)
  Process.wait(worker)
end

def work_on
  goal = began.size + 100
  await { began.size >= goal }
end

# The backlog consists of copies of a real job.
Numbered.perform_async(0)
COPY = <<~'LUA'
  local head, tail = redis.call('lindex', 'queue:default', -1):match('(.*%[)0(%].*)')
  for i = ARGV[1], ARGV[2] do
    redis.call('lpush', 'queue:default', head .. i .. tail)
    redis.call('zadd', 'dead', ARGV[3] + i / 1000, head .. i .. tail)
  end
LUA
yesterday = Time.now.to_i - 86_400
(1..JOBS).step(1000) { |first| Sidekiq.redis { |server| server.eval(COPY, [], [first, [first + 999, JOBS].min, yesterday]) } }
queue, dead = Sidekiq::Queue.new, Sidekiq::DeadSet.new
job = Sidekiq.redis { |server| server.lindex("queue:default", -1) }

with_worker { work_on }
raise "jobs are lost in the pause" unless began.size + queue.size == JOBS + 1

with_worker do
  work_on
  note("trims", 0)
  # The next job that dies trims the set.
  await { dead.kill(job, notify_failure: false) }
  await { File.exist?(ENV.fetch("KILLED")) && dead.size <= Sidekiq::DeadSet.max_jobs }
  before = nil
  await { (before ||= queue.size).zero? || queue.size < before }
end
# Each of the worker's ten threads may have had a job on its way.
missing = JOBS + 1 - began.uniq.size - queue.size
raise "#{missing} jobs are missing" unless missing.between?(0, 10)

queue.clear
Numbered.perform_async(JOBS + 1)
with_worker { await { began.include?(JOBS + 1) } }
note("done", began.size)
