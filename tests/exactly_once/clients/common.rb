# What the clients in Ruby share. tests/exactly_once/run.py describes the ledger.
require "redis"

Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)
FOLDER = ENV.fetch("FOLDER")
LEDGER = File.open("#{FOLDER}/ledger", "a")

# The options of redis-rb.
def server(database) = { url: "#{ENV.fetch("SERVER")}/#{database}", timeout: 30 }
def note(event, name, detail) = LEDGER.syswrite("#{event} #{name} #{detail.inspect}\n")
def pause = File.exist?("#{FOLDER}/hurry") || sleep(0.1)
def stop? = File.exist?("#{FOLDER}/stop")
