# redis-rb repeats each kind of request on its own connection.
require "securerandom"
require_relative "common"

Thread.abort_on_exception = true
pusher = Redis.new(server(3))
sha = nil

# Each function runs the round number `n` on a key, and returns the replies and the expected replies.
kinds = {
  "incr" => ->(client, key, n) { [client.incr(key), n] },
  "set-nx" => lambda { |client, key, n|
    [[client.set(key, n, nx: true), client.set(key, 0, nx: true), client.getdel(key)], [true, false, n.to_s]]
  },
  "multi" => ->(client, key, n) { [client.multi { |batch| [batch.incrby(key, 2), batch.decr(key)] }, [n + 1, n]] },
  "evalsha" => lambda { |client, key, n|
    # Only this connection sends this script, and only once.
    sha = client.script(:load, "return redis.call('INCR', KEYS[1]) -- #{key}") if n == 1
    [client.evalsha(sha, keys: [key]), n]
  },
  "brpop" => lambda { |client, key, n|
    popped = Thread.new { client.brpop(key, timeout: 0) }
    pause
    [[pusher.lpush(key, n), *popped.value], [1, key, n.to_s]]
  },
  "pipeline" => lambda { |client, key, n|
    # A read that ran again would see a later write.
    counts = (50 * n - 49)..(50 * n)
    replies = client.pipelined { |batch| counts.each { [batch.incr(key), batch.get(key)] } }
    [replies, counts.flat_map { |count| [count, count.to_s] }]
  },
}

def repeat(name, run_round)
  client, key, rounds, n = Redis.new(server(3)), nil, 0, 0
  known_id = client.call("CLIENT", "ID")
  check_connection = lambda do
    previous_id, known_id = known_id, client.call("CLIENT", "ID")
    note("closed", name, [previous_id, known_id]) if previous_id != known_id
  end
  until stop?
    # After a problem, the rounds start again with a new key.
    key = "queue:#{SecureRandom.uuid}" if n.zero?
    begin
      replies, expected = run_round.call(client, key, n += 1)
      if replies != expected
        note("wrong", name, { replies:, expected: })
        n = 0
      end
      check_connection.call if (rounds % 10).zero?
    rescue Redis::BaseError => error
      note("error", name, error)
      n = 0
    end
    note("progress", name, rounds += 1)
    pause
  end
  check_connection.call
  note("ended", name, rounds)
end

kinds.map { |kind, run_round| Thread.new { repeat("redis-rb/#{kind}", run_round) } }.each(&:join)
