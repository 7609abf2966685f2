# redis-rb counts on the master that the Sentinels name.
require_relative "steady"

# It checks the ROLE.
Redis.new(SERVER.merge(url: "redis://main-replicas", role: :slave)).get("count")
master = Redis.new(SERVER)
loop do
  note("counted", master.incr("count"))
rescue Redis::BaseConnectionError, Errno::ECONNRESET => error
  # redis-rb 4.8 does not wrap a reset during connect, which the death of the server can cause.
  warn error.inspect
ensure
  sleep 0.1
end
