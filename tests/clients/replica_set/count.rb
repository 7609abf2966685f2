# redis-rb counts on the master that the Sentinels name.
require_relative "steady"

master = Redis.new(SERVER)
loop do
  note("counted", master.incr("count"))
rescue Redis::BaseConnectionError => error
  warn error.inspect
ensure
  sleep 0.1
end
