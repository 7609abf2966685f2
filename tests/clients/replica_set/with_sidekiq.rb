# Sidekiq on a replica set. As a program it sends jobs; the worker loads it.
require "sidekiq"
require_relative "steady"

Sidekiq.configure_client { |config| config.redis = SERVER }
Sidekiq.configure_server { |config| config.redis = SERVER }
Sidekiq.logger.level = Logger::WARN

# With this the worker is slower than the sender, who keeps 30 jobs waiting.
BACKLOG = ENV.key?("BACKLOG")

class Numbered
  include Sidekiq::Worker

  def perform(number)
    note("began", number)
    sleep 0.5 if BACKLOG
  end
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |number|
    next if BACKLOG && Sidekiq.redis { |server| server.llen("queue:default") } >= 30

    Numbered.perform_async(number)
    note("queued", number)
  rescue StandardError => error
    warn error.inspect
    note("failed", number)
  ensure
    sleep(BACKLOG ? 0.03 : 0.2)
  end
end
