# Jobs for Sidekiq whose node is killed; run by suites/applications. Sidekiq's worker loads this file, too.
require "sidekiq"
require "sidekiq/api"

Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)
at = { url: "redis://127.0.0.1:#{ENV.fetch("PORTS")}/0" }
Sidekiq.configure_client { |config| config.redis = at }
Sidekiq.configure_server do |config|
  config.redis = at
  # Seconds between two looks at the scheduled jobs.
  config.options[:poll_interval_average] = 1
end

# Notes an event of a numbered job. The test judges them: see system/applications/ledger.rs.
LEDGER = File.open(ENV.fetch("LEDGER"), "a")
def note(event, number) = LEDGER.syswrite("#{event} #{number}\n")

class Numbered
  include Sidekiq::Worker

  def perform(number)
    note("began", number)
    sleep 0.01
    note("answered", number)
  end
end

def send_jobs(numbers)
  numbers.each do |number|
    yield number
    note("queued", number)
  end
end

if $PROGRAM_NAME == __FILE__
  count = 400
  answered = -> { File.foreach(LEDGER.path).count { |line| line.start_with?("answered") } }
  wait_until = ->(timeout_s, &is_done) do
    deadline = Time.now + timeout_s
    sleep 0.02 until is_done.call || Time.now > deadline
  end
  send_jobs(0...count / 2 - 10) { |number| Numbered.perform_async(number) }
  send_jobs(count / 2 - 10...count / 2) { |number| Numbered.perform_in(1, number) }
  wait_until.call(60) { answered.call >= count / 10 }
  puts "kill queue:default"
  $stdout.flush
  $stdin.gets
  send_jobs(count / 2...count) { |number| Numbered.perform_async(number) }
  wait_until.call(60) { Sidekiq::Queue.new.size + Sidekiq::ScheduledSet.new.size == 0 }
  # A job that was on its way to a worker when the node died is lost.
  wait_until.call(5) { answered.call == count }
end
