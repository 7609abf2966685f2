# Sidekiq on a replica set. As a program it sends jobs; the worker loads it.
require "sidekiq"
require_relative "steady"

Sidekiq.configure_client { |config| config.redis = SERVER }
Sidekiq.configure_server { |config| config.redis = SERVER }
Sidekiq.logger.level = Logger::WARN

class Numbered
  include Sidekiq::Worker

  def perform(number) = note("began", number)
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |number|
    Numbered.perform_async(number)
    note("queued", number)
  rescue StandardError => error
    warn error.inspect
    note("failed", number)
  ensure
    sleep 0.2
  end
end
