# A job, and a program that queues it with one number after the other until its input is closed. It prints each number that was
# acknowledged. SENTINELS has the ports of the Sentinels.
require "sidekiq"

sentinels = ENV.fetch("SENTINELS").split.map { |port| { host: "127.0.0.1", port: port.to_i } }
Sidekiq.configure_client { |config| config.redis = { url: "redis://main/3", sentinels: sentinels } }
Sidekiq.configure_server { |config| config.redis = { url: "redis://main/3", sentinels: sentinels } }

class Note
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("done", number) }
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  input = Thread.new { $stdin.read }
  (1..).each do |number|
    break unless input.alive?

    Note.perform_async(number)
    puts number
    sleep 0.02
  rescue StandardError => error
    warn "failed: #{number}: #{error.class}: #{error.message}"
    sleep 0.02
  end
end
