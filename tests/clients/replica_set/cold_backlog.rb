# Sidekiq with a backlog that is larger than the server's memory (system/applications/cold_backlog.rs).
# As a program it sends JOBS jobs of JOB_BYTES each; the worker loads it.
require "securerandom"
require "sidekiq"
require_relative "steady"

# A proxy hides a failover only from a client that waits for its end.
PATIENT = SERVER.merge(network_timeout: 60)
Sidekiq.configure_client { |config| config.redis = PATIENT }
Sidekiq.configure_server { |config| config.redis = PATIENT }
Sidekiq.logger.level = Logger::WARN

class Padded
  include Sidekiq::Worker

  # The test writes into the file ALLOWED how many jobs may run. So the backlog lasts through all faults, however fast the machine is.
  def perform(number, _padding)
    sleep 0.05 until number < File.read(ENV.fetch("ALLOWED")).to_i
    note("began", number)
  end
end

if $PROGRAM_NAME == __FILE__
  jobs, job_bytes = %w[JOBS JOB_BYTES].map { |name| Integer(ENV.fetch(name)) }
  (0...jobs).each_slice(100) do |numbers|
    Sidekiq::Client.push_bulk("class" => Padded, "args" => numbers.map { |number| [number, SecureRandom.hex(job_bytes / 2)] })
  end
end
