# For the benchmark: a worker that sends itself JOBS empty jobs, from SENDERS threads. Prints their rate.
require "sidekiq"

JOBS = Integer(ENV.fetch("JOBS"))
SENDERS = Integer(ENV.fetch("SENDERS"))
DONE = Queue.new

class Empty
  include Sidekiq::Worker

  def perform(number) = DONE << number
end

Sidekiq.logger.level = Logger::WARN
# Otherwise redis-rb warns of Sidekiq's way to call it, in each job.
Redis.silence_deprecations = true
Sidekiq.configure_server do |config|
  # The threads that wait for jobs hold their connections, so the senders need more.
  config.redis = { url: "redis://127.0.0.1:#{ENV.fetch("PORTS")}", size: 15 + SENDERS }
  config.on(:startup) do
    Thread.new do
      now = -> { Process.clock_gettime(Process::CLOCK_MONOTONIC) }
      Empty.perform_async(-1)
      DONE.pop
      began = now.call
      SENDERS.times { |first| Thread.new { first.step(JOBS - 1, SENDERS) { |number| Empty.perform_async(number) } } }
      JOBS.times { DONE.pop }
      puts "rate #{JOBS / (now.call - began)}"
      $stdout.flush
      exit!(0)
    end
  end
end
