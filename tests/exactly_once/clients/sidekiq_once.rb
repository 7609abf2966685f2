# Sidekiq's numbered jobs. As a program this file sends them; the worker loads it.
require "sidekiq"
require_relative "common"

Sidekiq.configure_client { |config| config.redis = server(5) }
Sidekiq.configure_server do |config|
  config.redis = server(5)
  config.error_handlers << ->(error, _context) { note("error", "Sidekiq", error) }
end
Sidekiq.logger.level = Logger::WARN

class Numbered
  include Sidekiq::Worker

  def perform(number) = note("ran", "Sidekiq", number)
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |number|
    break if stop?

    Numbered.perform_async(number)
    note("queued", "Sidekiq", number)
  rescue Redis::BaseError => error
    note("error", "Sidekiq", error)
  ensure
    pause
  end
  note("ended", "Sidekiq", 0)
end
