# redis-rb counts on the master that the Sentinels name.
require_relative "steady"

master = Redis.new(SERVER)
loop do
  note("counted", master.incr("count"))
rescue Redis::BaseConnectionError, Errno::ECONNRESET => error
  # redis-rb 4.8 does not wrap a reset during connect, which the death of the server can cause.
  warn error.inspect
ensure
  sleep 0.1
end
