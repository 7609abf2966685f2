# What the applications in Ruby share with their test (system/applications/replica_set.rs).
require "redis"

Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)
LEDGER = File.open(ENV.fetch("LEDGER"), "a")
def note(event, number) = LEDGER.syswrite("#{event} #{number}\n")

sentinels = ENV.fetch("SENTINELS").split.map { |one| { host: one.split(":")[0], port: one.split(":")[1].to_i } }
SERVER = if sentinels.empty?
  { url: "redis://127.0.0.1:#{ENV.fetch("PORTS")}/#{ENV.fetch("DATABASE")}" }
else
  { url: "redis://main/#{ENV.fetch("DATABASE")}", sentinels: sentinels, role: :master }
end
