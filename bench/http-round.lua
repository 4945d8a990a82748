-- One round of load for wrk, which must have one thread. Prints the correct responses per second, and the
-- number of wrong or missing responses and socket errors.
--
--     wrk -t1 -cCONNECTIONS -d60s -s http-round.lua URL -- CONNECTIONS SECONDS EXPECTED_BODY_FILE
--
-- wrk alone would close its connections in the middle of requests. The server would then discard instances, or
-- compute during the next server's round. So this script stops sending, and waits for the last response.

-- luacheck: std luajit, read globals wrk
-- luacheck: globals setup init request response done correct wrong elapsed busy_connections
local ffi = require("ffi")
ffi.cdef([[
  struct timespec { long seconds, nanoseconds; };
  int clock_gettime(int clock, struct timespec *time);
  int getpid(void);
  int kill(int pid, int signal);
]])
local CLOCK_MONOTONIC, SIGINT = 1, 2

local time = ffi.new("struct timespec")
local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

local worker, message, expected, seconds, started
-- Global, so that `done` can read them from the worker thread.
correct, wrong, elapsed, busy_connections = 0, 0, 0, 0

function setup(thread) worker = thread end

function init(arguments)
  busy_connections, seconds = tonumber(arguments[1]), tonumber(arguments[2])
  expected = assert(io.open(arguments[3], "rb")):read("*a")
  message, started = wrk.format(), now()
end

function request()
  if elapsed < seconds then return message end
  busy_connections = busy_connections - 1
  if busy_connections == 0 then ffi.C.kill(ffi.C.getpid(), SIGINT) end
  return ""
end

function response(status, _, body)
  if status == 200 and (body or "") == expected then correct = correct + 1 else wrong = wrong + 1 end
  elapsed = now() - started
end

function done(summary)
  local errors, count = summary.errors, worker:get("correct")
  local socket_errors = errors.connect + errors.read + errors.write + errors.timeout
  local failed = worker:get("wrong") + math.max(worker:get("busy_connections"), 0) + socket_errors
  print(string.format("%.0f %d", count > 0 and count / worker:get("elapsed") or 0, failed))
end
